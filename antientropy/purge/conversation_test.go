package purge

import (
	"bufio"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"starling/ring"
	"starling/store/object"
	"starling/store/version"
)

// talk is one conversation of testdata/rounds.txt, which lists a round's inputs and the requests
// that it makes in response.
type talk struct {
	t     *testing.T
	view  View
	owner map[uint32]ring.Placement
	round *Round
	step  Step
}

func newTalk(t *testing.T) *talk {
	k := &talk{t: t, owner: map[uint32]ring.Placement{}}
	k.view.Place = func(p uint32) (ring.Placement, bool) {
		pl, ok := k.owner[p]
		return pl, ok
	}
	return k
}

// node returns the ID of the node that a letter names.
func node(letter string) ring.NodeID { return ring.NodeID{letter[0]} }

func nodes(letters []string) (ids []ring.NodeID) {
	for _, l := range letters {
		ids = append(ids, node(l))
	}
	return ids
}

// ref parses "partition/key".
func (k *talk) ref(s string) object.Ref {
	p, key, ok := strings.Cut(s, "/")
	if !ok {
		k.t.Fatalf("no key: %q", s)
	}
	return object.Ref{Partition: uint32(k.number(p)), Bucket: "b", Key: key}
}

func (k *talk) number(s string) uint64 {
	n, err := strconv.ParseUint(s, 10, 64)
	if err != nil {
		k.t.Fatal(err)
	}
	return n
}

// candidate parses "partition/key:hash" as a key to delete. With the suffix ":prune", actors 1, 2
// and 3 are pruned instead.
func (k *talk) candidate(s string) Key {
	parts := strings.Split(s, ":")
	c := Key{Ref: k.ref(parts[0]), Hash: k.number(parts[1]), Action: Delete}
	c.Vector = version.Vector{{Actor: 1, Seq: c.Hash}}
	if len(parts) > 2 {
		c.Action = Prune
		c.Vector = version.Vector{{Actor: 1, Seq: 7}, {Actor: 2, Seq: 8}, {Actor: 3, Seq: 9}}
	}
	return c
}

// say runs one command.
func (k *talk) say(words []string) string {
	switch rest := words[1:]; words[0] {
	case "members":
		k.view.Members = nodes(rest)
	case "epoch":
		k.view.Epoch = k.number(rest[0])
	case "owners", "pending", "outgoing":
		p := uint32(k.number(rest[0]))
		pl := k.owner[p]
		switch ids := nodes(rest[1:]); words[0] {
		case "owners":
			pl.Owners = ids
		case "pending":
			pl.Pending = ids
		default:
			pl.Outgoing = ids
		}
		k.owner[p] = pl
	case "begin":
		var keys []Key
		for _, word := range rest {
			keys = append(keys, k.candidate(word))
		}
		k.round = New(k.view, keys)
		k.step = numSteps
	default:
		k.tell(words[0], rest)
	}

	return k.wants()
}

// tell passes an event to the round.
func (k *talk) tell(what string, rest []string) {
	r := k.round
	switch what {
	case "poll", "verify", "prove":
		step := Step(slices.Index(stepNames[:], what))
		r.Verified(step, node(rest[0]), k.verification(step, node(rest[0]), rest[1:]))
	case "bump":
		r.Bumped(k.view)
	case "bump-failed":
		r.BumpFailed([]Blocker{{node(rest[0]), strings.Join(rest[1:], " ")}})
	case "clear":
		r.Purged(Clearing, node(rest[0]), int(k.number(rest[1])))
	case "purge":
		r.Purged(Purging, node(rest[0]), int(k.number(rest[1])))
	case "fail":
		r.Failed(r.Step(), node(rest[0]), strings.Join(rest[1:], " "))
	default:
		k.t.Fatalf("no command %q", what)
	}
}

