package link

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"starling/antientropy/gc"
	"starling/antientropy/purge"
	"starling/client/admin"
	"starling/coordinator/admit"
	"starling/gossip/state"
	"starling/internal/clustertest"
	"starling/internal/rpc/rpctest"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/version"
)

func messages() []rpctest.Message {
	dot := version.Dot{Actor: 1 << 63, Seq: 9}
	o := object.Object{Vector: version.Vector{dot}, Siblings: []object.Sibling{{Dot: dot, Value: []byte("v")}}}
	half := offer{
		Mode:    datatype.Counter,
		IsFirst: true,
		Members: 8,
		Site: bucket.SitesOf(bucket.Site{
			ID:          2,
			Revision:    3,
			Cluster:     [16]byte{1},
			Name:        "east",
			URLs:        "http://a",
			CAs:         "ca",
			Credentials: []bucket.Credential{{To: 4, Generation: 5, Verifier: [32]byte{6}}},
		}),
	}

	return []rpctest.Message{
		rpctest.Of("invitation", invitation{Bucket: "b", Offer: half, Secret: "s", IsRenewal: true},
			invitationEncoding),
		rpctest.Of("pair-request",
			pairRequest{
				Offer:        half,
				DryRun:       true,
				HasKeys:      true,
				WasRestored:  true,
				AddsCounters: true,
				Known:        []uint64{7},
			},
			pairRequestEncoding),
		rpctest.Of("pair-reply", pairReply{WasListed: true, Sites: half.Site.Remove(7)}, pairReplyEncoding),
		rpctest.Of("list-request", uint64(1), listRequestEncoding),
		rpctest.Of("list", half.Site.Remove(7), listEncoding),
		rpctest.Of("changes-request", changesRequest{Shard: 7, Shards: 8, Cursor: "c"}, changesRequestEncoding),
		rpctest.Of("changes-frame", changesFrame{
			Changes:      []keyVersion{{Key: "k", Object: o, Size: 5}},
			Cursor:       "c",
			InSnapshot:   true,
			SnapshotKeys: 1,
			TotalKeys:    2,
			Backlog:      3,
			ThroughMS:    4,
			OldestMS:     5,
			Blocked:      "b",
			HasCaughtUp:  true,
			Pressure:     100,
			Failure:      "f",
			IsExpired:    true,
			Properties:   "ttl=5s",
		}, changesFrameEncoding),
		rpctest.Of("fetch-request", []wantedKey{{Key: "k", Have: o.Vector}}, fetchRequestEncoding),
		rpctest.Of("fetch-reply",
			fetchReply{Objects: []fetchedObject{{Index: 1, Object: o}}, Pressure: 1}, fetchReplyEncoding),
		rpctest.Of(
			"proposal",
			gc.Proposal{
				Keys:  []gc.ProposedKey{{Key: "k", Action: purge.Prune, Object: o}},
				Keep:  []version.Actor{1},
				Sites: 2,
			},
			proposalEncoding,
		),
		rpctest.Of("consent", gc.Consent{Agreed: []uint32{0, 2}, Keep: []version.Actor{1}, Obstacle: "o"},
			consentEncoding),
		rpctest.Of("observations", []gc.Observation{{Index: 1, Vector: version.Vector{{Actor: 2, Seq: 3}}}},
			observationsEncoding),
		rpctest.Of("stopped-request", source{"b", 1}, stoppedRequestEncoding),
		rpctest.Of("verify-request", "c", verifyRequestEncoding),
		rpctest.Of("verification", verifyStep{Cursor: "c", ComparedKeys: 1, Lacking: []string{"k"}, IsDelayed: true},
			verificationEncoding),
		rpctest.Of("progress", []progress{{
			shardID:        shardID{1, 12, 2},
			Handovers:      3,
			AdvancedMS:     4,
			UpdatedMS:      5,
			Cursor:         "c",
			Basis:          6,
			Recovered:      13,
			State:          admin.LinkBlocked,
			Error:          "e",
			LagMS:          7,
			Backlog:        8,
			ThroughMS:      9,
			ComparedKeys:   10,
			TotalKeys:      11,
			PeerProperties: "ttl=5s",
		}}, progressEncoding),
	}
}

