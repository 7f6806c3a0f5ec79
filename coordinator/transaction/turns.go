package transaction

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"starling/store/datatype/register"
)

// The requests that one node coordinates take turns on their keys, in the order of their arrival.
// Only transactions of different nodes then conflict, and a read can delay later writes. Turns
// only avoid wasted attempts. No guarantee depends on them, so they are kept in memory and expire.

// turnTime returns how long a turn may delay the later ones, unless it is renewed.
func (s *Service) turnTime() time.Duration { return 150*time.Millisecond + 8*s.Health.RoundTime() }

// use is the mode in which a request accesses a key. It determines which turns conflict.
type use uint8

const (
	reading use = iota
	// writing is a plain write. It waits for intents at the key's owner, and only for reads here.
	writing
	// committing is the use of an anchor, whose commits share their rounds.
	committing
	locking
)

func (u use) waitsFor(earlier use) bool {
	if u == writing {
		return earlier == reading
	}
	return u != earlier || u == locking
}

// A turn is one request's place on its keys.
type turn struct {
	keys []register.Key
	uses []use
	// place orders the turns. Reads may share one.
	place uint64
	ended chan struct{}

	// The remaining fields belong to reads, and are guarded by [turnTable.mu].
	readID  uint64
	expiry  *time.Timer
	hasCome bool
}

type claim struct {
	*turn
	use use
}

// A turnTable holds the turns that have not ended.
type turnTable struct {
	lastPlace atomic.Uint64
	// numReads lets plain writes skip mu.
	numReads atomic.Int64

	mu     sync.Mutex
	claims map[register.Key][]claim
	reads  map[uint64]*turn
}

func newTurnTable() *turnTable {
	return &turnTable{claims: map[register.Key][]claim{}, reads: map[uint64]*turn{}}
}

// add requires tt.mu.
func (tt *turnTable) add(keys []register.Key, uses []use) *turn {
	t := &turn{keys: keys, uses: uses, place: tt.lastPlace.Add(1), ended: make(chan struct{})}
	for i, key := range keys {
		tt.claims[key] = append(tt.claims[key], claim{t, uses[i]})
	}
	return t
}

// end removes t, unless it has already ended.
func (tt *turnTable) end(t *turn) {
	tt.mu.Lock()
	defer tt.mu.Unlock()

	select {
	case <-t.ended:
		return
	default:
		close(t.ended)
	}

	for _, key := range t.keys {
		tt.claims[key] = slices.DeleteFunc(tt.claims[key], func(c claim) bool { return c.turn == t })
		if len(tt.claims[key]) == 0 {
			delete(tt.claims, key)
		}
	}
	if t.readID != 0 {
		delete(tt.reads, t.readID)
		tt.numReads.Add(-1)
	}
}

// blocker returns the last of the turns for which t must wait, or nil if its turn has come.
func (tt *turnTable) blocker(t *turn) (last *turn) {
	tt.mu.Lock()
	defer tt.mu.Unlock()

	for i, key := range t.keys {
		for _, c := range tt.claims[key] {
			if c.place < t.place && t.uses[i].waitsFor(c.use) && (last == nil || c.place > last.place) {
				last = c.turn
			}
		}
	}

	t.hasCome = last == nil
	return last
}

// await reports whether the turn of t has come before ctx or half of its time has ended. The other
// half is for the request itself, because an earlier request may need an unavailable key.
func (tt *turnTable) await(ctx context.Context, t *turn) bool {
	earlier := tt.blocker(t)
	if earlier == nil {
		return true
	}

	deadline, _ := ctx.Deadline()
	ctx, cancel := context.WithTimeout(ctx, time.Until(deadline)/2)
	defer cancel()

	for ; earlier != nil; earlier = tt.blocker(t) {
		select {
		case <-earlier.ended:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// takeTurn waits for the turn of t, and returns the function that ends it.
func (t *transaction) takeTurn(ctx context.Context) (end func()) {
	keys, uses := make([]register.Key, len(t.ops)), make([]use, len(t.ops))
	for i := range t.ops {
		if keys[i], uses[i] = t.ops[i].key(), committing; t.locks(i) {
			uses[i] = locking
		}
	}

	tt := t.s.turns
	tt.mu.Lock()
	own := tt.add(keys, uses)
	tt.mu.Unlock()

	tt.await(ctx, own)
	expiry := time.AfterFunc(t.s.turnTime()+time.Duration(len(keys))*holdTimePerKey, func() { tt.end(own) })
	return func() {
		expiry.Stop()
		tt.end(own)
	}
}

// AwaitReads delays a plain write while earlier reads hold back the writes to its key. ctx must
// have a deadline.
func (s *Service) AwaitReads(ctx context.Context, key register.Key) {
	if tt := s.turns; tt.numReads.Load() > 0 {
		tt.await(ctx, &turn{keys: []register.Key{key}, uses: []use{writing}, place: tt.lastPlace.Add(1)})
	}
}

// renewRead makes the turn of a read end after d. It returns nil if the read has no turn, and d
// is 0.
func (tt *turnTable) renewRead(id uint64, keys []register.Key, d time.Duration) *turn {
	tt.mu.Lock()
	defer tt.mu.Unlock()

	t := tt.reads[id]
	if t != nil {
		t.expiry.Reset(d)
	}
	if t != nil || d == 0 {
		return t
	}

	// The reads that wait for the same writes share one pause, so that many of them cost little
	// more time than one.
	t = tt.add(keys, slices.Repeat([]use{reading}, len(keys)))
	for _, key := range keys {
		for _, c := range tt.claims[key] {
			if c.use == reading && !c.hasCome {
				t.place = min(t.place, c.place)
			}
		}
	}

	t.readID, t.expiry = id, time.AfterFunc(d, func() { tt.end(t) })
	tt.reads[id] = t
	tt.numReads.Add(1)
	return t
}
