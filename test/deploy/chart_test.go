//go:build deployment && linux

package deploy

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// release is an installation of the chart. Its methods follow docs/operate/kubernetes.md.
type release struct {
	*kubelet
	chart, token string
}

// helm returns the command that installs or upgrades the release with additional values.
func (r *release) helm(values string, flags ...string) []string {
	return append([]string{
		"helm", "upgrade", "--install", "starling", r.chart, "--reset-then-reuse-values",
		"--wait", "--timeout", waitTimeout.String(), "--set", values,
	}, flags...)
}

// starling returns an admin command that runs in the first pod. As a runtime would, it lets the
// pod's user open the pipe.
func (r *release) starling(args ...string) []string {
	return slices.Concat([]string{"bash", "-c", `echo "$0" | (chmod a+r /dev/stdin; "$@")`, r.token},
		r.exec("starling-0", "starling", "--token-file", "/dev/stdin"), args)
}

// uninstall does its own waiting, because Helm's --wait sometimes fails immediately on an object
// that is being deleted.
func (r *release) uninstall() {
	r.t.Helper()
	run(r.t, "helm", "uninstall", "starling")
	await(r.t, "^$", "kubectl", "get", "statefulsets,pods", "-o", "name")
}

// awaitHealthy waits until the cluster is healthy and has the given number of pods.
func (r *release) awaitHealthy(pods int) {
	r.t.Helper()
	await(r.t, fmt.Sprintf("^(true,){%d}$", pods), "kubectl", "get", "pods", "-o",
		"jsonpath={range .items[*]}{.status.containerStatuses[0].ready}{.metadata.deletionTimestamp},{end}")
	await(r.t, fmt.Sprintf("healthy: %d nodes up", pods), r.starling("doctor")...)
}

// step runs an action, and checks how many pods there are after it, how many of them are new, and
// how many were down at once.
func (r *release) step(description string, pods, wantCreated, maxDown int, do func()) {
	r.t.Helper()
	r.t.Log(time.Now().Format(time.TimeOnly), description)
	r.takeCounts()
	do()
	r.awaitHealthy(pods)
	if created, down := r.takeCounts(); created != wantCreated || down > maxDown {
		r.t.Errorf("%d pods were created and %d down at once, want %d and at most %d",
			created, down, wantCreated, maxDown)
	}
	if r.t.Failed() {
		r.t.FailNow()
	}
}

func TestChart(t *testing.T) {
	r := &release{kubelet: startKubernetes(t), chart: artifact(t, "*.tgz")}
	defer r.run()()

	r.checkValues()

	const values = "partitions=64,drainSeconds=4,config.cache_bytes=16777216," +
		"monitoring.rules=true,monitoring.dashboards=true"
	r.step("install", 3, 3, 3, func() {
		run(t, r.helm(values)...)
		r.token = run(t, r.exec("starling-0", "starling", "user", "recover", "admin")...)
	})

	checklist, _ := tryRun(r.starling("doctor", "--production")...)
	wantMatch(t, `checklist\n(  ok .*\n)+  NO  backups .*\n.*(\n  ok .*)+$`, checklist)

	ca := run(t, "kubectl", "get", "secret", "starling-tls",
		"-o", `go-template={{index .data "ca.crt" | base64decode}}`)
	finish := startLoad(t, newHTTPClient(ca, "starling."+namespace+".svc", r.token), r.service)
	defer finish()

	r.step("drain two machines at once", 3, 2, 1, func() {
		machines := strings.Fields(run(t, "kubectl", "get", "pods",
			"starling-1", "starling-2", "-o", "jsonpath={..nodeName}"))
		run(t, append([]string{"kubectl", "drain", "--timeout", waitTimeout.String()}, machines...)...)
		run(t, append([]string{"kubectl", "uncordon"}, machines...)...)
	})

	r.step("scale up", 5, 2, 2, func() { run(t, r.helm("replicas=5")...) })
	wantMatch(t, "- starling-peers."+namespace, run(t, "kubectl", "get", "configmap", "starling", "-o", "yaml"))
	r.step("upgrade", 5, 5, 1, func() { run(t, r.helm("image.tag=next")...) })
	r.step("an upgrade that fails is rolled back", 5, 2, 1, func() {
		wantFailure(t, "UPGRADE FAILED", r.helm("config.no_such=setting", "--timeout", "15s")...)
		run(t, "helm", "rollback", "starling", "--wait")
	})

	r.step("scale down", 3, 0, 2, func() {
		wantFailure(t, "starling-3 has not left the cluster", r.helm("replicas=3")...)
		run(t, r.starling("cluster", "leave", "starling-4", "--yes", "--wait")...)
		run(t, r.starling("cluster", "leave", "starling-3", "--yes", "--wait")...)
		await(t, "", r.helm("replicas=3")...)
	})

	r.step("scale up again", 4, 1, 1, func() {
		wantFailure(t, "data-starling-3 is left from an earlier pod", r.helm("replicas=4")...)
		run(t, "kubectl", "delete", "pvc", "data-starling-3", "data-starling-4")
		run(t, r.helm("replicas=4")...)
	})

	r.step("a pod loses its disk", 4, 1, 1, func() {
		r.loseDisks("starling-1")
		await(t, "name taken|--replace", "kubectl", "get", "pod", "starling-1", "-o", "jsonpath={..message}")
		await(t, "", r.starling("cluster", "remove", "starling-1", "--yes")...)
	})
	wantFailure(t, "copies cannot be changed", r.helm("copies=4")...)
	wantFailure(t, "tls.enabled cannot be changed", r.helm("tls.enabled=false")...)

	finish()

	value := run(t, r.starling("get", "load", "0")...)
	r.step("uninstall, and install on the same disks with a certificate of one's own", 4, 4, 4, func() {
		secret := []string{"kubectl", "create", "secret", "generic", "mine"}
		for _, file := range []string{"ca.crt", "tls.crt", "tls.key"} {
			pem := run(t, "kubectl", "get", "secret", "starling-tls", "-o",
				fmt.Sprintf("go-template={{index .data %q | base64decode}}", file))
			secret = append(secret, "--from-literal="+file+"="+pem)
		}

		run(t, secret...)
		r.uninstall()
		wantFailure(t, "the cluster had more pods", r.helm(values)...)
		run(t, r.helm(values+",replicas=4,tls.secretName=mine")...)
	})

	await(t, "^"+value+"$", r.starling("get", "load", "0", "--consistency", "all")...)

	// The chart has not seen this cluster run, as before a first upgrade.
	t.Log("the first three pods lose their disks together, and create no second cluster")
	r.loseDisks("starling-0", "starling-1", "starling-2")
	await(t, "(?s)((name taken|--replace).*END.*){3}", "kubectl", "get", "pods",
		"-o", "jsonpath={range .items[*]}{..message}END{end}")

	r.step("more than three empty pods create a cluster", 4, 4, 4, func() {
		r.uninstall()
		run(t, "kubectl", "delete", "pvc", "--all")
		run(t, r.helm(values+",replicas=4")...)
		r.token = run(t, r.exec("starling-0", "starling", "user", "recover", "admin")...)
	})
}