// verification parses a member's reply: its holdings in each partition (empty by default), a state
// for each key, and then name-value pairs for boot, writes, epoch and actors.
func (k *talk) verification(s Step, from ring.NodeID, words []string) Verification {
	v := Verification{Epoch: k.view.Epoch, Boot: 1}
	holdings := map[string]Presence{"unknown": Unknown, "something": HasData, "nothing": NoData}
	states := map[string]State{
		"refused": Rejected,
		"differs": Differs,
		"hinted":  Hinted,
		"early":   TooRecent,
		"agreed":  Agreed,
	}

	writes := uint64(0)
	for i := 0; i < len(words); i++ {
		if h, ok := holdings[words[i]]; ok {
			v.Presence = append(v.Presence, h)
			continue
		}
		if s, ok := states[words[i]]; ok {
			v.States = append(v.States, s)
			continue
		}

		i++
		switch words[i-1] {
		case "boot":
			v.Boot = k.number(words[i])
		case "writes":
			writes = k.number(words[i])
		case "epoch":
			v.Epoch = k.number(words[i])
		case "actors":
			for _, a := range strings.Split(words[i], ",") {
				v.Actors = append(v.Actors, version.Actor(k.number(a)))
			}
		default:
			k.t.Fatalf("no answer %q", words[i-1])
		}
	}

	for _, a := range k.round.Calls() {
		for a.Step == s && a.To == from && len(v.Presence) < len(a.Partitions) {
			v.Presence = append(v.Presence, NoData)
		}
	}

	for range v.Presence {
		v.HintWrites = append(v.HintWrites, writes)
	}

	return v
}

// stepNames holds the names that conversations use for the steps.
var stepNames = [numSteps]string{"poll", "verify", "bump", "prove", "clear", "purge", "done"}

const numSteps = Done + 1

// wants returns the round's requests, if they have changed.
func (k *talk) wants() string {
	if k.round == nil || k.round.Step() == k.step {
		return ""
	}

	k.step = k.round.Step()
	if k.step == Done {
		return "done" + describe(k.round.Result())
	}

	var out []string
	for _, a := range k.round.Calls() {
		out = append(out, k.describeAsk(a))
	}
	return stepNames[k.step] + strings.Join(out, ";")
}

func (k *talk) describeAsk(a Call) string {
	if a.Step == Bumping {
		return fmt.Sprintf(" above %d", a.Epoch)
	}

	s := " " + string(a.To[0])
	if a.Step == Polling || a.Step == Proving {
		for _, p := range a.Partitions {
			s += fmt.Sprintf(" %d", p.Number)
		}
	}

	for _, key := range a.Keys {
		s += fmt.Sprintf(" %d/%s", key.Ref.Partition, key.Ref.Key)
		if k.step >= Clearing && key.Action == Prune {
			s += fmt.Sprintf("%v", actorsOf(key.Vector))
		}
	}

	return s
}

func actorsOf(v version.Vector) (actors []int) {
	for _, d := range v {
		actors = append(actors, int(d.Actor))
	}
	return actors
}

func describe(r Result) string {
	s := fmt.Sprintf(" %d purged %d pruned", r.Purged, r.Pruned)
	for _, b := range r.Blockers {
		s += fmt.Sprintf("; %c %s", b.Node[0], b.Reason)
	}
	return s
}

func TestEntriesOfBackupsAreNotPruned(t *testing.T) {
	retired := version.Dot{Actor: 1, Seq: 8}
	backup := version.Dot{Actor: 2, Seq: version.MinBackupSeq + 8}
	if dead := (actorSet{}).deadEntries(version.Vector{retired, backup}); !dead.Equal(version.Vector{retired}) {
		t.Errorf("got %v, want only %v", dead, retired)
	}
}

func TestRoundScripts(t *testing.T) {
	f, err := os.Open("testdata/rounds.txt")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	k := newTalk(t)
	title := ""
	scan := bufio.NewScanner(f)
	for number := 1; scan.Scan(); number++ {
		line := strings.TrimSpace(scan.Text())
		if name, ok := strings.CutPrefix(line, "== "); ok {
			k = newTalk(t)
			title = name
		}
		if line == "" || line[0] == '#' || line[0] == '=' {
			continue
		}

		command, want, _ := strings.Cut(line, "->")
		if got := k.say(strings.Fields(command)); got != strings.TrimSpace(want) {
			t.Errorf("line %d (%s): %s: got %q", number, title, line, got)
		}
	}

	if err := scan.Err(); err != nil || title == "" {
		t.Fatalf("read to %q, error %v", title, err)
	}
}
