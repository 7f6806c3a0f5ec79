package demo

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"text/tabwriter"
	"time"

	"starling/internal/words"
	"starling/lab"
)

// commandTimeout limits the duration of every command.
const commandTimeout = time.Minute

// The states of a node's process.
const (
	running   = "running"
	paused    = "paused"
	killed    = "killed"
	stateGone = "gone" // no longer a member
)

type node struct {
	Number int    `json:"number"`
	URL    string `json:"url"`
	State  string `json:"state"`
}

// String returns the node's name.
func (n node) String() string { return fmt.Sprint("n", n.Number) }

// A Demo is a running cluster that accepts commands. It is safe for concurrent use.
type Demo struct {
	cluster *lab.Cluster
	http    *http.Client
	load    backgroundLoad
	// loadCtx is the context of the background load's requests. Close cancels it.
	loadCtx    context.Context
	cancelLoad context.CancelFunc

	mu       sync.Mutex
	nodes    []node                       // n1 first
	changing map[int]bool                 // nodes that a command is operating on; 0 stands for a joining node
	contexts map[[2]string]string         // the causal context for each user and key
	actors   map[string]map[string]string // for each key, display names for the actor IDs in its version vector
	owned    map[string][]bool            // each node's partitions when the ring was last shown
	last     *journey
}

// Start starts a cluster, which [Demo.Close] removes.
func Start(ctx context.Context, o lab.Options) (*Demo, error) {
	c, err := lab.Start(ctx, o)
	if err != nil {
		return nil, err
	}
	return newDemo(c), nil
}

func newDemo(c *lab.Cluster) *Demo {
	d := &Demo{
		cluster:  c,
		http:     &http.Client{Transport: &http.Transport{}, Timeout: 15 * time.Second},
		changing: map[int]bool{},
		contexts: map[[2]string]string{},
		actors:   map[string]map[string]string{},
	}

	d.loadCtx, d.cancelLoad = context.WithCancel(context.Background())
	for i, endpoint := range c.Endpoints {
		d.nodes = append(d.nodes, node{i + 1, endpoint, running})
	}
	return d
}

// Close kills the nodes and deletes their data.
func (d *Demo) Close() error {
	d.stopLoad()
	d.http.CloseIdleConnections()
	return d.cluster.Close()
}

// Endpoints returns the URLs of the running nodes.
func (d *Demo) Endpoints() (urls []string) {
	for _, n := range d.nodesIn(running) {
		urls = append(urls, n.URL)
	}
	return urls
}

func (d *Demo) nodesIn(states ...string) []node {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(d.nodes), func(n node) bool { return !slices.Contains(states, n.State) })
}

func (d *Demo) members() []node { return d.nodesIn(running, paused, killed) }

// member finds a node by its name or number.
func (d *Demo) member(name string) (node, error) {
	for _, n := range d.members() {
		if name == n.String() || name == strconv.Itoa(n.Number) {
			return n, nil
		}
	}
	return node{}, fmt.Errorf("there is no node %q: choose from %v", name, d.members())
}

// A command is one command of the demo. args lists the names of its arguments, with optional ones
// in brackets.
type command struct {
	name, args, help string
	run              func(*call, context.Context) error
}

