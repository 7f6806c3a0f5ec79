package main

import (
	"net/http"
	"strings"
	"testing"

	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/cmd/internal/clitest"
)

func TestScrubCommand(t *testing.T) {
	f := newFakeNode(t)
	c := newCLI(t, f.URL)
	doc := clitest.MemberScrubDoc(
		admin.MemberScrub{Node: "n1", Pass: 2, BytesDone: 1 << 30, BytesTotal: 1 << 30, VerifiedSecondsAgo: new(17.0)},
		admin.MemberScrub{
			Node:               "n2",
			Pass:               1,
			BytesDone:          1 << 30,
			BytesTotal:         1 << 30,
			DamagedFiles:       1,
			VerifiedSecondsAgo: new(18.0),
		},
	)

	f.docs["/v1/scrub"] = doc
	if got := c.run("scrub", "--wait"); got.code != cli.ExitDone || f.last.Method != http.MethodPost {
		t.Errorf("scrub --wait sent a %s and returned %+v, want a POST and success", f.last.Method, got)
	}

	doc.Members = append(doc.Members, admin.MemberScrub{
		Node:       "n3",
		Pass:       1,
		Running:    true,
		BytesDone:  1 << 28,
		BytesTotal: 1 << 30,
	})

	doc.Unreachable = []string{"n4"}
	if got := c.run("scrub"); got.code != cli.ExitFailed || !strings.Contains(got.err, "n4 did not respond") {
		t.Errorf("with a member that is down: %+v", got)
	}
	if got := c.run("scrub", "--wait", "--timeout", "700ms"); got.code != cli.ExitFailed ||
		!strings.Contains(got.err, "the scrub continues") {
		t.Errorf("after the timeout: %+v", got)
	}

	got := c.run("scrub", "status")
	clitest.Golden(t, "scrub.txt", got.out)
	if got.code != cli.ExitDone || f.last.Method != http.MethodGet {
		t.Errorf("scrub status sent a %s and returned %+v, want a GET and success", f.last.Method, got)
	}
}
