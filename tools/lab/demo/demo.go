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
	"starling/tools/lab"
)

// patience bounds every command.
const patience = time.Minute

// What has been done to a node's process.
const (
	running = "running"
	paused  = "paused"
	killed  = "killed"
	gone    = "gone" // it is no member any more
)

type node struct {
	Number int    `json:"number"`
	URL    string `json:"url"`
	State  string `json:"state"`
}

// String is the node's name.
func (n node) String() string { return fmt.Sprint("n", n.Number) }

// A Demo is a running cluster that takes commands. It is safe for concurrent use.
type Demo struct {
	cluster *lab.Cluster
	http    *http.Client
	load    backgroundLoad
	// life is the context of the background load's requests. Close ends it.
	life    context.Context
	endLife context.CancelFunc

	mu       sync.Mutex
	nodes    []node                       // n1 first
	changing map[int]bool                 // nodes that the script is busy with; 0 is one that joins
	contexts map[[2]string]string         // what each person has seen of each key
	actors   map[string]map[string]string // for each key, names for the IDs in its version vector
	owned    map[string][]bool            // the partitions of each node, when the ring was last shown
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
		cluster: c, http: &http.Client{Transport: &http.Transport{}, Timeout: 15 * time.Second},
		changing: map[int]bool{}, contexts: map[[2]string]string{}, actors: map[string]map[string]string{},
	}
	d.life, d.endLife = context.WithCancel(context.Background())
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

// Endpoints are the URLs of the nodes that run.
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

// A command's args are the names of its arguments; those in brackets may be left out.
type command struct {
	name, args, help string
	run              func(*call, context.Context) error
}

// commands are in groups, as the help shows them.
var commands = [][]command{{
	{"put", "BUCKET/KEY VALUE", "write a value", (*call).put},
	{"get", "BUCKET/KEY", "read it", (*call).get},
	{"delete", "BUCKET/KEY", "delete it", (*call).delete},
	{"add", "BUCKET/KEY NUMBER", "add to a counter", (*call).add},
	{"bucket", "BUCKET MODE", "how it resolves conflicts: counter, union, lww, …", (*call).bucket},
	{"sample", "", "write some sample data", (*call).sample},
	{"fill", "BUCKET COUNT", "write the keys 1 to COUNT", (*call).fill},
	{"load", "RATE", "keep sending so many requests a second; 0 stops", (*call).setLoad},
	{"flood", "COUNT", "send so many writes at once", (*call).flood},
}, {
	{"kill", "NODE", "end its process without warning", verb(killed, "is dead. Its data is still on its disk")},
	{"start", "NODE", "start it again", (*call).start},
	{"pause", "NODE", "freeze its process", verb(paused, "is frozen. Its connections stay open")},
	{"resume", "NODE", "let it go on", verb(running, "is running")},
	{"cut", "NODE [NODE]", "cut it off from all others, or from one", (*call).cut},
	{"delay", "NODE [NODE] TIME", "delay its messages, say by 200ms", (*call).delay},
	{"lose", "NODE [NODE] PERCENT", "lose some of its packets", (*call).lose},
	{"disk", "NODE TIME|full", "slow its disk down, or fill it", (*call).disk},
	{"clock", "NODE TIME", "shift its clock, say by -1h", (*call).clock},
	{"heal", "[NODE] [NODE]", "mend links, disks and clocks: all, or those named", (*call).heal},
	{"join", "", "add a node", (*call).join},
	{"leave", "NODE", "have it hand over its data and go", verb(gone, "has left the cluster")},
	{"remove", "NODE", "give up a dead node for good", (*call).remove},
	{"repair", "", "compare all replicas now", (*call).repair},
	{"wait", "", "wait until the cluster has settled", (*call).wait},
}, {
	{"copies", "BUCKET/KEY", "what each node holds of a key", (*call).copies},
	{"leaf", "BUCKET/KEY", "its leaf in each owner's Merkle tree", (*call).leaf},
	{"ls", "BUCKET", "the keys of a bucket", (*call).list},
	{"nodes", "", "the members, as one of them sees them", (*call).showNodes},
	{"ring", "", "who owns which partition, and what has changed", (*call).ring},
	{"status", "", "what the cluster thinks is wrong", (*call).status},
	{"metrics", "TEXT [TEXT]", "a node's metrics that contain these texts", (*call).metrics},
	{"follow", "", "trace the next request that any client sends", (*call).follow},
}}

