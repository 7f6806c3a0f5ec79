package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"starling/client/admin"
	"starling/internal/waittest"
)

// Every cluster.sh subcommand can be repeated, and none hangs on a paused node.
func TestClusterScriptIsIdempotentAndHandlesPausedNodes(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	ready := func(nodes ...int) {
		t.Helper()
		for _, i := range nodes {
			c.do(200, "GET", i, "/readyz", "")
		}
	}

	for _, line := range []string{
		"pause 2", "pause 2", "stop 2", "stop 2", "start 2", "start 2",
		"pause 1", "start 1", "pause 1", "resume 1", "resume 1",
		"pause 3", "kill 3", "kill 3", "start 3",
	} {
		c.run(strings.Fields(line)...)
	}

	ready(1, 2, 3)
	// Peers discover a node shortly after it becomes ready.
	var out string
	var err error
	waittest.Eventually(c.t, "status to report a healthy cluster", func() bool {
		out, err = c.script(nil, "status")
		return err == nil
	}, waittest.Reason(func() string { return fmt.Sprintf("%v\n%s", err, out) }))

	for i := 1; i <= 3; i++ {
		c.run("pause", fmt.Sprint(i))
	}

	c.run("up", "3")
	ready(1, 2, 3)
	c.run("pause", "1")
	c.run("pause", "2")
	c.run("down")
	c.run("down")

	for i := 1; i <= 3; i++ {
		if a, err := c.try("GET", i, "/healthz", ""); err == nil {
			t.Errorf("n%d still responds after down: %s", i, a.text())
		}
		if n := strings.Count(c.logOf(i), "msg=stopped"); n == 0 {
			t.Errorf("n%d did not stop cleanly", i)
		}
	}

	c.run("up", "3")
	ready(1, 2, 3)
	c.run("wipe")
	c.run("wipe")
}

// member is an entry in the response of /v1/cluster.
type member struct {
	Name, State string
	Alive       bool
	Usable      bool // Whether the queried node sends requests to this member; false for itself.
	Pending     int
}

// membersAt returns the members that node i knows, by name. A current member takes precedence over
// a removed member with the same name.
func (c *cluster) membersAt(i int) map[string]member {
	c.t.Helper()
	var doc struct{ Members []member }
	if err := json.Unmarshal(c.do(200, "GET", i, "/v1/cluster", "").body, &doc); err != nil {
		c.t.Fatal(err)
	}

	members := make(map[string]member)
	for _, m := range doc.Members {
		if m.State != "removed" || members[m.Name].Name == "" {
			members[m.Name] = m
		}
	}
	return members
}

// wantCommandRejected checks that a cluster command fails with the given reason.
func (c *cluster) wantCommandRejected(reason string, args ...string) {
	c.t.Helper()
	if out, err := c.script(nil, args...); err == nil || !strings.Contains(out, reason) {
		c.t.Errorf("cluster.sh %s: %v, %q, want a refusal with %q", strings.Join(args, " "), err, out, reason)
	}
}

// awaitInSync waits until node i sees all members as active and in sync, except those that are
// down. With some IDs, a join assigns a partition to an old member, which cannot receive it while
// it is down.
func (c *cluster) awaitInSync(i int, down ...string) {
	c.t.Helper()
	var members map[string]member
	waittest.Eventually(c.t, "the members to be in sync", func() bool {
		members = c.membersAt(i)
		for _, m := range members {
			up := !slices.Contains(down, m.Name)
			if m.State != "removed" && (m.State != "active" || m.Alive != up || up && m.Pending > 0) {
				return false
			}
		}
		return true
	}, waittest.Reason(func() string { return fmt.Sprintf("%+v", members) }))
}

// partitionsOf returns the partitions that a member owns and those that it has yet to receive, as
// seen by node i.
func (c *cluster) partitionsOf(i int, name string) (owned, pending []int) {
	c.t.Helper()
	var r admin.Ring
	if err := json.Unmarshal(c.do(200, "GET", i, "/v1/ring", "").body, &r); err != nil {
		c.t.Fatal(err)
	}

	named := func(m uint16) bool { return r.Members[m].Name == name }
	for p := range r.Partitions {
		if slices.ContainsFunc(r.Owners[p], named) {
			owned = append(owned, p)
		}
		if slices.ContainsFunc(r.Pending[p], named) {
			pending = append(pending, p)
		}
	}

	return owned, pending
}

