package main

import (
	"net/http"
	"strings"
	"testing"

	"starling/client"
)

func memberScrubDoc(members ...client.MemberScrub) *client.ScrubStatus {
	return &client.ScrubStatus{Node: "n1", Members: members, Unreachable: []string{}}
}

func TestScrubCommand(t *testing.T) {
	f := newFakeNode(t)
	c := newCLI(t, f.URL)
	doc := memberScrubDoc(
		client.MemberScrub{Node: "n1", Pass: 2, BytesDone: 1 << 30, BytesTotal: 1 << 30, VerifiedSecondsAgo: new(17.0)},
		client.MemberScrub{
			Node:               "n2",
			Pass:               1,
			BytesDone:          1 << 30,
			BytesTotal:         1 << 30,
			DamagedFiles:       1,
			VerifiedSecondsAgo: new(18.0),
		},
	)

	f.docs["/v1/scrub"] = doc
	if got := c.run("scrub", "--wait"); got.code != exitDone || f.last.Method != http.MethodPost {
		t.Errorf("%s: %+v", f.last.Method, got)
	}

	doc.Members = append(doc.Members, client.MemberScrub{
		Node:       "n3",
		Pass:       1,
		Running:    true,
		BytesDone:  1 << 28,
		BytesTotal: 1 << 30,
	})

	doc.Unreachable = []string{"n4"}
	if got := c.run("scrub"); got.code != exitFailed || !strings.Contains(got.err, "n4 did not respond") {
		t.Errorf("with a member that is down: %+v", got)
	}
	if got := c.run("scrub", "--wait", "--timeout", "700ms"); got.code != exitFailed ||
		!strings.Contains(got.err, "the scrub continues") {
		t.Errorf("after the timeout: %+v", got)
	}

	got := c.run("scrub", "status")
	golden(t, "scrub.txt", got.out)
	if got.code != exitDone || f.last.Method != http.MethodGet {
		t.Errorf("%s: %+v", f.last.Method, got)
	}
}

func TestScrubWatch(t *testing.T) {
	for name, c := range map[string]struct {
		// state is the result of every poll. A member without a name does not respond.
		state   client.MemberScrub
		polls   int
		failure string
	}{
		"done":          {client.MemberScrub{Node: "n1", Pass: 2}, 1, ""},
		"later pass":    {client.MemberScrub{Node: "n1", Pass: 3}, 1, ""},
		"repaired":      {client.MemberScrub{Node: "n1", Pass: 2, DamagedFiles: 1}, 1, ""},
		"forgotten":     {client.MemberScrub{Node: "n1", Pass: 1}, 1, "n1 restarted"},
		"error":         {client.MemberScrub{Node: "n1", Pass: 2, Error: "permission denied"}, 1, "permission denied"},
		"lost keys":     {client.MemberScrub{Node: "n1", Pass: 2, KeysLost: true}, 1, "no replica could restore"},
		"repair stalls": {client.MemberScrub{Node: "n1", Pass: 2, Repairing: true}, maxRepairPolls, "has not repaired"},
		"silent":        {client.MemberScrub{}, maxFailedPolls, "n1 stopped responding"},
	} {
		w := watchScrub(memberScrubDoc(client.MemberScrub{
			Node:       "n1",
			Pass:       2,
			Running:    true,
			BytesDone:  1 << 20,
			BytesTotal: 4 << 20,
		}))

		if line, _ := w.progress(); !strings.Contains(line, " 25% scrubbing") {
			t.Fatalf("the progress bar is %q", line)
		}

		polls := 0
		for isDone := false; !isDone && polls <= maxRepairPolls; polls++ {
			w.update(memberScrubDoc(c.state))
			_, isDone = w.progress()
		}

		err := w.result()
		if polls != c.polls || (err == nil) != (c.failure == "") ||
			err != nil && !strings.Contains(err.Error(), c.failure) {
			t.Errorf("%s: %v after %d polls, want %q after %d", name, err, polls, c.failure, c.polls)
		}
	}
}
