package bucket

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"starling/store/datatype"
)

// withLink returns g after writer has given the bucket b the link l.
func withLink(t *testing.T, g Registry, l Link, writer byte) Registry {
	t.Helper()
	r := g.Declare("b", Properties{Changes: time.Hour}, [16]byte{writer})
	r.Link = l
	next, err := g.With(r)
	if err = errors.Join(err, CheckTransition(g, next)); err != nil {
		t.Fatal(err)
	}
	return next
}

// siteWithID returns a list with one site.
func siteWithID(id, revision uint64) Sites {
	return SitesOf(Site{
		ID:          id,
		Revision:    revision,
		Cluster:     [16]byte{byte(id)},
		Name:        fmt.Sprint("site-", id),
		URLs:        "http://a http://b",
		CAs:         "\x30\x00",
		Credentials: []Credential{{To: 7, Generation: revision, Verifier: [32]byte{3}}},
	})
}

var (
	waitingLink = Link{Number: 1, ID: 7, Sites: siteWithID(7, 1), IsInviting: true}
	pairedLink  = Link{
		Number:      1,
		ID:          7,
		Sites:       siteWithID(7, 1).Join(siteWithID(8, 1)),
		Revision:    2,
		Inviter:     8,
		IsInviting:  true,
		Invitation:  Invitation{Nonce: [16]byte{1}, IssuedMS: 5, For: 8, IsRenewal: true, IsAnonymous: true},
		IsAnonymous: true,
		trusted:     "\x00\x00\x00\x00\x00\x00\x00\x08",
		IsPaused:    true,
		Shards:      3,
	}
)

func TestConcurrentChangesOfSitesAllHold(t *testing.T) {
	linked := pairedLink
	linked.Sites = linked.Sites.Join(siteWithID(9, 1))
	base := withLink(t, nil, linked, 1)

	added, removed, resumed := linked, linked, linked
	added.Sites = linked.Sites.Join(siteWithID(10, 1)).Join(siteWithID(9, 2))
	removed.Sites = linked.Sites.Remove(9)
	resumed.SetPaused(8, false)
	resumed.Revision++

	got := Merge(withLink(t, base, added, 3), Merge(withLink(t, base, removed, 2), withLink(t, base, resumed, 1)))
	if l := got.Find("b").Link; !slices.Equal(l.PeerNames(), []string{"site-10", "site-8"}) || l.IsPausedFor(8) {
		t.Errorf("the merged link has the sites %v, and is %+v", l.PeerNames(), l.WithoutSites())
	}

	if got.LinkDigest() == base.LinkDigest() {
		t.Error("the digest of the links ignores their sites")
	}
}

func TestJoinLawsOfSites(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 0))
	random := func() (s Sites) {
		for range r.IntN(6) {
			id := 1 + r.Uint64N(4)
			if s = s.Join(siteWithID(id, r.Uint64N(3))); r.IntN(4) == 0 {
				s = s.Remove(id)
			}
		}
		return s
	}

	for range 2000 {
		a, b, c := random(), random(), random()
		ab := a.Join(b)
		if ab != b.Join(a) || ab.Join(a) != ab || ab.Join(c) != a.Join(b.Join(c)) || ab.Validate() != nil {
			t.Fatalf("the result depends on the order of joining\n%+v\n%+v\n%+v", a.list(), b.list(), c.list())
		}

		for _, id := range a.Removed() {
			if _, isLive := ab.Find(id); isLive {
				t.Fatalf("site %d has returned from %+v", id, b.list())
			}
		}
	}
}

// A site that was added and removed in between may hold deleted values.
func TestDigestOfSitesCoversRemovalsButNotDescriptions(t *testing.T) {
	list := pairedLink.Sites
	if list.Remove(9).Digest() == list.Digest() || list.Join(siteWithID(8, 5)).Digest() != list.Digest() {
		t.Error("the digest must change with a removal, and must not change with a renewal")
	}
}

func TestLinkChangesWinOverConcurrentDeclarations(t *testing.T) {
	var g Registry
	digests := []uint64{g.LinkDigest()}
	for _, l := range []Link{waitingLink, pairedLink, pairedLink.Removed(), {Number: 2, ID: 7}} {
		declared := g
		for range 3 { // The declarations have both the greater version and the greater writer.
			declared = withLink(t, declared, g.Find("b").Link, 9)
		}

		g = withLink(t, g, l, 1)
		if Merge(g, declared).Find("b").Link != l || Merge(declared, g).Find("b").Link != l {
			t.Errorf("a concurrent declaration has undone the link %+v", l)
		}
		if decoded, err := Decode(g.Append(nil)); err != nil || !slices.Equal(decoded, g) {
			t.Errorf("decoded %+v with the error %v, want %+v", decoded, err, g)
		}
		if slices.Contains(digests, g.LinkDigest()) {
			t.Errorf("the digest has repeated with the link %+v", l)
		}
		digests = append(digests, g.LinkDigest())
	}
}