func TestMessages(t *testing.T) { rpctest.Check(t, messages()) }

func FuzzMessages(f *testing.F) { rpctest.Fuzz(f, messages()) }

func TestAnObjectThatIsTooLargeIsReported(t *testing.T) {
	s := &Service{opts: Options{MaxObjectBytes: 100}}
	_, _, err := s.compare(t.Context(), "b", []keyVersion{{Key: "small", Size: 1}, {Key: "large", Size: 401}}, 1)
	if err == nil || stateOf(err) != admin.LinkBlocked || !strings.Contains(err.Error(), `key "large" has 401 bytes`) {
		t.Errorf("got the error %v", err)
	}
}

func TestAFailingPullerDoesNotDisplaceANewerCursor(t *testing.T) {
	advancing := progress{AdvancedMS: 2, UpdatedMS: 2, Cursor: "new"}
	failing := progress{AdvancedMS: 1, UpdatedMS: 9, Cursor: "old", Handovers: 4, Error: "cut off"}
	for _, order := range [][]progress{{advancing, failing}, {failing, advancing}} {
		var table progressTable
		table.merge(order...)
		if got := table.get(shardID{}); got.Cursor != "new" || got.Handovers != 4 || got.Error != "" {
			t.Errorf("got %+v", got)
		}
	}
}

// fixedCluster is a [Cluster] that only has a map.
type fixedCluster struct {
	Cluster
	m state.Map
}

func (c fixedCluster) Map() state.Map { return c.m }

// linkWithPeers returns the link of the site with the given ID. The secret that site 8 presents to
// site 1 is "8 to 1".
func linkWithPeers(id uint64, peers ...uint64) bucket.Link {
	l := bucket.Link{Number: 1, ID: id, Shards: uint8(min(1, len(peers)))}
	all := append([]uint64{id}, peers...)

	for _, from := range all {
		site := bucket.Site{ID: from, Name: fmt.Sprint("site-", from), URLs: "http://a"}
		for _, to := range all {
			verifier := verifierOf(fmt.Sprint(from, " to ", to))
			site.Credentials = append(site.Credentials, bucket.Credential{To: to, Verifier: verifier})
		}
		l.Sites = l.Sites.Join(bucket.SitesOf(site))
	}

	return l
}

// A site must not be able to use the secret that it receives at a third site.
func TestEachPairHasItsOwnSecret(t *testing.T) {
	s := &Service{opts: Options{Cluster: fixedCluster{}}}
	l := linkWithPeers(1, 8, 9)

	secrets := map[string]bool{}
	for _, c := range []bucket.Credential{{To: 8}, {To: 9}, {To: 9, Generation: 1}} {
		secrets[s.credential(&l, c)] = true
	}
	if len(secrets) != 3 {
		t.Errorf("two sites and a renewal gave %d secrets, want 3", len(secrets))
	}
}

func TestConvertedLinkKeepsItsSecretUntilItIsRenewed(t *testing.T) {
	s := &Service{opts: Options{Cluster: fixedCluster{}}}
	both := linkWithPeers(1, 8)
	peer, _ := both.Peer(8)

	l := both
	l.Sites = bucket.SitesOf(peer)
	l.Inherited = bucket.InheritedSecret{To: 8, Seed: "link-credential 1 00"}

	mac := hmac.New(sha256.New, make([]byte, 32))
	mac.Write([]byte(l.Inherited.Seed))
	old := verifierOf(base64.RawURLEncoding.EncodeToString(mac.Sum(nil)))

	if s.learn(l, l.Sites) != l {
		t.Error("the site has described itself, although it does not know its URLs")
	}

	l = s.learn(l, bucket.SitesOf(both.Own()))
	if c, _ := l.Own().CredentialFor(8); c.Verifier != old || l.Own().URLs != both.Own().URLs {
		t.Errorf("after the other site's list, the site is %+v", l.Own())
	}

	l = s.withCredentials(l, peer)
	if c, _ := l.Own().CredentialFor(8); c.Verifier == old {
		t.Error("a renewal has kept the old secret")
	}
}

