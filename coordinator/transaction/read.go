package transaction

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"time"

	"starling/coordinator/paxos"
	"starling/coordinator/route"
	"starling/internal/invariant"
	"starling/internal/sleep"
	"starling/store/datatype/register"
)

// A ReadRequest asks for the values that distinct keys have at one instant.
type ReadRequest struct {
	// Keys has 1 to [MaxKeys] elements.
	Keys []register.Key
	// OmitsValues leaves out the bytes of the values.
	OmitsValues bool
	// NeverBlocks makes the read fail with [route.ErrContended] if it would have to delay writes.
	NeverBlocks bool
	// Hold is as in [Request].
	Hold func(i, bytes int) error
}

// Read returns the decision of a read for each key. ctx and the errors are as for [Service.Commit].
func (s *Service) Read(ctx context.Context, req ReadRequest) ([]paxos.Decision, error) {
	values, err := s.readUntilStable(ctx, req)
	if err == errUnstable {
		invariant.Rare("transaction: a read locks its keys")
		values, err = s.readLocked(ctx, req)
	}

	switch {
	case err == nil:
		s.results.WithLabelValues("read").Inc()
		return values, nil
	case !req.NeverBlocks: // The caller has another way.
		s.results.WithLabelValues("failed").Inc()
	}
	return nil, err
}

var errUnstable = errors.New("transaction: the keys keep changing")

// readUntilStable reads the keys until it has their values of one instant. It returns errUnstable
// if they keep changing although it has held back their writes.
func (s *Service) readUntilStable(ctx context.Context, req ReadRequest) ([]paxos.Decision, error) {
	r := &reader{s: s, ReadRequest: req, values: make([]paxos.Decision, len(req.Keys))}
	for pass := 0; pass < 2 || pass == 2 && len(r.changed) == 1; pass++ {
		if isStable, err := r.pass(ctx); isStable || err != nil {
			return r.values, err
		}
	}

	if req.NeverBlocks {
		return nil, route.ErrContended
	}
	if err := s.opts.Enable(); err != nil {
		return nil, err
	}

	deadline, _ := ctx.Deadline()
	holding, release := context.WithTimeout(ctx, time.Until(deadline)/2)
	defer release()

	drained := s.holdBackWrites(holding, req.Keys)
	for holding.Err() == nil {
		// Members can order two reads differently, and then never report that they have drained.
		_ = sleep.OrWake(holding, s.turnTime()/2, drained) // The loop checks holding.
		if isStable, err := r.pass(ctx); isStable || err != nil {
			return r.values, err
		}
	}
	return nil, errUnstable
}

// A reader reads its keys in passes. If two passes agree, each key had its value throughout the
// time between them.
type reader struct {
	s *Service
	ReadRequest
	values []paxos.Decision
	// changed lists the keys whose values were new in the last pass. It is empty before a first
	// pass.
	changed []int
	// epoch is this node's epoch before the first pass.
	epoch uint64
}

// pass reads the keys once, and reports whether r.values is now a consistent snapshot.
func (r *reader) pass(ctx context.Context) (isStable bool, _ error) {
	isFirst := len(r.changed) == 0
	if isFirst {
		r.epoch = r.s.epoch()
	}

	hasChanged := make([]bool, len(r.Keys))
	err := r.s.forEach(len(r.Keys), func(i int) error {
		// One busy key is no obstacle. If the others are still the same, they had their values
		// both before and after the last read of this one.
		if len(r.changed) == 1 && r.changed[0] == i {
			return nil
		}

		// The owner omits the bytes of a value that this condition names.
		known := register.Match{Any: r.OmitsValues}
		if version := r.values[i].Version; version != 0 && !isFirst {
			known.Versions = []register.Ballot{version}
		}

		read := register.Change{If: register.Condition{NoneMatch: known}}
		d, err := r.s.opts.Decide(ctx, paxos.Request{Ref: refOf(r.Keys[i]), Change: read})
		if hasChanged[i] = isFirst || d.Mark() != r.values[i].Mark(); err != nil || !hasChanged[i] {
			return err
		}

		if r.values[i] = d; r.Hold != nil {
			return r.Hold(i, d.Value.Size())
		}
		return nil
	})
	if err != nil || len(r.Keys) == 1 {
		return true, err
	}

	r.changed = r.changed[:0]
	for i := range hasChanged {
		if hasChanged[i] {
			r.changed = append(r.changed, i)
		}
	}

	// A key without a last write may have been written, deleted and purged between the passes. No
	// purge happens unless every member has installed a new epoch.
	isUnwritten := func(d paxos.Decision) bool { return d.LastWrite == 0 }
	return len(r.changed) == 0 && (r.s.epoch() == r.epoch || !slices.ContainsFunc(r.values, isUnwritten)), nil
}

func (s *Service) epoch() uint64 {
	if v := s.Replica.View(); v != nil {
		return v.Epoch()
	}
	return 0
}

// readLocked reads the keys in a transaction of checks.
func (s *Service) readLocked(ctx context.Context, req ReadRequest) ([]paxos.Decision, error) {
	change := register.Change{StampMS: s.NowMS()}
	_, _ = rand.Read(change.Value.Op[:]) // rand.Read never fails.

	ops := make([]Operation, len(req.Keys))
	for i, key := range req.Keys {
		read := paxos.Request{Ref: refOf(key), Change: change, IsFirstAttempt: true}
		ops[i] = Operation{Request: read, IsCheck: true, WantsValue: true, OmitsBytes: req.OmitsValues}
	}

	out, err := s.run(ctx, Request{Operations: ops, Hold: req.Hold})
	return out.Results, err
}