// commands lists all commands, grouped as in the help text.
var commands = [][]command{{
	{"bucket", "create NAME --conflicts map|counter|lww|…", "", (*call).bucket},
	{"put", "BUCKET KEY VALUE", "write a value", (*call).put},
	{"get", "BUCKET KEY", "read a value", (*call).get},
	{"delete", "BUCKET KEY", "delete a value", (*call).delete},
	{"add", "BUCKET KEY NUMBER", "add to a counter", (*call).add},
	{"patch", "BUCKET KEY EDIT", "edit a map, say with add-to-set /tags red", (*call).patch},
	{"transfer", "BUCKET KEY TO N", "move N to the key TO in a transaction", (*call).transfer},
	{"sample", "", "write some sample data", (*call).sample},
	{"fill", "BUCKET COUNT", "write the keys 1 to COUNT", (*call).fill},
	{"load", "RATE", "send RATE requests per second; 0 stops", (*call).setLoad},
	{"flood", "COUNT", "send COUNT writes at once", (*call).flood},
	{"app", "BUCKET KEY COUNT", "add 1 and read, COUNT times, with the Go client", (*call).runApp},
}, {
	{
		"kill",
		"NODE",
		"end its process without warning",
		clusterCommand(killed, "is dead. Its data is still on its disk"),
	},
	{"start", "NODE", "start it again", (*call).start},
	{"pause", "NODE", "freeze its process", clusterCommand(paused, "is frozen. Its connections stay open")},
	{"resume", "NODE", "resume a paused node", clusterCommand(running, "is running")},
	{"cut", "NODE [NODE]", "cut it off from all others, or from one", (*call).cut},
	{"split", "NODE NODE", "cut these two off from the others", (*call).split},
	{"delay", "NODE [NODE] TIME", "delay its messages, say by 200ms", (*call).delay},
	{"lose", "NODE [NODE] PERCENT", "drop some of its packets", (*call).lose},
	{"disk", "NODE TIME|full", "slow its disk down, or fill it", (*call).disk},
	{"clock", "NODE TIME", "shift its clock, say by -1h", (*call).clock},
	{"heal", "[NODE] [NODE]", "restore links, disks and clocks: all, or those named", (*call).heal},
	{"join", "", "add a node", (*call).join},
	{"leave", "NODE", "transfer its data and leave the cluster", clusterCommand(stateGone, "has left the cluster")},
	{"remove", "NODE", "remove a dead node permanently", (*call).remove},
	{"repair", "", "compare all replicas now", (*call).repair},
	{"wait", "", "wait until the cluster is healthy", (*call).wait},
}, {
	{"copies", "BUCKET KEY", "show each node's replica of a key", (*call).showReplicas},
	{"leaf", "BUCKET KEY", "show its leaf in each owner's Merkle tree", (*call).leaf},
	{"ls", "BUCKET", "list the keys of a bucket", (*call).list},
	{"nodes", "", "list the members, as one node sees them", (*call).showNodes},
	{"ring", "", "show partition owners and recent changes", (*call).ring},
	{"status", "", "show the cluster's health findings", (*call).status},
	{"top", "", "show the busiest buckets of the last minute", (*call).top},
	{"metrics", "TEXT [TEXT]", "show the metrics that contain each TEXT", (*call).metrics},
	{"follow", "", "trace the next request that any client sends", (*call).follow},
}}

var options = []string{"via", "as", "r", "w", "sloppy", "timeout", "ttl", "id", "if"}

const optionsHelp = `Options go after the arguments:
  via=n2        send to this node instead of the first running one
  as=alice      remember what Alice has seen, and send it with her writes
  r=1, w=3      replicas that must respond; sloppy=false counts only owners
  timeout=1s    how long the node may take; ttl=1m lets a value expire
  id=order-7    an idempotency key, which makes a write safe to repeat
  if=absent     write only if there is no value; needs a linearizable bucket`

// A call is one execution of a command. Tabs in its output separate aligned columns.
type call struct {
	*Demo
	line, name string
	args       []string
	options    url.Values
	via        node
	out        *tabwriter.Writer
}

func (c *call) printf(format string, args ...any) { fmt.Fprintf(c.out, format+"\n", args...) }

// Run executes one command with a timeout of one minute, and returns its output. The command "help"
// lists all commands. A request that the cluster rejects is reported in the output, not as an
// error.
func (d *Demo) Run(ctx context.Context, line string) (string, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, commandTimeout, errors.New("timed out after one minute"))
	defer cancel()

	var out strings.Builder
	c := &call{Demo: d, line: line, options: url.Values{}, out: tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)}
	cmd, err := c.parse()
	if err != nil {
		return "", err
	}

	err = errors.Join(cmd.run(c, ctx), c.out.Flush())
	lines := strings.Split(strings.TrimSuffix(out.String(), "\n"), "\n")
	for i := range lines {
		lines[i] = strings.TrimRight(lines[i], " ")
	}
	return strings.Join(lines, "\n"), err
}