func TestClaimEndsWithItsReleaseOrWithoutProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var claims keyClaims
		keys := []keyVersion{{Key: "a"}, {Key: "b"}}
		first, _, _, _ := claims.claim("bucket", keys[:1])

		wantOwn := func(when string, want int) {
			t.Helper()
			c, own, _, _ := claims.claim("bucket", keys)
			if claims.release(c); len(own) != want {
				t.Errorf("%s, a second puller may fetch %v, want %d keys", when, own, want)
			}
		}

		time.Sleep(claimPatience)
		claims.advance(first)
		wantOwn("while the first puller advances", 1)

		_ = claims.await(t.Context(), first)
		wantOwn("after the first puller has stalled", 2)

		if claims.release(first); len(claims.byKey) != 0 {
			t.Errorf("the claims %v are left", claims.byKey)
		}
	})
}

func TestEachSecretIsGoodForOneThing(t *testing.T) {
	local := clustertest.New(t, clustertest.Options{Nodes: 1, Partitions: 4}).Nodes[0].Replica
	s := &Service{
		opts: Options{
			Replica:    local,
			Cluster:    fixedCluster{m: state.Map{Settings: state.Settings{Secret: [32]byte{1}}}},
			IsVerified: func() bool { return true },
			Now:        func() time.Time { return time.UnixMilli(0) },
		},
	}

	paired := linkWithPeers(1, 7, 8, 9)
	paired.Sites = paired.Sites.Remove(7)
	waiting := linkWithPeers(2)
	waiting.IsInviting, waiting.Invitation.For = true, 9 // The link is only reserved for that site.
	local.SetBuckets(bucket.Registry{
		{Name: "paired", Link: paired},
		{Name: "removed", Link: paired.Removed()},
		{Name: "waiting", Link: waiting},
	})

	secrets := map[string]string{
		"empty":        "",
		"own":          s.credential(&paired, bucket.Credential{To: 9}),
		"of no link":   s.invitationSecret(&bucket.Link{}),
		"invitation 1": s.invitationSecret(&paired),
		"invitation 2": s.invitationSecret(&waiting),
	}
	for _, secret := range []string{"7 to 1", "8 to 1", "9 to 1", "8 to 9", "9 to 8"} {
		secrets[secret] = secret
	}

	var accepted []string
	for name, secret := range secrets {
		for _, b := range []string{"paired", "removed", "waiting", "unknown"} {
			for ids := range uint64(100) {
				to, from := ids/10, ids%10
				req := Request{Bucket: b, Operation: opFetch, Authorization: formatAuthorization(to, from, secret)}
				if _, err := s.Authenticate(req); !errors.Is(err, ErrRejected) {
					accepted = append(accepted, fmt.Sprintf("%s: fetch %s at %d from %d", name, b, to, from))
				}

				// The sender of an invitation's secret is not known yet.
				req.Operation = opPair
				if _, err := s.Authenticate(req); !errors.Is(err, ErrRejected) && from == 9 {
					accepted = append(accepted, fmt.Sprintf("%s: pair %s at %d", name, b, to))
				}
			}
		}
	}

	slices.Sort(accepted)
	want := []string{
		"8 to 1: fetch paired at 1 from 8",
		"9 to 1: fetch paired at 1 from 9",
		"invitation 1: pair paired at 1",
		"invitation 2: pair waiting at 2",
	}
	if !slices.Equal(accepted, want) {
		t.Errorf("accepted %q, want %q", accepted, want)
	}
}

func TestOtherProtocolVersionsAreRejected(t *testing.T) {
	local := clustertest.New(t, clustertest.Options{Nodes: 1, Partitions: 4}).Nodes[0].Replica
	paired := linkWithPeers(1, 9)
	local.SetBuckets(bucket.Registry{{Name: "b", Link: paired}})
	s := &Service{
		opts:          Options{Replica: local, IsVerified: func() bool { return true }},
		smallRequests: admit.NewPool(1),
	}

	for body, want := range map[string]string{
		"":                    "link protocol 0",
		"\x08\x01":            "link protocol 0",
		"\x00\x63":            "link protocol 99",
		string(requestPrefix): "unknown operation",
	} {
		err := s.Serve(t.Context(), Request{
			Bucket:        "b",
			Authorization: formatAuthorization(1, 9, "9 to 1"),
			Body:          strings.NewReader(body),
			BodyBytes:     int64(len(body)),
		}, nil)
		if !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("the body %q gave the error %v, want %q", body, err, want)
		}
	}
}

