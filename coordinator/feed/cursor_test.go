package feed

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"starling/coordinator/listing"
	"starling/gossip/state"
	"starling/internal/rpc/rpctest"
	"starling/ring"
	"starling/store"
)

var testRequest = Request{Bucket: "b", Prefix: "p"}

// testMap returns a map with three replicas and one member for each letter, which is the member's
// state: a for active, l for leaving, r for removed and f for removed by force. A dash skips a
// member.
func testMap(states string) state.Map {
	m := state.Map{Settings: state.Settings{Cluster: [16]byte{1}, Secret: [32]byte{2}, Replicas: 3}}
	for i, letter := range states {
		lifecycle, ok := map[rune]state.Lifecycle{
			'a': state.Active,
			'l': state.Leaving,
			'r': state.Removed,
			'f': state.Removed,
		}[letter]
		if ok {
			m.Members = append(m.Members, state.Member{
				ID:     ring.NodeID{byte(i + 1)},
				Name:   fmt.Sprint("n", i+1),
				State:  lifecycle,
				Forced: letter == 'f',
			})
		}
	}

	return m
}

func TestCursorSurvivesOneLostJournal(t *testing.T) {
	for _, tc := range []struct {
		name, from, to string
		hasSpare       bool
		finished       []int
		want           error
		wantSpare      bool
	}{
		{name: "no change", from: "aaar", to: "aaar", hasSpare: true, wantSpare: true},
		{name: "join", from: "aaa", to: "aaaa"},
		{name: "one removal", from: "aaaar", to: "raaar", hasSpare: true},
		{name: "one removal without a spare", from: "aaaa", to: "raaa", want: ErrExpired},
		{name: "two removals", from: "aaaaa", to: "rraaa", hasSpare: true, want: ErrExpired},
		{name: "forced removal", from: "aaaa", to: "faaa", hasSpare: true, want: ErrExpired},
		{
			name:      "two leave after they were read",
			from:      "llaaa",
			to:        "rraaa",
			hasSpare:  true,
			finished:  []int{0, 1},
			wantSpare: true,
		},
		{name: "a leave below three members", from: "laa", to: "raa", hasSpare: true, finished: []int{0}},
		{name: "a leave to one member", from: "la", to: "ra", finished: []int{0}, want: ErrExpired},
		{name: "one unseen member", from: "aaar-r", to: "aaarrr", hasSpare: true},
		{name: "two unseen members", from: "aaar", to: "aaarrr", hasSpare: true, want: ErrExpired},
		{name: "an unseen member and a removal", from: "aaaa", to: "raaar", hasSpare: true, want: ErrExpired},
		{name: "the map lacks a member", from: "aaaa", to: "aaa", want: errBehind},
		{name: "the map lacks a removal", from: "aaar", to: "aaaa", want: errBehind},
		{name: "the map has another removal", from: "aaar", to: "aaa-r", hasSpare: true, want: errBehind},
	} {
		t.Run(tc.name, func(t *testing.T) {
			from, to := testMap(tc.from), testMap(tc.to)
			c := newCursor(from, 1)
			c.hasSpare = tc.hasSpare

			var err error
			for _, i := range tc.finished {
				err = errors.Join(err, c.finish(from, c.members[i]))
			}

			for range 2 { // A removal is counted only once.
				if err == nil {
					err = c.update(to, func(*position) bool { return false })
				}
			}

			if !errors.Is(err, tc.want) {
				t.Fatalf("got %v, want %v", err, tc.want)
			}

			fresh := newCursor(to, 1)
			if err == nil &&
				(c.hasSpare != tc.wantSpare || c.removed != fresh.removed || len(c.members) != len(fresh.members)) {
				t.Errorf("got %+v, want %+v with hasSpare %v", c, fresh, tc.wantSpare)
			}
		})
	}
}