func TestDeclarationsKeepALinkWorking(t *testing.T) {
	g := withLink(t, nil, pairedLink, 1)
	r := g.Declare("b", Properties{TTL: time.Hour}, [16]byte{})
	if r.Link != pairedLink || r.Feed != g.Find("b").Feed || r.Validate() != nil {
		t.Errorf("a declaration without a change feed gave %+v", r)
	}

	if _, err := g.With(g.Declare("b", Properties{Mode: datatype.LWW}, [16]byte{})); !errors.Is(err, ErrInvalid) {
		t.Errorf("changing the mode: got the error %v", err)
	}
	if dropped, err := g.With(g.Drop("b", [16]byte{})); err != nil || dropped.Find("b").Link != (Link{}) {
		t.Errorf("a drop gave %+v and the error %v", dropped, err)
	}
}

func TestFeedRestartSurvivesConcurrentChanges(t *testing.T) {
	base := withLink(t, nil, pairedLink, 1)
	restarted := base.RestartFeeds([16]byte{2})
	resumed := pairedLink
	resumed.IsPaused = false
	resumed.Revision = pairedLink.Revision + 1

	for name, changed := range map[string]Registry{
		"resume":      withLink(t, base, resumed, 1),
		"removal":     withLink(t, base, pairedLink.Removed(), 1),
		"declaration": {base.Declare("b", Properties{TTL: time.Hour}, [16]byte{3})},
	} {
		got, want := Merge(restarted, changed).Find("b"), changed.Find("b")
		if got.Feed != restarted.Find("b").Feed || got.Link != want.Link || got.Properties != want.Properties {
			t.Errorf("a restart and a concurrent %s gave %+v", name, got)
		}
	}
}

// A member purges the bucket from time to time, and any earlier registry may still arrive.
func TestMergeLawsWithFeedRestarts(t *testing.T) {
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 0))
		var members [3]Registry
		history := []Registry{nil}
		pick := func() Registry { return history[r.IntN(len(history))] }

		for range 40 {
			i := r.IntN(len(members))
			g := members[i]
			self := writer(byte(i + 1))
			switch action := r.IntN(13); {
			case action < 3:
				g = g.RestartFeeds(self)
			case action < 7:
				p := Properties{
					Mode:    g.Find("b").Properties.Mode,
					W:       uint32(r.IntN(3)),
					Changes: time.Duration(r.IntN(3)) * time.Hour,
				}
				if !g.Find("b").Declared {
					p.Mode = []datatype.Mode{datatype.Siblings, datatype.Redis, datatype.LWW}[r.IntN(3)]
				}
				p.MultiBatch = p.Mode == datatype.Redis && r.IntN(2) == 0
				g = Merge(g, Registry{g.Declare("b", p, self)})
			case action < 8:
				l := Link{Number: g.Find("b").Link.Number + 1, ID: uint64(r.IntN(2))}
				g = Merge(g, Registry{g.DeclareLink("b", l, self)})
			case action < 12:
				g = Merge(g, pick())
			default:
				g = Merge(members[0], Merge(members[1], members[2]))
				var last uint64
				for _, old := range history {
					last = max(last, old.LastChange())
				}
				g = Merge(g, Registry{g.Drop("b", self)}).Close(map[string]bool{"b": true}, self)
				g = g.Purge(self, max(last, g.LastChange()), func(string) bool { return false })
				members = [3]Registry{g, g, g}
			}

			members[i] = g
			history = append(history, g)
			decoded, err := Decode(g.Append(nil))
			if err != nil || !slices.Equal(decoded, g) || g.Find("b").Feed > g.LastChange() {
				t.Fatalf("seed %d: %+v was decoded as %+v with the error %v", seed, g, decoded, err)
			}

			a, b := pick(), pick()
			ab := Merge(a, b)
			if !slices.Equal(ab, Merge(b, a)) ||
				!slices.Equal(ab, Merge(ab, a)) ||
				!slices.Equal(Merge(g, g), g) ||
				!slices.Equal(Merge(ab, g), Merge(a, Merge(b, g))) {
				t.Fatalf("seed %d: the result depends on the order of merging\n%+v\n%+v\n%+v", seed, a, b, g)
			}
		}
	}
}

// With the default mode, the bucket would reveal the values that lww has overwritten.
func TestNewLinkDoesNotUndoAConcurrentMode(t *testing.T) {
	declared := Registry{Registry{}.Declare("b", Properties{Mode: datatype.LWW}, [16]byte{1})}

	got := Merge(declared, withLink(t, nil, waitingLink, 9)).Find("b")
	if got.Properties.Mode != datatype.LWW || got.Link.Exists() {
		t.Errorf("the merge gave %+v", got)
	}
}
