package breaker

import (
	"bufio"
	"os"
	"strings"
	"testing"
	"time"
)

// epoch is the start time of the tests.
var epoch = time.Date(2026, 11, 1, 0, 0, 0, 0, time.UTC)

var outcomes = map[string]Outcome{"ok": OK, "busy": Busy, "unreachable": Unreachable, "lost": Lost, "expired": Expired}

// talk is one conversation of testdata/breaker.txt.
type talk struct {
	peer   *Peer
	began  map[string]time.Time
	probed time.Time
}

func newTalk() *talk { return &talk{peer: New(), began: map[string]time.Time{}} }

// say runs one command and returns its output, if any.
func (k *talk) say(t *testing.T, now time.Time, words []string) string {
	t.Helper()
	has := func(word string) bool { return words[len(words)-1] == word }
	switch words[0] {
	case "begin":
		k.began[words[1]] = now
		k.peer.Begin(now, 0)
		return ""
	case "end":
		o, ok := outcomes[words[2]]
		if !ok {
			t.Fatalf("no outcome %q", words[2])
		}
		k.peer.End(now, Read, now.Sub(k.began[words[1]]), o)
	case "probed":
		k.peer.RecordProbe(now, now.Sub(k.probed), has("ok"))
	case "usable":
		return choose(k.peer.Usable(now, !has("dead")), "yes", "no")
	case "probe":
		due := k.peer.ProbeDue(now, !has("dead"))
		if due {
			k.probed = now
		}
		return choose(due, "due", "no")
	default:
		t.Fatalf("no command %q", words[0])
	}

	return k.peer.Snapshot(now).Breaker.String()
}

func choose(c bool, yes, no string) string {
	if c {
		return yes
	}
	return no
}

func TestBreakerScripts(t *testing.T) {
	f, err := os.Open("testdata/breaker.txt")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	k := newTalk()
	title := ""
	scan := bufio.NewScanner(f)
	for number := 1; scan.Scan(); number++ {
		line := strings.TrimSpace(scan.Text())
		if name, ok := strings.CutPrefix(line, "== "); ok {
			k = newTalk()
			title = name
		}
		if line == "" || line[0] == '#' || line[0] == '=' {
			continue
		}

		command, want, _ := strings.Cut(line, "->")
		words := strings.Fields(command)
		at, err := time.ParseDuration(words[0])
		if err != nil {
			t.Fatalf("line %d: %v", number, err)
		}
		if got := k.say(t, epoch.Add(at), words[1:]); got != strings.TrimSpace(want) {
			t.Errorf("line %d (%s): %s: got %q", number, title, line, got)
		}
	}

	if err := scan.Err(); err != nil || title == "" {
		t.Fatalf("read to %q, error %v", title, err)
	}
}
