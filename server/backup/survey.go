package backup

// This file decides whom a job asks, and what it does when they fail.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"starling/internal/rpc"
	"starling/internal/words"
	"starling/ring"
	"starling/store/replica"
)

const (
	// callTimeout bounds a request to a member.
	callTimeout = 20 * time.Second
	// A member that answers surveys, but fails maxStrikes times in one step, is left out for shunFor.
	maxStrikes = 3
	shunFor    = time.Minute
	// surveyAgain is when members that were missed get another chance.
	surveyAgain = 5 * time.Second
)

var errNoQuorum = errors.New("too few replicas answer")

// memberError is a request that failed.
type memberError struct {
	id   ring.NodeID
	name string
	err  error
}

func (e *memberError) Error() string { return e.name + ": " + e.err.Error() }
func (e *memberError) Unwrap() error { return e.err }

// ask sends a request to a member, which may be this node. Its error is a [*memberError].
func ask[Q, A any](ctx context.Context, s *Service, m *rpc.Method[Q, A], id ring.NodeID, q Q) (a A, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if id == s.opts.Replica.Self() {
		err = rpc.Dispatch(ctx, s.handlers, m.Endpoint, &q, &a)
	} else {
		a, err = m.Call(ctx, s.opts.Peers, id, q)
	}
	if err != nil {
		return a, &memberError{id, s.opts.PeerName(id), err}
	}
	return a, nil
}

// askAll sends each of some members its request, all at once.
func askAll[Q, A any](ctx context.Context, s *Service, m *rpc.Method[Q, A], ids []ring.NodeID, request func(ring.NodeID) Q) ([]A, []error) {
	answers, errs := make([]A, len(ids)), make([]error, len(ids))
	var asking sync.WaitGroup
	for i, id := range ids {
		q := request(id)
		asking.Go(func() { answers[i], errs[i] = ask(ctx, s, m, id, q) })
	}
	asking.Wait()
	return answers, errs
}

// survey is where the data is under one view. It does not change.
type survey struct {
	view    *ring.View
	at      time.Time
	members map[ring.NodeID]holdings
	// missed says why the other members do not take part.
	missed map[ring.NodeID]error
}

// The places in which a key may be, in the order of reading (invariant 1).
const (
	leaversHints = iota
	otherHints
	keepersRows // the owners come first
	formerRows
)

// places has the members to ask in each of them.
type places [formerRows + 1][]ring.NodeID

// places are those of a partition. It fails with errNoQuorum if the owners that are missed could
// be all who have a quorum's write.
func (v *survey) places(partition uint32) (at places, err error) {
	pl, leaving := v.view.Placement(int(partition)), false
	for id := range v.members {
		leaving = leaving || v.view.IsDraining(id)
	}
	for id, h := range v.members {
		if _, hinted := slices.BinarySearch(h.Hints, partition); v.view.IsDraining(id) {
			at[leaversHints] = append(at[leaversHints], id)
		} else if hinted || leaving {
			at[otherHints] = append(at[otherHints], id)
		}
		if _, held := slices.BinarySearch(h.Rows, partition); held && !pl.IsWriter(id) {
			at[formerRows] = append(at[formerRows], id)
		}
	}
	at[keepersRows] = slices.DeleteFunc(pl.AppendWriters(nil), func(id ring.NodeID) bool { return v.missed[id] != nil })
	return at, v.require(partition, pl.Owners, max(1, (len(pl.Owners)+1)/2))
}

// require fails unless so many of some members take part.
func (v *survey) require(partition uint32, of []ring.NodeID, least int) error {
	var missed []error
	for _, id := range of {
		if err := v.missed[id]; err != nil {
			missed = append(missed, err)
		}
	}
	if have := len(of) - len(missed); have < least {
		return fmt.Errorf("%w for partition %d, %d where it takes %d: %v", errNoQuorum, partition, have, least, missed)
	}
	return nil
}

// cluster is a job's access to the members. It is safe for concurrent use.
type cluster struct {
	*job
	turn chan struct{} // held during a survey; guards what follows

	latest       *survey
	shunned      map[ring.NodeID]shunning
	missed       map[string]bool // by name, in steps that succeeded
	missedAtOnce int
}

type shunning struct {
	until time.Time
	why   error
}

func newCluster(j *job) *cluster {
	return &cluster{job: j, turn: make(chan struct{}, 1), shunned: map[ring.NodeID]shunning{}, missed: map[string]bool{}}
}

func (c *cluster) lock() (unlock func()) {
	c.turn <- struct{}{}
	return func() { <-c.turn }
}

// survey is one of the view in force.
func (c *cluster) survey(ctx context.Context) (*survey, error) {
	defer c.lock()()
	view := c.opts.Replica.View()
	if v := c.latest; v != nil && v.view == view && (len(v.missed) == 0 || time.Since(v.at) < surveyAgain) {
		return v, nil
	}
	v := &survey{view: view, members: map[ring.NodeID]holdings{}, missed: map[ring.NodeID]error{}}
	var ids []ring.NodeID
	for _, m := range view.Ring().Members() {
		switch s := c.shunned[m.ID]; {
		case time.Now().Before(s.until):
			v.missed[m.ID] = s.why
		case !c.opts.Membership.Alive(m.ID):
			v.missed[m.ID] = fmt.Errorf("%s is down", c.opts.PeerName(m.ID))
		default:
			ids = append(ids, m.ID)
		}
	}
	answers, errs := askAll(ctx, c.Service, surveyMethod, ids, func(ring.NodeID) uint64 { return view.Epoch() })
	for i, id := range ids {
		switch err := errs[i]; {
		case err == nil:
			v.members[id] = answers[i]
		case errors.Is(err, rpc.ErrUnreachable):
			v.missed[id] = err
		default:
			return nil, err
		}
	}
	v.at, c.latest = time.Now(), v
	return v, nil
}

// step runs do with a survey, and again with a new one for as long as members make it fail.
func (c *cluster) step(ctx context.Context, do func(*survey) error) error {
	strikes := map[ring.NodeID]int{}
	return c.retry(ctx, func() error {
		v, err := c.survey(ctx)
		if err == nil {
			err = do(v)
		}
		failed, _ := errors.AsType[*memberError](err)
		if failed != nil && errors.Is(failed, replica.ErrStaleRing) {
			c.refresh(ctx, failed.id)
			failed = nil
		}
		defer c.lock()()
		switch {
		case err == nil:
			c.missedAtOnce = max(c.missedAtOnce, len(v.missed))
			for id := range v.missed {
				c.missed[c.opts.PeerName(id)] = true
			}
			return nil
		case errors.Is(err, errNoQuorum):
			clear(c.shunned)
		case failed != nil:
			if strikes[failed.id]++; strikes[failed.id] >= maxStrikes {
				c.shunned[failed.id] = shunning{time.Now().Add(shunFor), failed}
			}
		}
		c.latest = nil
		return err
	})
}

// refresh exchanges maps with a member. If that fails, so does the next request.
func (c *cluster) refresh(ctx context.Context, id ring.NodeID) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if id != c.opts.Replica.Self() {
		_ = c.opts.Membership.Refresh(ctx, id)
	}
}

// missedNames are those of the members that some step did without, once all steps have ended.
func (c *cluster) missedNames() []string { return slices.Sorted(maps.Keys(c.missed)) }

// noteMissed tells the operator of them, and what follows.
func (c *cluster) noteMissed(consequence string) {
	if len(c.missed) > 0 {
		c.note("%s did not take part throughout. %s", words.List(c.missedNames()), consequence)
	}
}
