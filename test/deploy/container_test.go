//go:build deployment && linux

package deploy

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// network is a bridge with containers on it. A hosts file replaces DNS.
type network struct {
	t     *testing.T
	hosts string
}

const gateway = "10.99.0.1"

// containerCount counts the containers so far. No address is used twice.
var containerCount atomic.Int32

func newNetwork(t *testing.T) *network {
	if os.Getpid() != 1 {
		t.Fatal("this test changes mounts and routes: run it with make check, which gives it namespaces of its own")
	}

	n := &network{t: t, hosts: filepath.Join(t.TempDir(), "hosts")}
	n.resolve(nil)
	run(t, "sh", "-ec", `
		mount -t tmpfs run /run
		mount --bind "$0" /etc/hosts
		ip link set lo up
		ip link add bridge0 address 02:00:00:00:00:01 type bridge
		ip address add `+gateway+`/24 dev bridge0
		ip link set bridge0 up`, n.hosts)
	t.Cleanup(func() { run(t, "sh", "-ec", "ip link delete bridge0; umount /etc/hosts") })
	return n
}

// resolve sets the addresses of all names. The file is never truncated, because other processes are
// reading it.
func (n *network) resolve(addresses map[string]string) {
	text := "127.0.0.1 localhost\n"
	for _, name := range slices.Sorted(maps.Keys(addresses)) {
		text += addresses[name] + " " + name + "\n"
	}
	f := must(os.OpenFile(n.hosts, os.O_WRONLY|os.O_CREATE, 0o644))
	defer f.Close()
	must(fmt.Fprintf(f, "%-2000s\n", text))
}

// attach makes a network namespace, which is named by its address.
func (n *network) attach() (ip string) {
	id := containerCount.Add(1) + 1
	ip = fmt.Sprint("10.99.0.", id)
	must(tryRun("sh", "-ec", `
		ip netns add $0
		ip link add $1 type veth peer name eth0 netns $0
		ip link set $1 master bridge0 up
		ip -n $0 address add $0/24 dev eth0
		ip -n $0 link set eth0 up
		ip -n $0 link set lo up`, ip, fmt.Sprint("veth", id)))

	return ip
}

// container is a process in namespaces of its own.
type container struct {
	hostname, ip string
	rootfs       string
	user         string // UID:GID
	workdir      string
	env, argv    []string
	mounts       map[string]string // directories of this machine, by their paths inside

	*process
}

// enter returns the command line that process 1 of the container's namespaces has to run, with
// testdata/enter.sh for a runtime. A container without an address uses the network of this machine.
func (c *container) enter() []string {
	var mounts, argv []string
	for inside, outside := range c.mounts {
		mounts = append(mounts, outside+":"+inside)
	}

	if c.ip != "" {
		argv = []string{must(exec.LookPath("nsenter")), "--net=/run/netns/" + c.ip}
	}

	return slices.Concat(argv, []string{
		must(filepath.Abs("testdata/enter.sh")), c.hostname, c.rootfs, c.user,
		cmp.Or(c.workdir, "/"), strings.Join(mounts, " "),
	}, c.argv)
}

// foreground returns a command line that runs the container until it exits.
func (c *container) foreground() []string {
	return slices.Concat(
		[]string{"unshare", "--pid", "--mount", "--uts", "--ipc", "--kill-child", "env", "-i"}, c.env, c.enter(),
	)
}

// start runs the container in the background.
func (c *container) start(n *network) {
	argv := c.enter()
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Env = c.env
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNS | syscall.CLONE_NEWUTS | syscall.CLONE_NEWIPC,
	}

	c.process = start(n.t, c.hostname, cmd)
	// Until then, a command meant for the container would run on this machine.
	for want := must(os.Stat(c.rootfs)); !c.exited(); time.Sleep(10 * time.Millisecond) {
		if got, err := os.Stat(fmt.Sprintf("/proc/%d/root", c.Process.Pid)); err == nil && os.SameFile(got, want) {
			return
		}
	}
}

// exec returns the command line that runs argv in the container.
func (c *container) exec(argv ...string) []string {
	uid, gid, _ := strings.Cut(c.user, ":")
	return slices.Concat([]string{"env", "-i"}, c.env,
		[]string{
			must(exec.LookPath("nsenter")), "--target", fmt.Sprint(c.Process.Pid),
			"--all", "--root", "--wd", "--setuid", uid, "--setgid", gid,
		},
		argv)
}

// image is the image that make release builds for this machine, as read by skopeo and umoci.
type image struct {
	rootfs string
	Config struct {
		User, WorkingDir     string
		Volumes              map[string]struct{}
		Env, Entrypoint, Cmd []string
		Healthcheck          struct{ Test []string }
	}
}

func unpackImage(t *testing.T) *image {
	return unpackArchive(t, "oci-archive:"+artifact(t, "*_oci.tar"))
}

// unpackArchive unpacks an archive, which is given in the notation of skopeo.
func unpackArchive(t *testing.T, archive string) *image {
	dir := t.TempDir()
	i := &image{rootfs: dir + "/bundle/rootfs"}
	check(json.Unmarshal([]byte(run(t, "skopeo", "inspect", "--config", "--raw", archive)), i))
	run(t, "skopeo", "--insecure-policy", "copy", archive, "oci:"+dir+"/layout:image")
	run(t, "umoci", "unpack", "--image", dir+"/layout:image", dir+"/bundle")
	return i
}

// container returns a container with the image's defaults.
func (i *image) container(hostname, ip string) *container {
	return &container{
		hostname: hostname,
		ip:       ip,
		rootfs:   i.rootfs,
		user:     i.Config.User,
		workdir:  i.Config.WorkingDir,
		mounts:   map[string]string{},
		env:      slices.Clone(i.Config.Env),
		argv:     slices.Concat(i.Config.Entrypoint, i.Config.Cmd),
	}
}
