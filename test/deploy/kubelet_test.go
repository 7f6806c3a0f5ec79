//go:build deployment && linux

package deploy

import (
	"cmp"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// pod holds the fields of a Pod that the kubelet reads.
type pod struct {
	Metadata struct {
		Name, UID                  string
		Labels                     map[string]string
		DeletionGracePeriodSeconds *int
	}
	Spec struct {
		NodeName        string
		SecurityContext struct{ RunAsUser, RunAsGroup, FSGroup int }
		Volumes         []volume
		Containers      [1]struct {
			Name, Image, TerminationMessagePolicy string
			Env                                   []struct {
				Name, Value string
				ValueFrom   struct{ FieldRef struct{ FieldPath string } }
			}
			Ports []struct {
				Name          string
				ContainerPort int
			}
			VolumeMounts                                []struct{ Name, MountPath string }
			StartupProbe, LivenessProbe, ReadinessProbe probe
		}
	}
}

type volume struct {
	Name                  string
	PersistentVolumeClaim struct{ ClaimName string }
	ConfigMap, Secret     struct {
		Name, SecretName string
		DefaultMode      os.FileMode
	}
}

type probe struct {
	HTTPGet struct{ Scheme, Port, Path string }
}

// kubelet simulates the kubelets of all nodes, the cluster's DNS and kube-proxy. It runs the image
// as each pod says, at a new address. It ignores resources, and does not update mounted files.
type kubelet struct {
	t      *testing.T
	api    *httpClient
	net    *network
	image  *image
	disks  string
	prober *httpClient

	mu        sync.Mutex
	workers   map[string]*worker // by the pod's name
	maxDown   int                // pods that were stopping or not ready at one time
	created   int
	endpoints atomic.Pointer[[]string] // of the Service for clients
}

// worker is a pod that the kubelet runs.
type worker struct {
	*container
	started, killAt time.Time
	restarts        int
	lastState       object
	reported        string
}

type object = map[string]any

// restartDelay is the least time between two starts of a pod's container.
const restartDelay = 3 * time.Second

// run works until stop is called.
func (k *kubelet) run() (stop func()) {
	k.workers = map[string]*worker{}
	k.prober = &httpClient{
		Client: http.Client{
			Timeout:   5 * time.Second,
			Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}},
		},
	}

	var stopped atomic.Bool
	var loops sync.WaitGroup
	for _, step := range []func(){k.syncPods, k.syncEndpoints} {
		loops.Go(func() {
			for ; !stopped.Load(); time.Sleep(500 * time.Millisecond) {
				step()
			}
		})
	}

	return func() {
		stopped.Store(true)
		loops.Wait()
	}
}

const coreAPI = apiServer + "/api/v1/namespaces/" + namespace

func (k *kubelet) get(url string, into any) {
	check(json.Unmarshal([]byte(must(k.api.do("GET", url, ""))), into))
}

func (k *kubelet) syncEndpoints() {
	var list struct {
		Items []struct {
			Metadata  struct{ Labels map[string]string }
			Endpoints []struct {
				Hostname   string
				Addresses  []string
				Conditions struct{ Ready bool }
			}
		}
	}

	k.get(apiServer+"/apis/discovery.k8s.io/v1/namespaces/"+namespace+"/endpointslices", &list)
	names := map[string]string{}
	ready := []string{}
	for _, slice := range list.Items {
		service := slice.Metadata.Labels["kubernetes.io/service-name"]
		for _, e := range slice.Endpoints {
			switch {
			case !e.Conditions.Ready:
			case e.Hostname != "":
				domain := service + "." + namespace + ".svc"
				names[e.Hostname+"."+domain+" "+domain] = e.Addresses[0]
			default:
				ready = append(ready, e.Addresses[0])
			}
		}
	}

	k.net.resolve(names)
	k.endpoints.Store(&ready)
}

// service returns the URL of a pod behind the client Service.
func (k *kubelet) service() string {
	ready := *k.endpoints.Load()
	if len(ready) == 0 {
		return "https://no-pod-is-ready.invalid"
	}
	return "https://" + ready[rand.N(len(ready))] + ":4700"
}

func (k *kubelet) syncPods() {
	k.mu.Lock()
	defer k.mu.Unlock()

	var list struct{ Items []*pod }
	k.get(coreAPI+"/pods", &list)
	down := 0
	for _, p := range list.Items {
		if p.Spec.NodeName == "" || !k.sync(p) {
			down++
		}
	}
	k.maxDown = max(k.maxDown, down)
}

// takeCounts returns how many pods were created since its last call, and how many were down at
// once.
func (k *kubelet) takeCounts() (created, maxDown int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	created, maxDown, k.created, k.maxDown = k.created, k.maxDown, 0, 0
	return created, maxDown
}

// exec emulates kubectl exec.
func (k *kubelet) exec(pod string, argv ...string) []string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.workers[pod].exec(argv...)
}

