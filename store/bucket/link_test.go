package bucket

import (
	"errors"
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

var (
	waitingLink = Link{Number: 1, ID: 7, Nonce: [16]byte{1}, IsInviting: true}
	pairedLink  = Link{
		Number:      1,
		ID:          7,
		Revision:    2,
		Nonce:       [16]byte{1},
		IsInviting:  true,
		Invitation:  Invitation{IssuedMS: 5, IsAnonymous: true},
		IsAnonymous: true,
		IsPaused:    true,
		Shards:      3,
		Peer: Peer{
			Cluster:  [16]byte{2},
			ID:       8,
			Verifier: [32]byte{3},
			URLs:     "http://a http://b",
			CAs:      "\x30\x00",
		},
	}
)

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
