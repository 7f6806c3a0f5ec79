//go:build deployment && linux

package deploy

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// boot starts systemd on an overlay of bin/.debian.
func boot(t *testing.T, net *network, hostname string, mounts map[string]string) *container {
	hierarchy, _, _ := strings.Cut(run(t, "findmnt", "--noheadings", "--types", "cgroup2", "--output", "TARGET"), "\n")
	cgroup := must(os.MkdirTemp(hierarchy, "starling-test"))
	t.Cleanup(func() { await(t, "", "find", cgroup, "-type", "d", "-delete") })

	c := &container{
		hostname: hostname,
		ip:       net.attach(),
		rootfs:   t.TempDir() + "/root",
		user:     "0:0",
		mounts:   mounts,
		env:      []string{"container=test", "CGROUP=" + cgroup, "PATH=/usr/sbin:/usr/bin"},
		argv:     []string{"/lib/systemd/systemd"},
	}

	run(
		t,
		"sh",
		"-ec",
		`mkdir "$1" "$1.upper" "$1.work"; mount -t overlay -o "lowerdir=$0,upperdir=$1.upper,workdir=$1.work" debian "$1"`,
		root+"/bin/.debian",
		c.rootfs,
	)
	t.Cleanup(func() { run(t, "umount", "--lazy", c.rootfs) })

	write(c.rootfs+"/etc/hostname", hostname)
	c.start(net)
	await(t, "active", c.sh("systemctl is-active multi-user.target")...)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(tryRun(c.sh("journalctl -n 20 -u starling")...))
		}
	})

	return c
}

func (c *container) sh(script string) []string { return c.exec("sh", "-ec", script) }

// Three clean Debian machines become a secure cluster, as docs/operate/deploy.md says. The third
// takes the .rpm.
func TestPackages(t *testing.T) {
	net := newNetwork(t)
	home := t.TempDir()
	run(t, "tar", "-xf", artifact(t, "*_linux_"+runtime.GOARCH+".tar.gz"), "-C", home)
	run(t, "env", "-C", home, "sh", "-ec", "./starling cert ca; ./starling cert node db1=db1 db2=db2 db3=db3")

	admin := func(args ...string) []string {
		return append([]string{
			home + "/starling", "--certs-dir", home + "/certs/admin", "--endpoint", "db1:4700",
		}, args...)
	}

	deb := "dpkg -i /dist/*_" + runtime.GOARCH + ".deb"
	rpm := "rpm --force-debian -U --nodeps --replacepkgs /dist/*_" + runtime.GOARCH + ".rpm"
	machines := []*struct {
		name, install, remove string
		*container
	}{
		{name: "db1", install: deb, remove: "apt remove -y starling"},
		{name: "db2", install: deb, remove: "apt purge -y starling"},
		{name: "db3", install: rpm, remove: "rpm --force-debian -e starling"},
	}

	var servers []string
	addresses := map[string]string{}
	for _, m := range machines {
		m.container = boot(t, net, m.name, map[string]string{
			"/dist":  filepath.Dir(artifact(t, "SHA256SUMS")),
			"/certs": home + "/certs/" + m.name,
		})

		addresses[m.name] = m.ip
		net.resolve(addresses)
		servers = append(servers, m.name+":4700 ssl ca-file "+home+"/certs/ca.crt")
		run(t, m.sh(m.install)...)
		wantFailure(t, "starling.service failed", m.sh("systemctl start starling")...)
		if m.install == deb { // a node that keeps failing fails the installation too
			wantFailure(t, "post-installation script", m.sh(deb)...)
		}

		run(t, m.sh(`
			install -D -m 0640 -g starling -t /etc/starling/certs /certs/*
			sed -i -e 's/^#join/join/' -e 's/^#certs_dir/certs_dir/' /etc/starling/starling.yaml
			systemctl enable --now starling`)...)
	}

	await(t, "healthy: 3 nodes up", admin("doctor")...)

	first := machines[0]
	wantMatch(t, `(?s)Uid:\s[1-9].*CapBnd:\s0+\n.*NoNewPrivs:\s1\nSeccomp:\s2`,
		run(t, first.sh("cat /proc/$(systemctl show -P MainPID starling)/status")...))

	t.Log(run(t, first.sh(`
		systemd-analyze verify --man=no --recursive-errors=no starling.service
		systemd-analyze security --threshold=20 starling.service >/tmp/security
		tail -n 1 /tmp/security`)...))

	token := run(t, admin("token", "create", "admin")...)
	run(t, first.sh("logrotate --force /etc/logrotate.d/starling; grep /v1/tokens /var/log/starling/audit.log.1")...)
	await(t, "reopen audit_log", first.sh("cat /var/log/starling/audit.log")...)

	t.Log("installing over a running node drains and restarts it")
	balancer := startHAProxy(t, "127.0.0.1:4600", servers)
	finish := startLoad(t, newHTTPClient("", "", token), func() string { return balancer })
	defer finish()

	pid := func(c *container) string { return run(t, c.sh("systemctl show -P MainPID starling")...) }
	for _, m := range machines {
		await(t, "may be stopped", admin("safe-to-stop", m.name)...)
		before := pid(m.container)
		wantMatch(t, m.name+" is ready", run(t, m.sh(m.install)...))
		if pid(m.container) == before {
			t.Fatalf("%s was not restarted", m.name)
		}
	}

	before := pid(first.container)
	wantFailure(t, "the old release keeps running",
		first.sh("echo 'no_such: setting' >>/etc/starling/starling.yaml; "+deb)...)
	if pid(first.container) != before {
		t.Fatal("a node was stopped for a release that refuses its settings")
	}

	await(t, "healthy: 3 nodes up", admin("doctor")...)
	finish()

	t.Log("removing stops the node and leaves its data")
	for _, m := range machines {
		run(t, m.sh(
			m.remove+"; test ! -e /usr/bin/starling; test ! -e /proc/"+
				pid(m.container)+"; ls /var/lib/starling/MANIFEST-*",
		)...)
	}

	run(t, first.sh("sed -i /no_such/d /etc/starling/starling.yaml; "+deb+"; systemctl start starling")...)
	await(t, "^value ", admin("get", "load", "0-0", "--consistency", "one")...)
}
