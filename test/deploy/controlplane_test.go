//go:build deployment && linux

package deploy

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os/exec"
	"testing"
	"text/template"
)

const (
	apiServer = "https://127.0.0.1:6443"
	namespace = "shop"
)

// startKubernetes runs etcd, the API server, the controllers and the scheduler, and points kubectl
// and helm at them. There are six nodes in three zones, each zone with disks of its own.
func startKubernetes(t *testing.T) *kubelet {
	net := newNetwork(t)
	dir := t.TempDir()
	token := rand.Text()
	key := must(x509.MarshalECPrivateKey(must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))))
	keyFile := write(dir+"/accounts.key", string(pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: key})))

	kubeconfig := write(dir+"/kubeconfig", fmt.Sprintf(`
apiVersion: v1
kind: Config
clusters: [{name: test, cluster: {server: %q, certificate-authority: apiserver.crt}}]
users: [{name: test, user: {token: %q}}]
contexts: [{name: test, context: {cluster: test, user: test, namespace: %s}}]
current-context: test
`, apiServer, token, namespace))

	t.Setenv("KUBECONFIG", kubeconfig)
	t.Setenv("HOME", dir)

	daemon := func(name string, args ...string) { start(t, name, exec.Command(name, args...)) }
	daemon("etcd", "--data-dir", dir+"/etcd", "--unsafe-no-fsync")
	daemon("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379",
		"--bind-address=127.0.0.1", "--advertise-address="+gateway, "--cert-dir="+dir,
		"--token-auth-file="+write(dir+"/tokens", token+",test,test,system:masters\n"),
		"--service-cluster-ip-range=10.98.0.0/24",
		"--service-account-issuer=test", "--service-account-key-file="+keyFile,
		"--service-account-signing-key-file="+keyFile,
		"--disable-admission-plugins=TaintNodesByCondition", "--feature-gates=PodTopologyLabelsAdmission=true")

	await(t, "ok", "kubectl", "get", "--raw", "/readyz")
	daemon("kube-scheduler", "--kubeconfig="+kubeconfig, "--leader-elect=false", "--secure-port=0")
	daemon("kube-controller-manager", "--kubeconfig="+kubeconfig, "--leader-elect=false", "--secure-port=0",
		"--controllers=statefulset,disruption,endpointslice,garbagecollector,persistentvolume-binder,pvc-protection,serviceaccount")

	var objects bytes.Buffer
	check(template.Must(template.ParseFiles("testdata/cluster.yaml")).Execute(&objects, object{
		"Namespace": namespace,
		"Zones":     []string{"a", "b", "c"},
	}))

	run(t, "kubectl", "create", "-f", write(dir+"/cluster.yaml", objects.String()), "-f", root+"/bin/crds")
	return &kubelet{
		t:     t,
		api:   newHTTPClient(read(dir+"/apiserver.crt"), "", token),
		net:   net,
		image: unpackImage(t),
		disks: t.TempDir(),
	}
}
