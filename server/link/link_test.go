package link

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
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
		Peer:    bucket.Peer{Cluster: [16]byte{1}, ID: 2, Verifier: [32]byte{3}, URLs: "http://a", CAs: "ca"},
	}

	return []rpctest.Message{
		rpctest.Of("invitation", invitation{Bucket: "b", Offer: half, Secret: "s"}, invitationEncoding),
		rpctest.Of("pair-request", pairRequest{Offer: half, DryRun: true, HasKeys: true, WasRestored: true},
			pairRequestEncoding),
		rpctest.Of("pair-reply", pairReply{WasPaired: true}, pairReplyEncoding),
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
			gc.Proposal{Keys: []gc.ProposedKey{{Key: "k", Action: purge.Prune, Object: o}}, Keep: []version.Actor{1}},
			proposalEncoding,
		),
		rpctest.Of("consent", gc.Consent{Agreed: []uint32{0, 2}, Keep: []version.Actor{1}, Obstacle: "o"},
			consentEncoding),
		rpctest.Of("observations", []gc.Observation{{Index: 1, Vector: version.Vector{{Actor: 2, Seq: 3}}}},
			observationsEncoding),
		rpctest.Of("stopped-request", "b", stoppedRequestEncoding),
		rpctest.Of("verify-request", "c", verifyRequestEncoding),
		rpctest.Of("verification", verifyStep{Cursor: "c", ComparedKeys: 1, Lacking: []string{"k"}, IsDelayed: true},
			verificationEncoding),
		rpctest.Of("progress", []progress{{
			shardID:        shardID{1, 2},
			Handovers:      3,
			AdvancedMS:     4,
			UpdatedMS:      5,
			Cursor:         "c",
			Basis:          6,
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

	paired := bucket.Link{Number: 1, ID: 1, Shards: 1, Peer: bucket.Peer{ID: 9, Verifier: verifierOf("peer")}}
	waiting := bucket.Link{Number: 1, ID: 2, IsInviting: true, Peer: paired.Peer} // It is only reserved for the peer.
	local.SetBuckets(bucket.Registry{
		{Name: "paired", Link: paired},
		{Name: "removed", Link: paired.Removed()},
		{Name: "waiting", Link: waiting},
	})

	secrets := map[string]string{
		"peer": "peer", "empty": "", "own": s.secret(purposeCredential, &paired),
		"of no link":   s.secret(purposeInvitation, &bucket.Link{}),
		"invitation 1": s.secret(purposeInvitation, &paired), "invitation 2": s.secret(purposeInvitation, &waiting),
	}

	var accepted []string
	for name, secret := range secrets {
		for _, b := range []string{"paired", "removed", "waiting", "unknown"} {
			for id := range uint64(3) {
				for _, op := range []string{opPair, opFetch} {
					_, err := s.Authenticate(Request{
						Bucket:        b,
						Operation:     op,
						Authorization: formatAuthorization(id, secret),
					})
					if !errors.Is(err, ErrRejected) {
						accepted = append(accepted, fmt.Sprint(name, ": ", op, " ", b, " ", id))
					}
				}
			}
		}
	}

	slices.Sort(accepted)
	want := []string{"invitation 1: pair paired 1", "invitation 2: pair waiting 2", "peer: fetch paired 1"}
	if !slices.Equal(accepted, want) {
		t.Errorf("accepted %q, want %q", accepted, want)
	}
}

func TestOtherProtocolVersionsAreRejected(t *testing.T) {
	local := clustertest.New(t, clustertest.Options{Nodes: 1, Partitions: 4}).Nodes[0].Replica
	paired := bucket.Link{Number: 1, ID: 1, Shards: 1, Peer: bucket.Peer{ID: 9, Verifier: verifierOf("peer")}}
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
			Authorization: formatAuthorization(paired.ID, "peer"),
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
	renewed.Nonce[0], accepted.Peer.Verifier[0] = 1, 1
	renewal := nextRevision(&old, &renewed)
	acceptance := nextRevision(&old, &accepted)

	pause := nextRevision(&old, &old)
	if renewal <= acceptance || acceptance <= pause {
		t.Errorf("got the revisions %d for a renewal, %d for an acceptance and %d for a pause, want a descending order",
			renewal, acceptance, pause)
	}
}

// An invitation can be accepted for 24 hours (docs/how-to/links.md).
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
