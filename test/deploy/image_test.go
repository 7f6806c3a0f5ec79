//go:build deployment && linux

package deploy

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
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
		Ulimits         map[string]any
		Volumes         []struct{ Type, Source, Target string }
	}
}

// The image runs as the three nodes of the Compose file.
func TestImage(t *testing.T) {
	net := newNetwork(t)
	img := unpackImage(t)
	var compose composeFile
	check(json.Unmarshal(
		[]byte(run(t, "env", "IMAGE=starling", "docker-compose",
			"-f", root+"/deploy/compose/compose.yaml", "config", "--format", "json")),
		&compose,
	))

	nodes := map[string]*container{}
	volumes := t.TempDir()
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
		if len(s.Ulimits) > 0 {
			t.Errorf("%s demands the limits %v, and does not start on a host with lower ones", name, s.Ulimits)
		}

		c := img.container(s.Hostname, "")
		nodes[name] = c
		c.argv = slices.Concat(img.Config.Entrypoint, s.Command)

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

	// The advertised HTTP addresses are published ports, which no container can reach.
	wantMatch(t, `^diag.tar.gz: \d+ files from 3 nodes`, run(t, nodes["n1"].exec("starling", "diag", "diag.tar.gz")...))
	wantFailure(t, "backup_every is 0s on n1, n2 and n3", nodes["n1"].exec("starling", "doctor", "--production")...)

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

// guideScript returns the bash blocks of the container guide, adapted to the release in dist/.
func guideScript(t *testing.T) (script, tag string) {
	for _, m := range regexp.MustCompile("(?s)```bash\n(.*?)```").FindAllStringSubmatch(
		read(root+"/docs/operate/containers.md"), -1,
	) {
		script += m[1]
	}
	version := strings.Split(filepath.Base(artifact(t, "*_oci.tar")), "_")[1]
	return strings.NewReplacer("0.1.0", version, "amd64", runtime.GOARCH).Replace(script), "starling:" + version
}

// The commands of docs/operate/containers.md work as written. The guide's containers are then used
// to check what happens if a mount is wrong.
func TestImageGuide(t *testing.T) {
	e := newEngine(t)
	dir := t.TempDir()
	check(os.Symlink(must(filepath.Abs(root+"/dist")), dir+"/dist"))

	start(t, "etcd", exec.Command("etcd", "--data-dir", t.TempDir()))
	await(t, "OK", "etcdctl", "put", "/features/search", "on")
	script, tag := guideScript(t)
	shell := func(script, input, pattern string) {
		t.Helper()
		cmd := e.shell(dir, script)
		cmd.Stdin = strings.NewReader(input)
		out, err := cmd.CombinedOutput()
		t.Logf("%s\n%s", script, out)
		if err != nil {
			t.Fatal(err)
		}
		wantMatch(t, "(?s)"+pattern, string(out))
	}

	guide, demo, _ := strings.Cut(script, "docker run --rm --interactive --tty")
	shell(guide, "", `red.*/features/search.*diagnostics.tar.gz: \d+ files from 3 nodes.*"status":"ready"`)
	shell("docker run --rm"+demo, "put demo hello world\nkill n1\nget demo hello\nquit\n", `> get demo hello.*world`)

	const admin = ` --network starling --user 0:0 --volume "$PWD:/work" --workdir /work --env ` +
		`STARLING_CERTS_DIR=certs/admin --env STARLING_ENDPOINT=n1:4700 `
	await(t, "Backup", "bash", "-c", "ls "+e.volumes+"/backups/* >/dev/null && echo Backup")
	shell("docker run"+admin+tag+" backup create /var/backups/starling", "", "")

	t.Log("an import needs no mount for temporary files, unless its user cannot write to the volume")
	run(t, "cp", "-r", dir+"/certs/admin", dir+"/readable")
	run(
		t,
		"sh",
		"-ec",
		`cd "$0"; chmod 755 .; chown -R 65532:65532 readable; chmod 750 readable; chmod 640 readable/*; chmod 644 etcd.snap`,
		dir,
	)

	const importer = `docker run --network starling --volume "$PWD:/work" --env STARLING_CERTS_DIR=/work/readable ` +
		`--env STARLING_ENDPOINT=n1:4700 `
	shell(importer+tag+" import --from etcd config /work/etcd.snap --skip-leased", "", `etcd +config +lww +1 `)

	shell(
		"! "+importer+"--user 1000:65532 --workdir / "+tag+" import --from etcd config /work/etcd.snap --skip-leased",
		"",
		"--tmpfs /tmp",
	)

	t.Log("permission errors name the path, its owner and the user of the process")
	const denied = ` is owned by user 0 and group 0 with mode 07\d\d, and this process runs as user 65532`
	check(os.Mkdir(dir+"/foreign", 0o755))

	shell(
		`! docker run --volume "$PWD/foreign:/var/lib/starling" --env STARLING_INSECURE=true `+tag,
		"",
		`\(/var/lib/starling`+denied,
	)

	shell(`! docker run --volume "$PWD/certs/admin:/certs" --env STARLING_CERTS_DIR=/certs `+tag, "", `\(/certs`+denied)
	run(t, "chown", "0:0", e.volumes+"/backups")
	shell("! docker run"+admin+tag+" backup create /var/backups/starling", "", `\(/var/backups/starling`+denied)
}
