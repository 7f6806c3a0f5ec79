package main

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"starling/client"
	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/cmd/internal/clitest"
)

func TestLinkOutput(t *testing.T) {
	f := newFakeNode(t)
	urls := []string{"https://west.example:4700"}
	links := []admin.Link{
		{ID: "1", Bucket: "carts", State: admin.LinkFollowing, PeerURLs: urls, LagSeconds: 0.25, LagKeys: 12},
		{ID: "2", Bucket: "logs", State: admin.LinkCopying, PeerURLs: urls, ComparedKeys: 250, TotalKeys: 1000},
		{
			ID:         "3",
			Bucket:     "tags",
			State:      admin.LinkDisconnected,
			PeerURLs:   urls,
			LagSeconds: 4000,
			Error:      "no response\x1b[2J",
			Inviting:   true,
		},
	}
	for i := range links {
		links[i].Site = "west"
	}

	links = append(links,
		admin.Link{ID: "3", Bucket: "tags", Site: "north", State: admin.LinkPaused, LagSeconds: 30},
		admin.Link{ID: "4", State: admin.LinkWaiting, Inviting: true})

	f.docs["/v1/links"] = admin.LinksDocument{Links: links}
	f.docs["/v1/links/carts/verify"] = func(*http.Request) any {
		if strings.Contains(string(f.body), "next") {
			return admin.LinkVerification{
				Differences: []admin.LinkDifference{{
					KeyName: client.KeyName{Key: "/w==", KeyEncoding: "base64"},
					Site:    "north",
					AtPeer:  true,
					Delayed: true,
				}},
			}
		}

		return admin.LinkVerification{
			Cursor:      "next",
			Differences: []admin.LinkDifference{{KeyName: client.KeyName{Key: "alice"}, Site: "west"}},
		}
	}

	var text strings.Builder
	for _, line := range []string{
		"link ls", "link verify carts", "link remove carts", "link remove carts --site west",
		"link add carts --invitation starling-link-x",
		"link add carts --invitation - --renew", "link add carts --wait=false",
	} {
		got := newCLI(t, f.URL).run(strings.Fields(line)...)
		fmt.Fprintf(&text, "$ %s (exit code %d)\n%s%s", line, got.code, got.out, got.err)
	}

	clitest.Golden(t, "link.txt", text.String())
}

func TestLinkResumeReportsThePauseOfTheOtherSite(t *testing.T) {
	f := newFakeNode(t)
	f.docs["/v1/links/carts/resume"] = admin.LinksDocument{
		Links: []admin.Link{{Bucket: "carts", Site: "west", State: admin.LinkPeerPaused}},
	}

	if got := newCLI(t, f.URL).run("link", "resume", "carts"); !strings.Contains(got.out, "west is still paused") {
		t.Errorf("link resume printed %q and %q", got.out, got.err)
	}
}

func TestLinkAddWaitsForTheCopy(t *testing.T) {
	f := newFakeNode(t)
	f.docs["/v1/links/carts/accept"] = admin.Link{ID: "1", State: admin.LinkCopying}
	states := []admin.Link{
		{ID: "1", State: admin.LinkDisconnected, Error: "no route"},
		{ID: "1", State: admin.LinkFollowing},
	}

	f.docs["/v1/links"] = func(*http.Request) any {
		defer func() { states = states[1:] }()
		return admin.LinksDocument{Links: states[:1]}
	}

	c := newCLI(t, f.URL)
	if got := c.run("link", "add", "carts", "--invitation", "-"); !strings.Contains(got.err, "invitation is empty") {
		t.Errorf("without an invitation, got %+v", got)
	}

	c.in = "starling-link-x"
	got := c.run("link", "add", "carts", "--invitation", "-")
	if got.code != cli.ExitDone || !strings.Contains(got.err, "Still waiting: no route") ||
		!strings.Contains(got.out, "following") {
		t.Errorf("got %+v", got)
	}
}
