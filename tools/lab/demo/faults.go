package demo

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"starling/client"
	"starling/internal/words"
	"starling/tools/fault"
	"starling/tools/lab"
	"starling/tools/lab/rig"
)

// verb is a command that the script has under the same name, and that leaves its node in a state.
func verb(state, result string) func(*call, context.Context) error {
	return func(c *call, ctx context.Context) error {
		n, release, err := c.claimMember()
		if err != nil {
			return err
		}
		defer release()
		if n.State == killed && state != killed {
			return fmt.Errorf("%v is dead: use start %[1]v", n)
		}
		if err := c.cluster.Node(ctx, c.name, n.Number); err != nil {
			return err
		}
		c.setState(n, state)
		c.printf("%v %s.", n, result)
		return nil
	}
}

// claim keeps the prompt and the buttons from running the script on one node at once.
func (d *Demo) claim(number int) (release func(), err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.changing[number] {
		return nil, errors.New("an earlier command for that node is still running")
	}
	d.changing[number] = true
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.changing, number)
	}, nil
}

// claimMember claims the node that is the command's argument.
func (c *call) claimMember() (n node, release func(), err error) {
	if n, err = c.member(c.args[0]); err == nil {
		release, err = c.claim(n.Number)
	}
	return n, release, err
}

func (d *Demo) setState(n node, state string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.nodes[n.Number-1].State = state
}

// start waits only briefly for a node: the faults in force may keep it from getting ready.
func (c *call) start(ctx context.Context) error {
	n, release, err := c.claimMember()
	if err != nil {
		return err
	}
	defer release()
	briefly, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	if err := c.cluster.Node(briefly, "start", n.Number); err == nil {
		c.printf("%v is running.", n)
	} else if _, silent := lab.Do(ctx, http.MethodGet, n.URL+"/healthz", ""); silent == nil {
		c.printf("%v is running, but is not ready yet.", n)
	} else {
		return err
	}
	c.setState(n, running)
	return nil
}

