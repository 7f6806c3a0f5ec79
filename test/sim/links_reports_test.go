package sim

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"starling/client/admin"
)

// These tests check that what a link tells its operator is true.

// holdFetches delays the site's responses to fetches until release is called.
func (s *site) holdFetches() (release func()) {
	released := make(chan struct{})
	s.setIntercept(func(op string, body []byte) []byte {
		if op == "fetch" {
			<-released
		}
		return body
	})
	return sync.OnceFunc(func() { close(released) })
}

func (s *site) awaitLagKeys(want int64) {
	s.t.Helper()
	s.await("the backlog to be reported", func() error {
		if l := must(s.admin.Links(s.t.Context()))[0]; l.LagKeys != want {
			return fmt.Errorf("the link is %+v, want a backlog of %d", l, want)
		}
		return nil
	})
}

// An operator pauses a link to keep a good copy during a cleanup (compare etcd-io/etcd#13622).
func TestNothingCrossesAConfirmedPause(t *testing.T) {
	withSitesOf(t, Options{Nodes: 1}, Options{Nodes: 3}, func(t *testing.T, a, b *site) {
		want := a.putKeys(2, "v")
		linkSites(a, b, "b")

		release := a.holdFetches()
		defer release()
		a.deleteKey("key-0")
		b.awaitLagKeys(1)

		must(b.admin.PauseLink(t.Context(), "b", ""))
		release()
		a.deleteKey("key-1")
		a.awaitLink("b", admin.LinkPeerPaused)
		wantValues(want, b)

		must(b.admin.ResumeLink(t.Context(), "b", ""))
		awaitValues(map[string]string{"key-0": "", "key-1": ""}, b)

		b.Kill(3)
		_, err := b.admin.PauseLink(t.Context(), "b", "")
		wantError(t, err, "stays paused, but n3 did not confirm")
		b.awaitLink("b", admin.LinkPaused)
	})
}

// On a slow network, the feed is far ahead of the values (compare apache/couchdb#2095).
func TestLinkCountsTheChangesThatItHasNotFetched(t *testing.T) {
	withSitesOf(t, Options{Nodes: 1}, Options{Nodes: 1}, func(t *testing.T, a, b *site) {
		linkSites(a, b, "b")
		release := a.holdFetches()
		defer release()

		for i := range 30 {
			a.putKey(1, fmt.Sprint("k", i), "", "v")
			time.Sleep(200 * time.Millisecond) // Each change gets its own frame.
		}

		b.awaitLagKeys(30)
		release()
		b.awaitLagKeys(0)
	})
}

// A TTL at one site makes keys expire at both (compare basho/riak_repl#611).
func TestLinkReportsPropertiesThatDiffer(t *testing.T) {
	withSitesOf(t, Options{Nodes: 1}, Options{Nodes: 1}, func(t *testing.T, a, b *site) {
		awaitReport := func(s *site, want string) {
			s.await("the report "+want, func() error {
				l := s.awaitLink("b", admin.LinkFollowing)
				return errorUnless(fmt.Sprint(l.DifferingProperties) == strings.ReplaceAll(want, "SITE", l.Site))
			})
		}

		b.declare("b", `{"ttl":"5s"}`)
		linkSites(a, b, "b")
		awaitReport(a, "[ttl is unset here and 5s at site SITE]")
		awaitReport(b, "[ttl is 5s here and unset at site SITE]")

		a.declare("b", `{"ttl":"5s"}`)
		awaitReport(a, "[]")
		awaitReport(b, "[]")
	})
}

// The advice must not lead to dropping the only copy (compare minio/minio#16265).
func TestAdviceAfterAWithdrawnInvitationKeepsTheKeys(t *testing.T) {
	withSitesOf(t, Options{Nodes: 1}, Options{Nodes: 1}, func(t *testing.T, full, empty *site) {
		want := full.putKeys(2, "v")
		must(empty.admin.InviteLink(t.Context(), "b", nil))
		if err := empty.admin.RemoveLink(t.Context(), "b"); err != nil {
			t.Fatal(err)
		}

		wantError(t, tryLink(full, empty, "b"), "drop that empty bucket at the accepting site")
		wantError(t, tryLink(empty, full, "b"), "drop that empty bucket at the inviting site")

		empty.awaitStatus(204, 1, "DELETE", "/v1/buckets/b?confirm=b", "")
		empty.declareDefaults(1, "b")
		linkSites(empty, full, "b")
		wantValues(want, full, empty)

		if len(must(full.api.ShowBucket(t.Context(), "b")).LinkedSites) != 1 {
			t.Error("the bucket does not name the other site")
		}
	})
}
