package bucket

import (
	"errors"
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
	pairedLink  = Link{Number: 1, ID: 7, Revision: 2, Nonce: [16]byte{1}, IsInviting: true, IsPaused: true, Shards: 3,
		Peer: Peer{Cluster: [16]byte{2}, ID: 8, Verifier: [32]byte{3}, URLs: "http://a http://b", CAs: "\x30\x00"}}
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
	if r := g.Declare("b", Properties{TTL: time.Hour}, [16]byte{}); r.Link != pairedLink || r.Feed != g.Find("b").Feed || r.Validate() != nil {
		t.Errorf("a declaration without a change feed gave %+v", r)
	}
	if _, err := g.With(g.Declare("b", Properties{Mode: datatype.LWW}, [16]byte{})); !errors.Is(err, ErrInvalid) {
		t.Errorf("changing the mode: got the error %v", err)
	}
	if dropped, err := g.With(g.Drop("b", [16]byte{})); err != nil || dropped.Find("b").Link != (Link{}) {
		t.Errorf("a drop gave %+v and the error %v", dropped, err)
	}
}
