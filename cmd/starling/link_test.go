package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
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
		admin.Link{ID: "4", State: admin.LinkWaiting, Inviting: true},
		admin.Link{ID: "5", Bucket: "users", State: admin.LinkAlone})
	for i := range links {
		links[i].OwnSite = "east"
	}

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

func TestLinkAddReportsAnUndeclaredBucket(t *testing.T) {
	f := newFakeNode(t)
	for name, isDeclared := range map[string]bool{"carts": true, "crats": false} {
		f.docs["/v1/buckets/"+name] = client.Bucket{Name: name, Declared: isDeclared}
		f.docs["/v1/links/"+name+"/invite"] = admin.InvitationDocument{Invitation: "starling-link-x"}

		got := newCLI(t, f.URL).run("link", "add", name)
		if got.out != "starling-link-x\n" || strings.Contains(got.err, "not been declared") == isDeclared {
			t.Errorf("link add %s: got %+v", name, got)
		}
	}
}

func TestLinkVerifyNamesTheDisconnectedSite(t *testing.T) {
	f := newFakeNode(t)

	// The step fails once the command has requested the links twice, and so has handled a response.
	polls := make(chan struct{}, 100)
	f.docs["/v1/links"] = func(*http.Request) any {
		polls <- struct{}{}
		return admin.LinksDocument{Links: []admin.Link{
			{Bucket: "carts", Site: "north", SiteID: "1", State: admin.LinkDisconnected},
			{Bucket: "carts", Site: "west", SiteID: "2", State: admin.LinkFollowing},
			{Bucket: "logs", Site: "south", SiteID: "3", State: admin.LinkDisconnected},
		}}
	}

	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v1/links/carts/verify" {
			f.ServeHTTP(w, r)
			return
		}

		<-polls
		<-polls
		clitest.WriteProblem(w, http.StatusConflict, "link-paused", "")
	}))
	defer node.Close()
	defer close(polls)

	got := newCLI(t, node.URL).run("link", "verify", "carts", "--timeout", "30s")
	notes, _, _ := strings.Cut(got.err, "starling: ")
	if strings.Count(notes, "Waiting for site") != 1 || !strings.Contains(notes, "site north") ||
		!strings.Contains(notes, "--site") || strings.Count(got.err, "--site") != 1 {
		t.Errorf("got %+v", got)
	}
}

func TestLinkResumeReportsThePauseOfTheOtherSite(t *testing.T) {
	f := newFakeNode(t)
	f.docs["/v1/links/carts/resume"] = admin.LinksDocument{
		Links: []admin.Link{{Bucket: "carts", Site: "west", State: admin.LinkPeerPaused}},
	}

	for _, line := range []string{"link resume carts", "link resume carts --site west -o json"} {
		got := newCLI(t, f.URL).run(strings.Fields(line)...)
		if got.code != cli.ExitUnhealthy || !strings.Contains(got.err, "still paused at site west") {
			t.Errorf("%s: got %+v", line, got)
		}
	}

	if got := newCLI(t, f.URL).run("link", "resume", "carts", "--site", "north"); got.code != cli.ExitDone {
		t.Errorf("resuming the link with another site: got %+v", got)
	}
}

func TestLinkAddWaitsForTheCopy(t *testing.T) {
	f := newFakeNode(t)
	f.docs["/v1/links/carts/accept"] = admin.Link{ID: "1", Site: "east", State: admin.LinkCopying}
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
		!strings.Contains(got.err, "Accepted the invitation of site east") || !strings.Contains(got.out, "following") {
		t.Errorf("got %+v", got)
	}
}
