//go:build deployment && linux

package deploy

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

// composeFile is deploy/compose as Compose resolves it.
type composeFile struct {
	Services map[string]struct {
		Image, Hostname string
		Command         []string
		Environment     map[string]string
		Grace           string `json:"stop_grace_period"`
		Volumes         []struct{ Type, Source, Target string }
	}
}

// The image runs as the three nodes of the Compose file.
func TestImage(t *testing.T) {
	net, img := newNetwork(t), unpackImage(t)
	var compose composeFile
	check(json.Unmarshal([]byte(run(t, "env", "IMAGE=starling", "docker-compose", "-f", root+"/deploy/compose/compose.yaml", "config", "--format", "json")), &compose))

	nodes, volumes := map[string]*container{}, t.TempDir()
	for name, s := range compose.Services {
		for _, v := range s.Volumes {
			if v.Type == "bind" {
				check(os.MkdirAll(filepath.Dir(volumes+v.Target), 0o755))
				run(t, "cp", "-r", v.Source, volumes+v.Target)
			}
		}
		if s.Image != "starling" {
			continue
		}
		c := img.container(s.Hostname, "")
		nodes[name], c.argv = c, slices.Concat(img.Config.Entrypoint, s.Command)
		for variable, value := range s.Environment {
			c.env = append(c.env, variable+"="+value)
		}
		for _, v := range s.Volumes { // a new volume begins as a copy of what the image has there
			c.mounts[v.Target] = filepath.Join(volumes, v.Source)
			run(t, "cp", "-a", img.rootfs+v.Target, c.mounts[v.Target])
		}
	}
	up := func() {
		addresses := map[string]string{}
		for name, c := range nodes {
			c.ip = net.attach()
			addresses[name] = c.ip
		}
		net.resolve(addresses)
		for _, c := range nodes {
			c.start(net)
		}
		for _, c := range nodes {
			await(t, "is ready", c.exec(img.Config.Healthcheck.Test[1:]...)...)
		}
		await(t, "healthy: 3 nodes up", nodes["n3"].exec("starling", "doctor")...)
	}

	up()
	wantMatch(t, `(?s)Uid:\s65532\s.*CapEff:\s0+\n`, read(fmt.Sprintf("/proc/%d/status", nodes["n1"].Process.Pid)))
	wantFailure(t, "read-only file system", nodes["n1"].exec("starling", "diag", "/diag.tar.gz")...)
	run(t, "curl", "-sSf", "-X", "PUT", "-d", "red", "http://n1:4700/v1/buckets/fruit/keys/apple")
	for name, c := range nodes {
		if code := c.stop(must(time.ParseDuration(compose.Services[name].Grace))); code != 0 {
			t.Fatalf("%s exited with %d", name, code)
		}
	}

	t.Log("all nodes start again, at other addresses")
	up()
	await(t, "^red$", "curl", "-sSf", "http://n3:4700/v1/buckets/fruit/keys/apple?consistency=all")

	start(t, "prometheus", exec.Command("prometheus", "--config.file", volumes+"/etc/prometheus/prometheus.yml",
		"--storage.tsdb.path", t.TempDir(), "--web.listen-address", "127.0.0.1:9090"))
	await(t, `,"3"]`, "curl", "-sSf", "http://127.0.0.1:9090/api/v1/query?query=sum(starling_node_ready)")
}

func TestImageIsNotOpenByDefault(t *testing.T) {
	net := newNetwork(t)
	c := unpackImage(t).container("n1", net.attach())
	c.start(net)
	await(t, "without TLS and authentication", "cat", c.log)
}
