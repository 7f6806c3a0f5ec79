package sim

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"starling/client/admin"
	links "starling/server/link"
	"starling/store/bucket"
)

// Under this memory limit, a node sends only one fetch at a time.
func TestUnresponsiveSiteDoesNotDelayOtherLinks(t *testing.T) {
	o := Options{Nodes: 1, Settings: []string{"STARLING_MEMORY_LIMIT=256MiB"}}
	withSitesOf(t, o, o, func(t *testing.T, a, b *site) {
		silent, stop := newSite(t, Options{Nodes: 1, Beside: b.Cluster})
		defer stop()

		linkSites(a, b, "b")
		linkSites(a, silent, "other")
		var fetches atomic.Int64
		resume := make(chan struct{})
		defer close(resume)

		silent.setIntercept(func(op string, body []byte) []byte {
			if op == "fetch" {
				fetches.Add(1)
			}
			<-resume
			return body
		})

		silent.request(1, "PUT", "/v1/buckets/other/keys/k", "v")
		a.await("the first fetch to time out", func() error { return errorUnless(fetches.Load() > 1) })
		for n := range 5 {
			began := time.Now()
			awaitValues(b.putKeys(1, fmt.Sprint(n)), a)
			if lag := time.Since(began); lag > 2*time.Second {
				t.Errorf("write %d took %v to cross the healthy link", n, lag)
			}
		}
	})
}

func TestAllLinksCanBeVerifiedAndRenewedWithLittleMemory(t *testing.T) {
	o := Options{Nodes: 1, Settings: []string{"STARLING_MEMORY_LIMIT=128MiB"}}
	withSitesOf(t, o, o, func(t *testing.T, a, b *site) {
		for n := range links.MaxLinks {
			linkSites(a, b, fmt.Sprint("b", n))
		}

		for _, body := range a.verifyRequests("b0") {
			if r := a.request(1, "POST", "/v1/links/b0/verify", body); r.Status != 200 {
				t.Errorf("verify: %d %s", r.Status, r.Body)
			}
		}

		invitation := must(a.admin.InviteLink(t.Context(), "b0", &admin.InviteOptions{URLs: a.urls, Renew: true}))
		if _, err := b.admin.AcceptLink(t.Context(), "b0", invitation, &admin.AcceptOptions{URLs: b.urls}); err != nil {
			t.Error(err)
		}
	})
}

// Each node serves a stream for each link and each other site. That is more streams than the
// largest number of links with two sites needs.
func TestLinksOfFiveSitesWorkWithLittleMemory(t *testing.T) {
	const buckets = links.MaxLinks/(bucket.MaxSites-1) + 1

	o := Options{Nodes: 1, Settings: []string{"STARLING_MEMORY_LIMIT=128MiB"}}
	withNamedSitesOf(t, o, strings.Fields("s1 s2 s3 s4 s5"), func(t *testing.T, sites []namedSite) {
		for _, s := range sites[1:] {
			for n := range buckets {
				s.wantNoError(tryLink(sites[0].site, s.site, fmt.Sprint("b", n)))
			}
		}

		for _, s := range sites {
			s.poll(time.Second, "all links to follow at the same time", func() error {
				all := must(s.admin.Links(t.Context()))
				for _, l := range all {
					if l.State != admin.LinkFollowing {
						return fmt.Errorf("the link is %+v", l)
					}
				}
				return errorUnless(len(all) == buckets*(len(sites)-1))
			})
		}

		for v, isFirst := new(admin.LinkVerification), true; isFirst || v.Cursor != ""; isFirst = false {
			var err error
			v, err = sites[0].admin.VerifyLink(t.Context(), "b0", "", v.Cursor)
			sites[0].wantNoError(err)
		}
	})
}
