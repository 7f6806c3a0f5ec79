package clustercmd

import (
	"strings"
	"testing"

	"starling/client/admin"
	"starling/cmd/internal/clitest"
)

func TestScrubWatch(t *testing.T) {
	for name, c := range map[string]struct {
		// state is the result of every poll. A member without a name does not respond.
		state   admin.MemberScrub
		polls   int
		failure string
	}{
		"done":          {admin.MemberScrub{Node: "n1", Pass: 2}, 1, ""},
		"later pass":    {admin.MemberScrub{Node: "n1", Pass: 3}, 1, ""},
		"repaired":      {admin.MemberScrub{Node: "n1", Pass: 2, DamagedFiles: 1}, 1, ""},
		"forgotten":     {admin.MemberScrub{Node: "n1", Pass: 1}, 1, "n1 restarted"},
		"error":         {admin.MemberScrub{Node: "n1", Pass: 2, Error: "permission denied"}, 1, "permission denied"},
		"lost keys":     {admin.MemberScrub{Node: "n1", Pass: 2, KeysLost: true}, 1, "no replica could restore"},
		"repair stalls": {admin.MemberScrub{Node: "n1", Pass: 2, Repairing: true}, maxRepairPolls, "has not repaired"},
		"silent":        {admin.MemberScrub{}, maxFailedPolls, "n1 stopped responding"},
	} {
		w := watchScrub(clitest.MemberScrubDoc(admin.MemberScrub{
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