// loseDisks deletes pods together with their volume claims. The caller must wait for the new pods.
// The wait that is built into kubectl 1.34.3 has no time limit, and does not always end.
func (r *release) loseDisks(pods ...string) {
	var claims, names []string
	for _, pod := range pods {
		claims, names = append(claims, "pvc/data-"+pod), append(names, "pod/"+pod)
	}
	run(r.t, slices.Concat([]string{"kubectl", "delete", "--wait=false"}, claims, names)...)
}

// checkValues checks that the API server accepts the manifests for other values, and that the chart
// rejects invalid values.
func (r *release) checkValues() {
	t := r.t
	render := func(values string) []string { return []string{"helm", "template", "other", r.chart, "--set", values} }
	run(t, "helm", "lint", "--strict", r.chart)

	for _, tt := range []struct{ values, want string }{
		{
			"replicas=7,copies=5,spread.zones=required,spread.machines=preferred,storage.className=fast",
			"maxUnavailable: 2",
		},
		{
			"replicas=5",
			`- \S+-4\.\S+:4701`,
		},
		{
			"tls.enabled=false,service.redis=true,monitoring.serviceMonitor=true,resources=null",
			"insecure: true",
		},
		{
			"tls.issuerRef.name=ca,tls.extraHosts={db.example.com}," +
				"monitoring.serviceMonitor=true,monitoring.tokenSecret=t",
			"(?s)kind: Certificate.*db.example.com",
		},
		{
			"tls.secretName=mine,podLabels.a=b,nodeSelector.a=b,image.pullSecrets[0].name=s,env[0].name=A," +
				"volumes[0].name=v,volumes[0].secret.secretName=s,volumeMounts[0].name=v,volumeMounts[0].mountPath=/v",
			"secretName: mine",
		},
		{"config.backup_targets=s3://b,env[0].name=STARLING_BACKUP_KEY_FILE", "backup_targets: s3://b"},
	} {
		manifest := run(t, render(tt.values)...)
		wantMatch(t, tt.want, manifest)
		run(t, "kubectl", "create", "--dry-run=server", "--validate=strict",
			"-f", write(t.TempDir()+"/manifest.yaml", manifest))
	}

	for values, reason := range map[string]string{
		"replica=5":                      "schema",
		"partitions=1000":                "schema",
		"copies=5":                       "replicas must be at least copies",
		"replicas=40":                    "raise tls.maxReplicas",
		"config.backup_targets=s3://b":   "backups need config.backup_key_file",
		"config.join=elsewhere":          "is set by the chart",
		"monitoring.serviceMonitor=true": "Prometheus needs a token",
	} {
		wantFailure(t, reason, render(values)...)
	}
}
