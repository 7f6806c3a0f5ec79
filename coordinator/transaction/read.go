package transaction

import (
	"context"
	"crypto/rand"
	"slices"

	"starling/coordinator/paxos"
	"starling/coordinator/route"
	"starling/store/datatype/register"
)

// maxRereads is how often a read checks its values before it locks the keys.
const maxRereads = 2

// A ReadRequest asks for the values that distinct keys have at one instant.
type ReadRequest struct {
	// Keys has 1 to [MaxKeys] elements.
	Keys []register.Key
	// OmitsValues leaves out the bytes of the values.
	OmitsValues bool
	// NeverLocks makes the read fail with [route.ErrContended] if the keys keep changing.
	NeverLocks bool
	// Hold is as in [Request].
	Hold func(i, bytes int) error
}

// Read returns the decision of a read for each key. It writes nothing unless the keys are busy. ctx
// and the errors are as for [Service.Commit].
func (s *Service) Read(ctx context.Context, req ReadRequest) (values []paxos.Decision, err error) {
	values, isStable, err := s.readUntilStable(ctx, req)
	switch {
	case err != nil || isStable:
	case req.NeverLocks:
		return nil, route.ErrContended
	default:
		values, err = s.readLocked(ctx, req)
	}

	if err != nil {
		s.results.WithLabelValues("failed").Inc()
		return nil, err
	}

	s.results.WithLabelValues("read").Inc()
	return values, nil
}

// readUntilStable reads all keys until two passes agree. Each key then had its value throughout the
// time between those passes.
func (s *Service) readUntilStable(
	ctx context.Context, req ReadRequest,
) (values []paxos.Decision, isStable bool, _ error) {
	values = make([]paxos.Decision, len(req.Keys))
	hasChanged := make([]bool, len(req.Keys))
	firstEpoch := s.epoch()

	for pass := range 1 + maxRereads {
		err := s.forEach(len(req.Keys), func(i int) error {
			// The owner omits the bytes of a value that this condition names.
			known := register.Match{Any: req.OmitsValues}
			if version := values[i].Version; version != 0 {
				known.Versions = []register.Ballot{version}
			}

			read := register.Change{If: register.Condition{NoneMatch: known}}
			d, err := s.opts.Decide(ctx, paxos.Request{Ref: refOf(req.Keys[i]), Change: read})
			if hasChanged[i] = pass == 0 || d.Mark() != values[i].Mark(); err != nil || !hasChanged[i] {
				return err
			}

			if values[i] = d; req.Hold != nil {
				return req.Hold(i, d.Value.Size())
			}
			return nil
		})
		if err != nil || len(values) == 1 {
			return values, true, err
		}

		// A key without a last write may have been written, deleted and purged between the passes.
		// No purge happens unless every member has installed a new epoch.
		epoch := s.epoch()
		isUnwritten := func(d paxos.Decision) bool { return d.LastWrite == 0 }
		if !slices.Contains(hasChanged, true) && (epoch == firstEpoch || !slices.ContainsFunc(values, isUnwritten)) {
			return values, true, nil
		}
	}

	return nil, false, nil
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