func TestSmallRequestsAreLimitedInSizeAndNumber(t *testing.T) {
	s := &Service{streams: admit.NewPool(1), smallRequests: admit.NewPool(1)}
	for _, op := range []string{opPair, opChanges, opVerify, "unknown"} {
		if _, err := s.reserveMemory(t.Context(), Request{
			Operation: op,
			BodyBytes: StreamBytes,
		}, nil); !errors.Is(err, ErrInvalid) {
			t.Fatalf("%s: a large body gave the error %v", op, err)
		}

		release, err := s.reserveMemory(t.Context(), Request{Operation: op, BodyBytes: maxCursorBytes}, nil)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.reserveMemory(t.Context(), Request{Operation: op}, nil); err == nil {
			t.Fatalf("%s: a request beyond the limit was accepted", op)
		}
		release()
	}
}

func TestRenewalWinsOverAcceptingTheRevokedInvitation(t *testing.T) {
	old := bucket.Link{Revision: 5}
	renewed, accepted := old, old
	renewed.Invitation.Nonce[0], accepted.Invitation.For = 1, 1
	renewal := nextRevision(&old, &renewed)
	acceptance := nextRevision(&old, &accepted)

	pause := nextRevision(&old, &old)
	if renewal <= acceptance || acceptance <= pause {
		t.Errorf("got the revisions %d for a renewal, %d for an acceptance and %d for a pause, want a descending order",
			renewal, acceptance, pause)
	}
}

// An invitation can be accepted for 24 hours (docs/operate/links.md).
func TestInvitationExpires(t *testing.T) {
	issued := time.Now()
	l := bucket.Link{IsInviting: true, Invitation: bucket.Invitation{IssuedMS: issued.UnixMilli()}}

	for hours, want := range map[time.Duration]bool{-25: true, -1: false, 23: false, 24: true} {
		s := Service{opts: Options{Now: func() time.Time { return issued.Add(hours * time.Hour) }}}
		if got := s.hasExpiredInvitation(&l); got != want {
			t.Errorf("after %d hours, the invitation has expired: %v, want %v", hours, got, want)
		}
	}
}

func TestAListWithTooManySitesIsRejected(t *testing.T) {
	var list bucket.Sites
	for id := uint64(1); id <= maxListedSites+1; id++ {
		list = list.Join(bucket.SitesOf(bucket.Site{ID: id, Name: "s", URLs: "http://s"}))
		if err := checkSites(list, false); (err != nil) != (id > maxListedSites) {
			t.Errorf("a list of %d sites has the error %v", id, err)
		}
	}
}

func TestAcceptingSiteChecksCountersForAnEarlierRelease(t *testing.T) {
	for _, tc := range []struct {
		mode                       datatype.Mode
		req                        pairRequest
		inviterHasKeys, isRejected bool
	}{
		{datatype.Counter, pairRequest{HasKeys: true}, true, true},
		{datatype.Counter, pairRequest{HasKeys: true}, false, false},
		{datatype.Counter, pairRequest{}, true, false},
		{datatype.Counter, pairRequest{HasKeys: true, AddsCounters: true}, true, false},
		{datatype.Siblings, pairRequest{HasKeys: true}, true, false},
	} {
		earlierRelease := func(req pairRequest) (pairReply, error) {
			if !req.DryRun {
				t.Errorf("%+v is not a dry run", req)
			}
			if req.HasKeys && req.WasRestored && tc.inviterHasKeys {
				return pairReply{}, ErrConflict
			}
			return pairReply{}, nil
		}

		_, err := rehearsePair(bucket.Record{Properties: bucket.Properties{Mode: tc.mode}}, tc.req, earlierRelease)
		if (err != nil) != tc.isRejected || err != nil && !strings.Contains(err.Error(), "--add-counters") {
			t.Errorf("%+v: got the error %v", tc, err)
		}
	}
}
