package sim

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"starling/client"
	"starling/client/admin"
)

// Forged replies to a fetch. The first has one absent object, so the puller passes the key without
// merging it. The second has no object, which the puller rejects.
var skippingReply, blockingReply = []byte{2, 0x0a, 0}, []byte{0}

// forgeFetches replaces the site's replies to all fetches.
func (s *site) forgeFetches(reply []byte) {
	s.setIntercept(func(op string, body []byte) []byte {
		if op == "fetch" {
			return reply
		}
		return body
	})
}

// verify compares bucket b at both sites, and describes the differences.
func (s *site) verify() (differences []string, steps int) {
	for v := new(admin.LinkVerification); steps == 0 || v.Cursor != ""; steps++ {
		v = must(s.admin.VerifyLink(s.t.Context(), "b", "", v.Cursor))
		for _, d := range v.Differences {
			differences = append(differences, fmt.Sprintf("%s peer=%v delayed=%v", d.Key, d.AtPeer, d.Delayed))
		}
	}
	return differences, steps
}

func TestLinkVerification(t *testing.T) {
	withSites(t, func(t *testing.T, a, b *site) {
		ctx := t.Context()
		put := func(s *site, key string) { must(s.api.Put(ctx, "b", key, []byte("v"), nil)) }
		want := func(s *site, want ...string) {
			t.Helper()
			if got, _ := s.verify(); !slices.Equal(got, want) {
				t.Fatalf("got the differences %q, want %q", got, want)
			}
		}

		_, err := a.admin.VerifyLink(ctx, "b", "", "")
		wantError(t, err, "has no link")
		put(a, "deleted")
		put(a, "kept")
		linkSites(a, b, "b")

		_, err = a.admin.VerifyLink(ctx, "b", "", "x")
		wantError(t, err, "does not come from a verification")

		// Writes that are on their way are not differences.
		put(a, "from-a")
		put(b, "from-b")
		want(a)

		a.forgeFetches(skippingReply)
		put(a, "skipped")
		want(a, "skipped peer=true delayed=false")
		want(b, "skipped peer=false delayed=false")

		a.forgeFetches(blockingReply)
		a.deleteKey("deleted")
		want(b, "deleted peer=false delayed=true", "skipped peer=false delayed=true")

		a.intercept.Store(nil)
		put(a, "skipped")
		want(b)

		must(b.admin.PauseLink(ctx, "b", ""))
		_, err = a.admin.VerifyLink(ctx, "b", "", "")
		wantError(t, err, "paused at the other site")
	})
}

// A verification that takes several steps at each site finds every difference.
func TestLinkVerificationContinues(t *testing.T) {
	withSites(t, func(t *testing.T, a, b *site) {
		var ops []client.Op
		for i := range 1000 {
			ops = append(ops, client.Op{Kind: client.OpPut, Key: fmt.Sprint(i), Data: []byte("v")})
		}

		must(a.api.Batch(t.Context(), "b", ops, nil))
		for i := range ops {
			ops[i].Key += "x"
		}

		must(a.api.Batch(t.Context(), "b", ops, nil))
		linkSites(a, b, "b")
		a.forgeFetches(skippingReply)

		for _, key := range []string{"!first", "~last"} {
			must(a.api.Put(t.Context(), "b", key, []byte("v"), nil))
		}

		got, steps := a.verify()
		slices.Sort(got)

		want := "!first peer=true delayed=false,~last peer=true delayed=false"
		if strings.Join(got, ",") != want || steps < 4 {
			t.Fatalf("got %q in %d steps, want %q in at least 4", got, steps, want)
		}
	}, "STARLING_LINK_BYTES_PER_SECOND=64KiB")
}

func TestLinkIsVerifiedWhileANodeOfEachSiteIsDown(t *testing.T) {
	withSites(t, func(t *testing.T, a, b *site) {
		a.putKeys(3, "v")
		linkSites(a, b, "b")
		a.Kill(3)
		b.Kill(3)
		for _, body := range slices.Repeat(a.verifyRequests("b"), 6) {
			if r := a.request(1, "POST", "/v1/links/b/verify", body); r.Status != 200 {
				t.Fatalf("verify %s: %d %s", body, r.Status, r.Body)
			}
		}
	})
}

// A node that is cut off from its own site accepts the request for its feed, and fails only in the
// first frame.
func TestLinkIsVerifiedWhileANodeOfTheOtherSiteIsCutOff(t *testing.T) {
	withSitesOf(t, Options{Nodes: 1}, Options{Nodes: 3}, func(t *testing.T, a, b *site) {
		linkSites(a, b, "b")
		b.split(3)
		for range 20 {
			if r := a.request(1, "POST", "/v1/links/b/verify", "{}"); r.Status != 200 {
				t.Fatalf("verify: %d %s", r.Status, r.Body)
			}
		}
	})
}

func TestVerificationReportsARemovalWhileANodeIsDown(t *testing.T) {
	withSitesOf(t, Options{Nodes: 1}, Options{Nodes: 3}, func(t *testing.T, a, b *site) {
		linkSites(a, b, "b")
		if err := b.admin.RemoveLink(t.Context(), "b"); err != nil {
			t.Fatal(err)
		}

		b.Kill(3)
		for range 20 {
			if r := a.request(1, "POST", "/v1/links/b/verify", "{}"); r.Status != 409 {
				t.Fatalf("verify: %d %s", r.Status, r.Body)
			}
		}
	})
}

// The slow site would need half a minute if the large value made it read all keys one at a time.
func TestLinkIsVerifiedAtASlowSite(t *testing.T) {
	withSitesOf(t, Options{Nodes: 1}, Options{Nodes: 2, Settings: []string{"STARLING_REPLICAS=2"}},
		func(t *testing.T, a, b *site) {
			linkSites(a, b, "b")
			a.forgeFetches(blockingReply)
			for i := range 400 {
				a.putKey(1, fmt.Sprint(i), "", "v")
			}

			a.putKey(1, "large", "", strings.Repeat("v", 600<<10))
			b.net.add(linkFaults{latency: distantDelay}, link{b.ip(1), b.ip(2)}, link{b.ip(2), b.ip(1)})
			if v, err := b.admin.VerifyLink(t.Context(), "b", "", ""); err != nil || len(v.Differences) != 401 {
				t.Fatalf("got %+v and the error %v, want 401 differences", v, err)
			}
		})
}

// verifyRequests returns the bodies of the two requests that verify a small bucket with one other
// site, one for each direction.
func (s *site) verifyRequests(bucket string) []string {
	first := must(s.admin.VerifyLink(s.t.Context(), bucket, "", ""))
	return []string{`{}`, fmt.Sprintf(`{"cursor":%q}`, first.Cursor)}
}

// The node would otherwise wait for each address of the site in turn, until the call timed out.
func TestVerifyOnlyProbesADisconnectedSite(t *testing.T) {
	withSites(t, func(t *testing.T, a, b *site) {
		linkSites(a, b, "b")
		b.isSilent.Store(true)
		setReachable(false, b)
		a.awaitLink("b", admin.LinkDisconnected)

		_, err := a.admin.VerifyLink(t.Context(), "b", "", "")
		wantError(t, err, "disconnected, and the site did not respond within 2s")

		// The link is still reported as disconnected.
		b.isSilent.Store(false)
		setReachable(true, b)
		must(a.admin.VerifyLink(t.Context(), "b", "", ""))
	})
}