func (c *call) parse() (cmd command, err error) {
	words := strings.Fields(strings.Replace(c.line, "--conflicts=", "--conflicts ", 1))
	if len(words) == 0 || words[0] == "help" {
		return command{run: (*call).help}, nil
	}
	if cmd, err = findCommand(words[0]); err != nil {
		return cmd, err
	}

	c.name = cmd.name
	for _, word := range words[1:] {
		switch name, value, isOption := strings.Cut(word, "="); {
		case strings.HasPrefix(word, "--") && word != "--conflicts":
			return cmd, fmt.Errorf("%s is not an option here: write options as in via=n2, and see help", word)
		case !isOption, strings.Contains(word, `"`): // a word with quotes is an argument, such as a metric label
			c.args = append(c.args, word)
		case slices.Contains(options, name):
			c.options.Set(name, value)
		default:
			return cmd, fmt.Errorf("there is no option %q: choose from %s",
				name, strings.Join(options, ", "))
		}
	}

	// The output names a key as BUCKET/KEY, so that form is accepted too.
	namesKey := strings.HasPrefix(cmd.args, "BUCKET KEY")
	if namesKey && len(c.args) > 0 {
		if bucket, key, _ := strings.Cut(c.args[0], "/"); key != "" {
			c.args = slices.Replace(c.args, 0, 1, bucket, key)
		}
	}

	maxArgs := len(strings.Fields(cmd.args))
	// The last argument may contain spaces.
	if (strings.HasSuffix(cmd.args, "VALUE") || strings.HasSuffix(cmd.args, "EDIT")) && len(c.args) > maxArgs {
		c.args = append(c.args[:maxArgs-1], strings.Join(c.args[maxArgs-1:], " "))
	}
	if n := len(c.args); n > maxArgs || n < maxArgs-strings.Count(cmd.args, "[") {
		return cmd, fmt.Errorf("usage: %s %s", cmd.name, cmd.args)
	}
	if namesKey { // The commands receive the key as one argument.
		c.args = slices.Replace(c.args, 0, 2, c.args[0]+"/"+c.args[1])
	}

	if c.options.Has("via") {
		c.via, err = c.member(c.takeOption("via"))
	} else {
		c.via = append(c.nodesIn(running), c.members()...)[0]
	}

	return cmd, err
}

func findCommand(name string) (command, error) {
	var names []string
	for _, cmd := range slices.Concat(commands...) {
		if cmd.name == name {
			return cmd, nil
		}
		names = append(names, cmd.name)
	}

	if suggestion := words.Nearest(name, names); words.IsMisspelling(name, suggestion) {
		return command{}, fmt.Errorf("there is no command %q; did you mean %s?", name, suggestion)
	}
	return command{}, fmt.Errorf("there is no command %q: try help", name)
}

// takeOption returns an option and removes it. The remaining options become HTTP query parameters.
func (c *call) takeOption(option string) string {
	defer c.options.Del(option)
	return c.options.Get(option)
}

// number parses the last argument as an integer from lo to hi.
func (c *call) number(lo, hi int) (int, error) {
	text := c.args[len(c.args)-1]
	n, err := strconv.Atoi(strings.TrimSuffix(text, "%"))
	if err != nil || n < lo || n > hi {
		return 0, fmt.Errorf("%q is not a number from %d to %d", text, lo, hi)
	}
	return n, nil
}

// duration parses the last argument as a duration from lo to hi.
func (c *call) duration(lo, hi time.Duration) (time.Duration, error) {
	text := c.args[len(c.args)-1]
	d, err := words.ParseDuration(text)
	if err != nil || d < lo || d > hi {
		return 0, fmt.Errorf("%q is not a duration from %v to %v", text, lo, hi)
	}
	return d, nil
}

func (c *call) help(context.Context) error {
	for _, group := range commands {
		for _, cmd := range group {
			// A line without help has no tab, so that it does not widen the first column.
			c.printf("%s", strings.TrimSuffix(cmd.name+" "+cmd.args+"\t"+cmd.help, "\t"))
		}
		c.printf("\t")
	}

	c.printf(optionsHelp)
	return nil
}