func (c *call) join(ctx context.Context) error {
	if err := c.needWhole(); err != nil {
		return err
	}
	release, err := c.claim(0)
	if err != nil {
		return err
	}
	defer release()
	// A node that does not get ready in time is there all the same, so ask the script what it has.
	before, err := c.cluster.Call(ctx, nil, "endpoints")
	if err != nil {
		return err
	}
	_, late := c.cluster.Call(ctx, nil, "add")
	after, err := c.cluster.Call(context.WithoutCancel(ctx), nil, "endpoints")
	endpoint := strings.TrimSpace(strings.TrimPrefix(after, before))
	if endpoint == "" {
		return errors.Join(late, err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.IndexFunc(c.nodes, func(n node) bool { return n.URL == endpoint }) // one that has left
	if i < 0 {
		i, c.nodes = len(c.nodes), append(c.nodes, node{})
	}
	c.nodes[i] = node{i + 1, endpoint, running}
	if late != nil {
		return fmt.Errorf("%v was started, but is not ready: %w", c.nodes[i], late)
	}
	c.printf("%v has joined, and holds its share of the data.", c.nodes[i])
	return nil
}

func (c *call) remove(ctx context.Context) error {
	n, err := c.member(c.args[0])
	if err != nil {
		return err
	}
	if n.State != killed {
		return fmt.Errorf("%v is not dead: kill it first, or have it leave", n)
	}
	if _, err := lab.Do(ctx, http.MethodPost, c.via.URL+"/v1/cluster/remove", fmt.Sprintf(`{"node":"%v"}`, n)); err != nil {
		return err
	}
	c.setState(n, gone)
	c.printf("%v is no longer a member.", n)
	return nil
}

func (c *call) numbers(names []string) (numbers []int, err error) {
	for _, name := range names {
		n, err := c.member(name)
		if err != nil {
			return nil, err
		}
		if slices.Contains(numbers, n.Number) {
			return nil, errors.New("name two different nodes")
		}
		numbers = append(numbers, n.Number)
	}
	return numbers, nil
}

// inject puts faults in the place of those of their kind, so that a command may be repeated.
func (c *call) inject(faults ...rig.Fault) error {
	return c.cluster.ChangeFaults(func(all []rig.Fault) []rig.Fault {
		for _, f := range faults {
			all = append(slices.DeleteFunc(all, func(old rig.Fault) bool { return old.Kind == f.Kind && old.Node == f.Node && old.Peer == f.Peer }), f)
		}
		return all
	})
}

// onLinks makes a fault between two nodes, or between one and all others.
func (c *call) onLinks(names []string, f rig.Fault, result string) error {
	ends, err := c.numbers(names)
	if err != nil {
		return err
	}
	others := fmt.Sprint("n", ends[len(ends)-1])
	if len(ends) == 1 {
		others = "the other nodes"
		for _, n := range c.members() {
			ends = append(ends, n.Number)
		}
	}
	c.printf("Between n%d and %s, %s.", ends[0], others, result)
	return c.inject(f.Between(ends[0], ends[1:]...)...)
}

func (c *call) onNode(f rig.Fault, result string) error {
	n, err := c.member(c.args[0])
	if err != nil {
		return err
	}
	f.Node = n.Number
	c.printf("%v's %s.", n, result)
	return c.inject(f)
}

func (c *call) cut(context.Context) error {
	return c.onLinks(c.args, rig.Fault{Kind: fault.Cut}, "nothing gets through")
}

func (c *call) delay(context.Context) error {
	by, err := c.duration(time.Millisecond, 5*time.Second)
	if err != nil {
		return err
	}
	return c.onLinks(c.args[:len(c.args)-1], rig.Fault{Kind: fault.Slow, By: by}, fmt.Sprintf("every message takes %v", by))
}

func (c *call) lose(context.Context) error {
	percent, err := c.number(1, 100)
	if err != nil {
		return err
	}
	return c.onLinks(c.args[:len(c.args)-1], rig.Fault{Kind: fault.Lossy, Percent: percent}, fmt.Sprintf("%d%% of the packets are lost", percent))
}

func (c *call) disk(context.Context) error {
	if c.args[1] == "full" {
		return c.onNode(rig.Fault{Kind: fault.Full}, "disk is full")
	}
	by, err := c.duration(time.Millisecond, 10*time.Second)
	if err != nil {
		return err
	}
	return c.onNode(rig.Fault{Kind: fault.SlowDisk, By: by}, fmt.Sprintf("disk takes %v for each write", by))
}

func (c *call) clock(context.Context) error {
	by, err := c.duration(-24*time.Hour, 24*time.Hour)
	if err != nil {
		return err
	}
	return c.onNode(rig.Fault{Kind: fault.Ahead, By: by}, "clock is off by "+c.args[1])
}

func (c *call) heal(context.Context) error {
	named, err := c.numbers(c.args)
	if err != nil {
		return err
	}
	c.printf("Healed.")
	if down := c.nodesIn(killed, paused); len(down) > 0 {
		c.printf("%s will stay down until you use start or resume.", words.List(down))
	}
	return c.cluster.ChangeFaults(func(all []rig.Fault) []rig.Fault {
		return slices.DeleteFunc(all, func(f rig.Fault) bool {
			return !slices.ContainsFunc(named, func(n int) bool { return n != f.Node && n != f.Peer })
		})
	})
}

// poll is how often a command looks at what it waits for.
const poll = 200 * time.Millisecond

// needWhole refuses what cannot end while some node is out of reach.
func (c *call) needWhole() error {
	if len(c.nodesIn(killed, paused)) > 0 {
		return fmt.Errorf("%s needs all nodes: use start or resume first", c.name)
	}
	faults, err := c.cluster.Injected()
	if slices.ContainsFunc(faults, func(f rig.Fault) bool { return f.Kind == fault.Cut }) {
		return fmt.Errorf("%s needs all links: use heal first", c.name)
	}
	return err
}

func (c *call) wait(ctx context.Context) error {
	if err := c.needWhole(); err != nil {
		return err
	}
	if err := lab.Until(ctx, poll, func(ctx context.Context) error { return lab.Healthy(ctx, c.Endpoints()) }); err != nil {
		return err
	}
	c.printf("All nodes are in touch, and nothing is waiting to be delivered.")
	return nil
}

func (c *call) repair(ctx context.Context) error {
	if _, err := lab.Do(ctx, http.MethodPost, c.via.URL+"/v1/repair", ""); err != nil {
		return err
	}
	return lab.Until(ctx, poll, func(ctx context.Context) error {
		var doc client.RepairStatus
		if err := c.ask(ctx, "/v1/repair", &doc); err != nil {
			return err
		}
		if doc.Running {
			return errors.New("the repair is still running")
		}
		c.printf("Compared %d of %d pairs of replicas, and sent %s (%s).", doc.PairsDone, doc.PairsTotal, words.Count(doc.KeysShipped, "key"), words.Bytes(int64(doc.BytesShipped)))
		return nil
	})
}