func (k *kubelet) sync(p *pod) (ready bool) {
	name, spec := p.Metadata.Name, p.Spec.Containers[0]
	w := k.workers[name]
	switch {
	case p.Metadata.DeletionGracePeriodSeconds != nil:
		k.terminate(p, w)
		return false
	case w == nil:
		w = &worker{container: k.create(p), started: time.Now()}
		k.workers[name] = w
		k.created++
		w.start(k.net)
	case w.exited() && time.Since(w.started) > restartDelay:
		end := object{"exitCode": w.ProcessState.ExitCode()}
		if spec.TerminationMessagePolicy == "FallbackToLogsOnError" && !w.ProcessState.Success() {
			end["message"] = w.tail()
		}
		w.lastState = object{"terminated": end}
		w.started = time.Now()
		w.restarts++
		w.start(k.net)
	}

	ready = k.passesProbe(p, w, spec.StartupProbe) &&
		k.passesProbe(p, w, spec.LivenessProbe) && k.passesProbe(p, w, spec.ReadinessProbe)
	if state := fmt.Sprint(ready, w.restarts); state != w.reported {
		w.reported = state
		status := must(json.Marshal(object{"status": object{
			"phase": "Running", "podIP": w.ip, "podIPs": []object{{"ip": w.ip}},
			"conditions": []object{{
				"type":               "Ready",
				"status":             map[bool]string{true: "True", false: "False"}[ready],
				"lastTransitionTime": time.Now(),
			}},
			"containerStatuses": []object{{
				"name":         spec.Name,
				"image":        spec.Image,
				"ready":        ready,
				"restartCount": w.restarts,
				"lastState":    w.lastState,
			}},
		}}))
		must(k.api.do("PATCH", coreAPI+"/pods/"+name+"/status", string(status)))
	}

	return ready
}

func (k *kubelet) terminate(p *pod, w *worker) {
	switch name := p.Metadata.Name; {
	case w == nil || w.exited():
		if w != nil { // Packets to the pod's address are dropped from now on.
			must(tryRun("ip", "netns", "delete", w.ip))
		}
		delete(k.workers, name)
		// If this fails the pod is gone, or is listed again.
		_, _ = k.api.do("DELETE", coreAPI+"/pods/"+name,
			fmt.Sprintf(`{"gracePeriodSeconds":0,"preconditions":{"uid":%q}}`, p.Metadata.UID))
	case w.killAt.IsZero():
		w.killAt = time.Now().Add(time.Duration(*p.Metadata.DeletionGracePeriodSeconds) * time.Second)
		_ = w.Process.Signal(syscall.SIGTERM) // it may just have ended
	case time.Now().After(w.killAt):
		k.t.Errorf("%s did not stop within its grace period", name)
		w.stop(0)
	}
}

func (k *kubelet) passesProbe(p *pod, w *worker, probe probe) bool {
	for _, port := range p.Spec.Containers[0].Ports {
		if get := probe.HTTPGet; port.Name == get.Port {
			_, err := k.prober.do("GET",
				fmt.Sprintf("%s://%s:%d%s", get.Scheme, w.ip, port.ContainerPort, get.Path), "")
			return err == nil
		}
	}
	return false
}

func (k *kubelet) create(p *pod) *container {
	spec, security := p.Spec.Containers[0], p.Spec.SecurityContext
	c := k.image.container(p.Metadata.Name, k.net.attach())
	c.user = fmt.Sprintf("%d:%d", security.RunAsUser, security.RunAsGroup)

	fields := map[string]string{"metadata.name": p.Metadata.Name}
	for label, value := range p.Metadata.Labels {
		fields["metadata.labels['"+label+"']"] = value
	}

	var references []string
	for _, e := range spec.Env {
		value := cmp.Or(strings.NewReplacer(references...).Replace(e.Value), fields[e.ValueFrom.FieldRef.FieldPath])
		c.env = append(c.env, e.Name+"="+value)
		references = append(references, "$("+e.Name+")", value)
	}

	for _, m := range spec.VolumeMounts {
		i := slices.IndexFunc(p.Spec.Volumes, func(v volume) bool { return v.Name == m.Name })
		c.mounts[m.MountPath] = k.prepareVolume(p.Spec.Volumes[i], security.FSGroup)
	}

	return c
}

// prepareVolume returns the directory of a volume. It belongs to root and the pod's fsGroup.
func (k *kubelet) prepareVolume(v volume, group int) string {
	var source struct {
		Spec struct{ VolumeName string }
		Data map[string]string
	}

	dir := must(os.MkdirTemp(k.disks, v.Name))
	switch {
	case v.ConfigMap.Name != "":
		k.get(coreAPI+"/configmaps/"+v.ConfigMap.Name, &source)
	case v.Secret.SecretName != "":
		k.get(coreAPI+"/secrets/"+v.Secret.SecretName, &source)
		for name, text := range source.Data {
			source.Data[name] = string(must(base64.StdEncoding.DecodeString(text)))
		}
	default:
		k.get(coreAPI+"/persistentvolumeclaims/"+v.PersistentVolumeClaim.ClaimName, &source)
		dir = filepath.Join(k.disks, source.Spec.VolumeName)
		check(os.MkdirAll(dir+"/lost+found", 0o700))
	}

	check(os.Chown(dir, 0, group))
	check(os.Chmod(dir, 0o775|os.ModeSetgid))
	for name, text := range source.Data {
		check(os.WriteFile(filepath.Join(dir, name), []byte(text), v.ConfigMap.DefaultMode|v.Secret.DefaultMode))
	}

	return dir
}
