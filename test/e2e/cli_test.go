package e2e

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"starling/internal/waittest"
)

// starling runs a CLI command against a node and checks its exit code.
func (c *cluster) starling(code, node int, args ...string) string {
	c.t.Helper()
	cmd := exec.Command(filepath.Join(root, "bin", "starling"), append(args, "--endpoint", c.url(node, ""))...)
	var out, problems bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &problems
	err := cmd.Run()

	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		c.t.Fatal(err)
	}

	if got := cmd.ProcessState.ExitCode(); got != code {
		c.t.Fatalf("starling %s: exit code %d, want %d\n%s%s",
			strings.Join(args, " "), got, code, out.Bytes(), problems.Bytes())
	}
	return out.String()
}

// explanation holds the fields of GET /v1/explain that the tests check.
type explanation struct {
	Agree    bool
	Replicas []struct {
		Node, Role, Hash, Error string
		Hints                   int
		Siblings                []struct{ Dot string }
	}
}

func (c *cluster) runExplain(code, node int, key string) (e explanation) {
	c.t.Helper()
	out := c.starling(code, node, "explain", "b", key, "-o", "json")
	if err := json.Unmarshal([]byte(out), &e); err != nil {
		c.t.Fatalf("explain: %v in %s", err, out)
	}
	return e
}

// The CLI reports that a key's owner is down, the hints held for that owner, and its return.
func TestExplainHintsAndStatusOnTheCommandLine(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 5, handoffOnly...)
	const key = "told"
	owners := c.owners(1, "b", key)
	down := owners[0]
	live := c.others(owners[:1])
	name := fmt.Sprint("n", down)
	c.doKey(204, "PUT", live[0], key, "?consistency=all", "before")
	if e := c.runExplain(0, live[0], key); !e.Agree || len(e.Replicas) != c.n {
		t.Errorf("with all nodes up: %+v", e)
	}

	c.run("kill", fmt.Sprint(down))
	seen := c.doKey(200, "GET", live[0], key, "", "")
	c.doKey(204, "PUT", live[0], key, "", "hinted", "X-Starling-Context", seen.context())

	var e explanation
	holder := 0
	waittest.Eventually(c.t, "explain shows who holds the hint", func() bool {
		e = c.runExplain(0, live[0], key)
		for _, r := range e.Replicas {
			if r.Hints > 0 {
				_, err := fmt.Sscanf(r.Node, "n%d", &holder)
				return err == nil
			}
		}
		return false
	}, waittest.Reason(func() string { return fmt.Sprintf("%+v", e) }))

	hashes := map[string]bool{}
	for _, r := range e.Replicas {
		switch {
		case r.Node == name:
			if r.Role != "owner" || r.Error == "" {
				t.Errorf("the node that is down: %+v", r)
			}
		case r.Role == "owner":
			hashes[r.Hash] = true
			if len(r.Siblings) != 1 || r.Error != "" {
				t.Errorf("an owner: %+v", r)
			}
		}
	}

	if e.Agree || len(hashes) != 1 || slices.Contains(owners, holder) {
		t.Errorf("n%d holds the hint; %+v", holder, e)
	}

	table := c.starling(0, live[0], "explain", "b", key)
	if !strings.Contains(table, name) || !strings.Contains(table, fmt.Sprint("n", holder)) {
		t.Errorf("explain leaves a node out:\n%s", table)
	}

	waittest.Eventually(c.t, "status says that the node is down, and who holds hints", func() bool {
		out := c.statusMembers(holder)
		return !out[name].Alive && out[fmt.Sprint("n", holder)].Hints > 0
	}, waittest.Reason(func() string { return c.starling(4, holder, "status") }))

	if ls := c.starling(0, holder, "hints", "ls"); !strings.Contains(ls, name) {
		t.Errorf("hints ls at n%d does not name %s:\n%s", holder, name, ls)
	}

	c.starling(0, holder, "hints", "replay")
	if h := c.hintsAt(holder); h.Hints == 0 {
		t.Error("a replay to a node that is down has dropped its hints")
	}

	c.run("start", fmt.Sprint(down))
	c.starling(0, holder, "hints", "replay", "--target", name)
	c.wantAtOwners(key, "hinted", owners...)

	c.awaitNoHints()
	if e := c.runExplain(0, live[0], key); !e.Agree {
		t.Errorf("after the recovery: %+v", e)
	}

	waittest.Eventually(c.t, "status to report a healthy cluster", func() bool {
		for _, m := range c.statusMembers(live[0]) {
			if !m.Alive || m.Hints > 0 {
				return false
			}
		}
		return true
	}, waittest.Reason(func() string { return c.starling(0, live[0], "status") }))
}

type statusMember struct {
	Name  string
	Alive bool
	Hints int64
}

// statusMembers returns the members that the status command lists, by name. The command's exit code
// depends on their state.
func (c *cluster) statusMembers(node int) map[string]statusMember {
	c.t.Helper()
	out, err := exec.Command(
		filepath.Join(root, "bin", "starling"), "status", "-o", "json", "--endpoint", c.url(node, ""),
	).Output()

	var doc struct{ Members []statusMember }
	if jerr := json.Unmarshal(out, &doc); jerr != nil {
		c.t.Fatalf("status: %v, %v in %s", err, jerr, out)
	}

	members := make(map[string]statusMember)
	for _, m := range doc.Members {
		members[m.Name] = m
	}
	return members
}
