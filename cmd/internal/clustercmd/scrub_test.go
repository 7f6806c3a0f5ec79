package clustercmd

import (
	"strings"
	"testing"

	"starling/client"
	"starling/cmd/internal/clitest"
)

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
		w := watchScrub(clitest.MemberScrubDoc(client.MemberScrub{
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
			w.update(clitest.MemberScrubDoc(c.state))
			_, isDone = w.progress()
		}

		err := w.result()
		if polls != c.polls || (err == nil) != (c.failure == "") ||
			err != nil && !strings.Contains(err.Error(), c.failure) {
			t.Errorf("%s: %v after %d polls, want %q after %d", name, err, polls, c.failure, c.polls)
		}
	}
}
