//go:build deployment && linux

package deploy

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spf13/pflag"

	"starling/internal/words"
)

// engine emulates Docker in shell scripts. A shell function sends it each command line, and
// evaluates the shell code in the response. It rejects the commands and flags that it does not
// know. All containers share one network and have a read-only root file system.
type engine struct {
	t       *testing.T
	net     *network
	url     string
	volumes string

	mu         sync.Mutex
	images     map[string]*image
	networks   []string
	containers map[string]*dockerContainer
}

type dockerContainer struct {
	*container
	grace time.Duration
	ports []net.Listener
}

func newEngine(t *testing.T) *engine {
	e := &engine{
		t:          t,
		net:        newNetwork(t),
		volumes:    t.TempDir(),
		images:     map[string]*image{},
		containers: map[string]*dockerContainer{},
	}

	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		e.mu.Lock()
		defer e.mu.Unlock()
		defer func() {
			if err := recover(); err != nil {
				fmt.Fprintf(w, "echo %s >&2; exit 125", words.ShellQuote(fmt.Sprint("docker: ", err)))
			}
		}()

		args := strings.Split(strings.TrimSuffix(string(must(io.ReadAll(r.Body))), "\x00"), "\x00")
		for _, word := range e.docker(args[0], args[1], args[2:]) {
			fmt.Fprint(w, words.ShellQuote(word), " ")
		}
	}))
	t.Cleanup(server.Close)

	e.url = server.URL
	return e
}

// shell returns a command that runs script in dir, with the functions docker and sudo.
func (e *engine) shell(dir, script string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(e.t.Context(), 2*waitTimeout)
	e.t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, "bash", "-euo", "pipefail", "-c", `
		docker() { eval "$(printf '%s\0' "$PWD" "$@" | curl -sS --data-binary @- `+e.url+`)"; }
		sudo() { "$@"; }
		`+script)

	cmd.Dir, cmd.WaitDelay = dir, time.Second
	return cmd
}

// docker executes a command that was given in dir, and returns what the shell has to run.
func (e *engine) docker(dir, verb string, args []string) (argv []string) {
	switch {
	case verb == "load" && args[0] == "--input":
		archive := "docker-archive:" + filepath.Join(dir, args[1])
		var manifest []struct{ RepoTags []string }
		check(json.Unmarshal(
			[]byte(must(tryRun("tar", "-xOf", filepath.Join(dir, args[1]), "manifest.json"))), &manifest,
		))
		e.images[manifest[0].RepoTags[0]] = unpackArchive(e.t, archive)
	case verb == "network" && args[0] == "create":
		e.networks = append(e.networks, args[1])
	case verb == "run":
		return e.run(args)
	case verb == "exec":
		return e.containers[args[0]].exec(args[1:]...)
	case verb == "stop":
		c := e.containers[args[0]]
		c.closePorts()
		if code := c.stop(c.grace); code != 0 {
			panic(fmt.Sprintf("%s exited with %d", args[0], code))
		}
	case verb == "rm" && e.containers[args[0]].exited():
		delete(e.containers, args[0])
	default:
		panic(fmt.Sprint("unknown command ", verb, args))
	}

	return nil
}

func (e *engine) run(args []string) (argv []string) {
	f := pflag.NewFlagSet("run", pflag.ContinueOnError)
	f.SetInterspersed(false)
	for _, ignored := range []string{"rm", "interactive", "tty", "read-only"} {
		f.Bool(ignored, false, "")
	}

	for _, ignored := range []string{"restart", "cap-drop", "memory"} {
		f.String(ignored, "", "")
	}

	detach := f.Bool("detach", false, "")
	grace := f.Int("stop-timeout", 10, "")
	name := f.String("name", "", "")
	hostname := f.String("hostname", "container", "")
	network := f.String("network", "", "")
	user, workdir := f.String("user", "", ""), f.String("workdir", "", "")
	env := f.StringArray("env", nil, "")
	volumes := f.StringArray("volume", nil, "")
	tmpfs := f.StringArray("tmpfs", nil, "")
	ports := f.StringArray("publish", nil, "")
	check(f.Parse(args))

	img := e.images[f.Arg(0)]
	if img == nil {
		panic("no image " + f.Arg(0))
	}

	c := &dockerContainer{container: img.container(*hostname, ""), grace: time.Duration(*grace) * time.Second}
	c.user, c.workdir, c.env = cmp.Or(*user, c.user), cmp.Or(*workdir, c.workdir), append(c.env, *env...)
	if f.NArg() > 1 {
		c.argv = slices.Concat(img.Config.Entrypoint, f.Args()[1:])
	}

	switch other, shares := strings.CutPrefix(*network, "container:"); {
	case shares:
		c.ip = e.containers[other].ip
	case *network == "host":
	case *network == "" || slices.Contains(e.networks, *network):
		c.ip = e.net.attach()
	default:
		panic("no network " + *network)
	}

	e.mount(c.container, img, *volumes, *tmpfs)
	if !*detach {
		return c.foreground()
	}

	e.containers[*name] = c
	addresses := map[string]string{}
	for name, c := range e.containers {
		addresses[name] = c.ip
	}

	e.net.resolve(addresses)
	c.start(e.net)
	for _, mapping := range *ports {
		i := strings.LastIndex(mapping, ":")
		c.ports = append(c.ports, forward(mapping[:i], c.ip+mapping[i:]))
	}

	e.t.Cleanup(c.closePorts)
	return nil
}

// mount adds the given mounts to c, and an anonymous volume for each other volume of the image.
func (e *engine) mount(c *container, img *image, volumes, tmpfs []string) {
	for _, inside := range slices.Sorted(maps.Keys(img.Config.Volumes)) {
		volumes = slices.Insert(volumes, 0, rand.Text()+":"+inside)
	}

	for _, v := range volumes {
		outside, inside, _ := strings.Cut(strings.TrimSuffix(v, ":ro"), ":")
		if !filepath.IsAbs(outside) {
			outside = filepath.Join(e.volumes, outside)
			if _, err := os.Stat(outside); err != nil { // a new volume begins as a copy of what the image has there
				must(tryRun("cp", "-a", img.rootfs+inside, outside))
			}
		}
		c.mounts[inside] = outside
	}

	for _, inside := range tmpfs {
		c.mounts[inside] = e.t.TempDir()
		check(os.Chmod(c.mounts[inside], 0o777))
	}
}

func (c *dockerContainer) closePorts() {
	for _, l := range c.ports {
		_ = l.Close() // It may be closed already.
	}
}

// forward passes the connections that arrive at from on to the address to.
func forward(from, to string) net.Listener {
	l := must(net.Listen("tcp", from))
	pipe := func(dst, src net.Conn) {
		defer dst.Close()
		_, _ = io.Copy(dst, src) // Either side may reset the connection.
	}

	go func() {
		for near, err := l.Accept(); err == nil; near, err = l.Accept() {
			if far, err := net.Dial("tcp", to); err != nil {
				_ = near.Close()
			} else {
				go pipe(near, far)
				go pipe(far, near)
			}
		}
	}()

	return l
}