var options = []string{"via", "as", "r", "w", "sloppy", "timeout", "ttl", "id", "if"}

const optionsHelp = `Options go after the arguments:
  via=n2        ask this node, rather than the first that runs
  as=alice      remember what Alice has seen, and send it with her writes
  r=1, w=3      how many replicas must answer; sloppy=false counts only owners
  timeout=1s    how long the node may take; ttl=1m lets a value expire
  id=order-7    an idempotency key, which makes a write safe to repeat
  if=absent     write only if there is no value; needs a linearizable bucket`

// A call is one command on its way. What it prints is set in columns at its tabs.
type call struct {
	*Demo
	line, name string
	args       []string
	options    url.Values
	via        node
	out        *tabwriter.Writer
}

func (c *call) printf(format string, args ...any) { fmt.Fprintf(c.out, format+"\n", args...) }

// Run carries out one command, within a minute, and returns what it has to say. "help" lists them.
// A request that the cluster refuses is an outcome to show, not an error.
func (d *Demo) Run(ctx context.Context, line string) (string, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, patience, errors.New("gave up after a minute"))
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
	words := strings.Fields(c.line)
	if len(words) == 0 || words[0] == "help" {
		return command{run: (*call).help}, nil
	}
	if cmd, err = lookUp(words[0]); err != nil {
		return cmd, err
	}
	c.name = cmd.name
	for _, word := range words[1:] {
		switch name, value, isOption := strings.Cut(word, "="); {
		case !isOption, strings.Contains(word, `"`): // such as the label of a metric
			c.args = append(c.args, word)
		case slices.Contains(options, name):
			c.options.Set(name, value)
		default:
			return cmd, fmt.Errorf("there is no option %q: choose from %s", name, strings.Join(options, ", "))
		}
	}
	most := len(strings.Fields(cmd.args))
	if strings.HasSuffix(cmd.args, "VALUE") && len(c.args) > most { // which may have spaces
		c.args = append(c.args[:most-1], strings.Join(c.args[most-1:], " "))
	}
	if n := len(c.args); n > most || n < most-strings.Count(cmd.args, "[") {
		return cmd, fmt.Errorf("usage: %s %s", cmd.name, cmd.args)
	}
	if strings.HasPrefix(cmd.args, "BUCKET/KEY") && !strings.Contains(strings.Trim(c.args[0], "/"), "/") {
		return cmd, fmt.Errorf("%q is not a bucket and a key, such as carts/alice", c.args[0])
	}
	if c.options.Has("via") {
		c.via, err = c.member(c.take("via"))
	} else {
		c.via = append(c.nodesIn(running), c.members()...)[0]
	}
	return cmd, err
}

func lookUp(name string) (command, error) {
	var names []string
	for _, cmd := range slices.Concat(commands...) {
		if cmd.name == name {
			return cmd, nil
		}
		names = append(names, cmd.name)
	}
	if meant := words.Nearest(name, names); words.IsMisspelling(name, meant) {
		return command{}, fmt.Errorf("there is no command %q; did you mean %s?", name, meant)
	}
	return command{}, fmt.Errorf("there is no command %q: try help", name)
}

// take returns an option and removes it. Those that are left are parameters of the HTTP interface.
func (c *call) take(option string) string {
	defer c.options.Del(option)
	return c.options.Get(option)
}

// number is the last argument.
func (c *call) number(least, most int) (int, error) {
	text := c.args[len(c.args)-1]
	n, err := strconv.Atoi(strings.TrimSuffix(text, "%"))
	if err != nil || n < least || n > most {
		return 0, fmt.Errorf("%q is not a number from %d to %d", text, least, most)
	}
	return n, nil
}

// duration is the last argument.
func (c *call) duration(least, most time.Duration) (time.Duration, error) {
	text := c.args[len(c.args)-1]
	d, err := time.ParseDuration(text)
	if err != nil || d < least || d > most {
		return 0, fmt.Errorf("%q is not a time from %v to %v", text, least, most)
	}
	return d, nil
}

func (c *call) help(context.Context) error {
	for _, group := range commands {
		for _, cmd := range group {
			c.printf("%s %s\t%s", cmd.name, cmd.args, cmd.help)
		}
		c.printf("\t")
	}
	c.printf(optionsHelp)
	return nil
}