// The seed node loses its disk. It rejoins through the other nodes as a new member, and replaces
// its former identity.
func TestFirstNodeRejoinsAfterDiskLoss(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 4)
	c.do(204, "PUT", 2, keys+"kept?consistency=all", "value")
	c.awaitInSync(2)
	owned, _ := c.partitionsOf(2, "n1")
	c.run("kill", "1")
	if err := os.RemoveAll(filepath.Join(c.home, "n1", "data")); err != nil {
		t.Fatal(err)
	}

	c.run("start", "1")
	c.run("start", "1")

	// The partitions that the new member takes from its former identity stay pending.
	waittest.Eventually(t, "the new member to be active, and its former identity to be down", func() bool {
		m := c.membersAt(2)
		return m["n1-2"].State == "active" && m["n1-2"].Alive && !m["n1"].Alive
	})

	_, pending := c.partitionsOf(2, "n1")
	if len(owned) == 0 || slices.ContainsFunc(pending, func(p int) bool { return slices.Contains(owned, p) }) {
		t.Errorf("n1 owned %v and has %v pending; want only the partitions from the join to be pending", owned, pending)
	}

	if m := c.membersAt(2); m["n1"].Alive || !m["n1-2"].Alive || len(m) != 5 {
		t.Errorf("members: %+v", m)
	}
	if n := strings.Count(c.logOf(1), "joins as a new member n1-2"); n != 1 {
		t.Errorf("the log says %d times that the store is lost", n)
	}

	c.starling(5, 2, "cluster", "replace", "n1-2", "--by", "n2", "--yes") // The member is alive.
	c.starling(0, 2, "cluster", "replace", "n1", "--by", "n1-2", "--yes")
	c.run("stop", "1")
	c.run("start", "1")
	c.awaitInSync(1)
	if m := c.membersAt(1); m["n1"].State != "active" || m["n1-2"].Name != "" {
		t.Errorf("after the replacement: %+v", m)
	}

	// A restarted node can be ready before the other nodes have redialled it.
	for i := 2; i <= 4; i++ {
		waittest.Eventually(t, fmt.Sprintf("n%d to reach n1", i), func() bool { return c.membersAt(i)["n1"].Usable })
	}

	for i := 1; i <= 4; i++ {
		if a := c.do(200, "GET", i, keys+"kept?consistency=all", ""); string(a.body) != "value" {
			t.Errorf("at n%d: %s", i, a.text())
		}
	}
}

// The subcommands of cluster.sh make nodes leave, rejoin empty and replace other nodes.
func TestLeaveWipeAndReplace(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 4)
	c.do(204, "PUT", 1, keys+"kept?consistency=all", "value")
	c.wantCommandRejected("n2 is running", "wipe", "2")
	c.wantCommandRejected("must be 1 to 9", "wipe", "")
	c.wantCommandRejected("takes no nodes", "down", "2")
	c.wantCommandRejected("takes one node", "stop", "2", "3")
	c.wantCommandRejected("n2 is running", "replace", "2")

	c.run("pause", "4")
	c.run("leave", "4")
	c.run("leave", "4")
	c.awaitInSync(1)
	if m := c.membersAt(1); m["n4"].State != "removed" || !strings.Contains(c.logOf(4), "left the cluster") {
		t.Errorf("after a leave: %+v\n%s", m, c.logOf(4))
	}

	c.run("start", "4")
	c.awaitInSync(1)
	if m := c.membersAt(1); m["n4"].State != "active" {
		t.Errorf("after a new start: %+v", m)
	}

	// The leave is requested through another node, so the script finds that the node has already
	// left.
	c.starling(0, 1, "cluster", "throttle", "hold")
	c.starling(0, 1, "cluster", "leave", "n4", "--yes")

	waittest.Eventually(
		c.t,
		"n4 waits, and says why",
		func() bool { return strings.Contains(c.logOf(4), "while transfers are paused") },
		waittest.Reason(func() string { return c.logOf(4) }),
	)

	c.starling(0, 1, "cluster", "throttle", "default")
	c.starling(0, 1, "cluster", "leave", "n4", "--yes", "--wait")
	c.run("leave", "4")
	c.run("start", "4")
	c.awaitInSync(1)

	c.run("kill", "2")
	c.wantCommandRejected("n2 has data", "replace", "2")
	old := filepath.Join(c.home, "n2", "old")
	if err := os.Rename(filepath.Join(c.home, "n2", "data"), old); err != nil {
		t.Fatal(err)
	}
	waittest.Eventually(c.t, "n2 is seen down", func() bool { return !c.membersAt(1)["n2"].Alive })

	c.run("replace", "2")
	c.awaitInSync(1)
	if m := c.membersAt(1); len(m) != 4 || m["n2"].State != "active" {
		t.Errorf("after a replacement: %+v", m)
	}
	if a := c.do(200, "GET", 2, keys+"kept?consistency=all", ""); string(a.body) != "value" {
		t.Errorf("at n2: %s", a.text())
	}

	// Restart the node on the replaced member's disk.
	c.run("stop", "2")
	c.run("wipe", "2")
	c.run("wipe", "2")
	if err := os.Rename(old, filepath.Join(c.home, "n2", "data")); err != nil {
		t.Fatal(err)
	}
	c.wantCommandRejected("cannot rejoin", "start", "2")
}