func TestCursorEncoding(t *testing.T) {
	m := testMap("aaaaar")
	c := newCursor(m, 7)
	for _, p := range c.members {
		p.Position = store.Position{Boot: 20, Offset: 1 << 33}
	}

	if n := len(c.encode(m.Settings, testRequest)); n > 125 {
		t.Errorf("the cursor for five members has %d characters", n)
	}

	c.hasSpare = true
	c.inSnapshot = true
	c.snapshotAt = listing.Position{Partition: 300, After: "p\xff", Width: 1}
	c.members[1].isFinished = true
	c.members[2].notBeforeMS = 1 << 41
	req := testRequest
	req.Since = c.encode(m.Settings, req)
	if got, err := decodeCursor(m.Settings, req); err != nil || !reflect.DeepEqual(got, c) {
		t.Errorf("got %+v, %v, want %+v", got, err, c)
	}
	if b, _ := base64.RawURLEncoding.DecodeString(req.Since); bytes.Contains(b, binary.AppendUvarint(nil, 1<<33)) {
		t.Errorf("the cursor %x reveals the offsets of the journals", b)
	}

	wantError := func(settings state.Settings, req Request, want ...error) {
		t.Helper()
		_, err := decodeCursor(settings, req)
		if !slices.ContainsFunc(want, func(w error) bool { return errors.Is(err, w) }) {
			t.Errorf("%+v: got %v, want %v", req, err, want)
		}
	}
	wantError(state.Settings{Cluster: [16]byte{3}}, req, ErrExpired)
	wantError(m.Settings, Request{Bucket: "c", Prefix: "p", Since: req.Since}, ErrBadCursor)
	wantError(m.Settings, Request{Bucket: "b", Since: req.Since}, ErrBadCursor)

	for i := range len(req.Since) {
		wantError(m.Settings, Request{Bucket: "b", Prefix: "p", Since: req.Since[:i]}, ErrBadCursor)
		if changed := req.Since[:i] + strings.Replace(req.Since[i:], req.Since[i:i+1], "x", 1); changed != req.Since {
			wantError(m.Settings, Request{Bucket: "b", Prefix: "p", Since: changed}, ErrBadCursor, ErrExpired)
		}
	}
}

func TestMessages(t *testing.T) {
	p := store.Position{Boot: 3, Offset: 1 << 40}
	rpctest.Check(t, []rpctest.Message{
		rpctest.Of("journal-request", pollRequest{
			Hold: true,
			JournalQuery: store.JournalQuery{
				Bucket:      "b~1",
				ID:          9,
				After:       p,
				Prefix:      "p",
				NotBeforeMS: 1 << 41,
				Limit:       store.MaxJournalPage,
			},
		}, pollMethod.Request),
		rpctest.Of("journal-reply", pollReply{
			Held:        5,
			Members:     memberSet{5, 1 << 63},
			IsRedundant: true,
			IsFinal:     true,
			JournalPage: store.JournalPage{
				Entries: []store.JournalEntry{{
					End:       p,
					Key:       "k",
					Hash:      1 << 63,
					TimeMS:    1 << 41,
					ExpiredMS: 1 << 40,
				}},
				Next:        p,
				Tail:        p,
				HasGap:      true,
				LogLossBoot: 2,
				Confirmed:   true,
			},
		}, pollMethod.Reply),
	})
}

// The declaration that started feed 3 has lost a merge against a drop with a lower change number.
// Its readers must start over, and must not wait for this node to receive the declaration.
func TestCursorOfAnOverriddenDeclarationExpires(t *testing.T) {
	m := testMap("aaa")
	m.Buckets = append(m.Buckets, m.Buckets.Drop(testRequest.Bucket, m.Members[0].ID))
	m.Members[1].LastBucketChange = 3

	for feed, want := range map[uint64]error{3: ErrExpired, 4: errBehind} {
		st := &Stream{req: testRequest, cursor: newCursor(m, feed)}
		if err := st.checkCluster(m); !errors.Is(err, want) {
			t.Errorf("feed %d: got %v, want %v", feed, err, want)
		}
	}
}

// A machine that resumes from a snapshot with its memory keeps its boot number, and would assign
// the offsets that the reader has passed to other entries.
func TestRolledBackJournalExpiresTheCursor(t *testing.T) {
	src := &source{name: "n1", position: &position{Position: store.Position{Boot: 3, Offset: 500}}}

	for offset, want := range map[uint64]error{499: ErrExpired, 500: nil} {
		page := &pollReply{JournalPage: store.JournalPage{Tail: store.Position{Boot: 3, Offset: offset}}}
		if err := new(Stream).checkPage(src, page); !errors.Is(err, want) {
			t.Errorf("a journal that ends at %d causes the error %v, want %v", offset, err, want)
		}
	}
}
