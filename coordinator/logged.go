package coordinator

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"

	"starling/store/datatype"
	"starling/store/object"
	"starling/store/version"
)

// This file applies writes to maps and counters, whose plans have Logged set. Any node may apply
// such a write unless it finds the write's ID in the key's log or in an owner's record. If a node
// misses another run of the write, the runs still count once; see docs/design/maps.md.

// A recordLookup merges the idempotency records and notes that the replicas return during a read.
// It has one record for each tag. A nil lookup requests no records.
type recordLookup struct {
	tags    []datatype.Tag
	records []datatype.Record
	// ignoresNotes is true if the records must hold only the verdicts of ballots.
	ignoresNotes bool
}

func (l *recordLookup) wantedTags() []datatype.Tag {
	if l == nil {
		return nil
	}
	return l.tags
}

// add merges a replica's response. It ignores a malformed record, which can only cause a duplicate
// run.
func (l *recordLookup) add(o object.Object, found []TaggedRecord) {
	for i, tag := range l.wantedTags() {
		if !l.ignoresNotes {
			l.records[i] = l.records[i].WithNotes(o, tag)
		}

		if k := slices.IndexFunc(found, func(r TaggedRecord) bool { return r.Tag == tag }); k >= 0 {
			if r, err := datatype.DecodeRecord(found[k].Record); err == nil {
				l.records[i] = l.records[i].Merge(r)
			}
		}
	}
}

// readRecords returns the records that this node has of the given tags. It must be called after the
// key was read, because an ID moves from the key's log to the record.
func (c *Coordinator) readRecords(ref object.Ref, tags []datatype.Tag) (found []TaggedRecord, _ error) {
	for _, tag := range tags {
		switch encoded, err := c.replica.Records().Get(ref, uint64(tag)); {
		case err != nil:
			return nil, err
		case len(encoded) > 0:
			found = append(found, TaggedRecord{tag, encoded})
		}
	}
	return found, nil
}

// site returns the ID under which this cluster notes its operations. It caches the ID, because
// reading the store's identity can wait for a sync.
func (c *Coordinator) site() datatype.Site {
	if c.siteID.Load() == 0 {
		cluster := c.replica.Meta().Identity().Cluster
		c.siteID.Store(binary.BigEndian.Uint64(cluster[:]))
	}
	return datatype.Site(c.siteID.Load())
}

// runLogged executes a write to a map or counter, at an owner or at a fallback.
func (p *put) runLogged(ctx context.Context, t datatype.Type, plan datatype.Plan) (PutResult, error) {
	if err := p.readLogged(ctx, plan, p); err != nil {
		return PutResult{}, err
	}

	rows := p.c.opts.Admission.Hold()
	defer rows.Release()
	rows.Add(p.prior.Object.Size())

	return p.run(ctx, func() (object.WriteResult, error) {
		w, err := p.applyLogged(ctx, t, plan)

		// If the log is full although a majority is up, the write waits for room. It must then look
		// up its ID again, because settling may have removed the note of another run.
		for errors.Is(err, datatype.ErrBusy) && p.awaitSettled(ctx) {
			if err = p.readLogged(ctx, plan, p); err == nil {
				w, err = p.applyLogged(ctx, t, plan)
			}
		}

		if err == nil {
			p.c.settler.observeBacklog(p.ref, p.updated.Backlog)
		}
		return w, err
	})
}

// readLogged reads the key into p.prior, looks up the records that the given writes need, and sets
// their targets. The writes are either p itself, or the members of the group that p executes.
func (p *put) readLogged(ctx context.Context, plan datatype.Plan, writes ...*put) error {
	if err := p.readWithIDs(ctx, plan, writes); err != nil {
		return err
	}
	return p.lookUpVerdicts(ctx, plan, writes)
}

// lookUpVerdicts sets [datatype.Target.Verdicts]. It reads again only if the context of a write
// covers a run that may have lost.
func (p *put) lookUpVerdicts(ctx context.Context, plan datatype.Plan, writes []*put) error {
	var contested []datatype.Tag
	for _, w := range writes {
		contested = append(contested, datatype.ContestedTags(p.prior.Object, w.req.Context, p.target.Site)...)
	}
	if len(contested) == 0 {
		return nil
	}

	slices.Sort(contested)
	verdicts := map[datatype.Tag]datatype.Record{}

	for tags := range slices.Chunk(slices.Compact(contested), MaxSettleBatch) {
		lookup := &recordLookup{tags: tags, records: make([]datatype.Record, len(tags)), ignoresNotes: true}
		if err := p.readPrior(ctx, plan, lookup); err != nil {
			return err
		}

		for i, tag := range tags {
			verdicts[tag] = lookup.records[i]
		}
	}

	for _, w := range writes {
		w.target.Verdicts = verdicts
	}
	return nil
}

// readWithIDs reads the key, and looks up the IDs of the writes.
//
// A lookup at a majority finds an ID that was forgotten before the lookup began. If the read
// returns a state that has forgotten further runs, the lookup may have raced with their ballot, and
// is repeated.
func (p *put) readWithIDs(ctx context.Context, plan datatype.Plan, writes []*put) error {
	p.target = datatype.Target{Site: p.c.site(), Reach: datatype.ReachedNoOwner}
	if !plan.Repeatable {
		err := p.readPrior(ctx, plan, nil)
		for _, w := range writes {
			w.target = p.target
		}
		return err
	}

	checked, err := p.c.read(p.ref, p.pl, p.asFallback)
	if err != nil {
		return err
	}

	lookup := &recordLookup{records: make([]datatype.Record, len(writes))}
	for _, w := range writes {
		lookup.tags = append(lookup.tags, datatype.TagOf(w.req.ID))
	}

	lookup.add(checked, nil)
	err = p.readPrior(ctx, plan, lookup)

	read := p.prior.Object
	if err == nil && datatype.HasForgottenSince(read, checked) {
		err = p.readPrior(ctx, plan, lookup)
	}

	for i, w := range writes {
		w.target = p.target
		w.target.Read, w.target.Record = &read, lookup.records[i]
	}
	return err
}

// readPrior merges the result of one read into p.prior, and updates p.target.Reach.
func (p *put) readPrior(ctx context.Context, plan datatype.Plan, lookup *recordLookup) error {
	res, err := p.c.readBefore(ctx, p.req, plan, len(p.pl.Owners), lookup)
	p.prior.Object = object.Merge(p.prior.Object, res.Object)

	// A client that asks for a single replica while a majority is up has chosen to miss writes.
	owners := res.Received - res.Hinted
	switch {
	case res.hasOwnerMajority, owners >= res.Required && p.pl.OwnerMajority().IsMetBy(p.c.isUsable):
		p.target.Reach = datatype.ReachedMajority
	case owners > 0 || !p.asFallback:
		p.target.Reach = min(p.target.Reach, datatype.ReachedMinority)
	}

	return err
}

// applyLogged updates this node's replica of the key, or its hint if it is a fallback.
func (p *put) applyLogged(ctx context.Context, t datatype.Type, plan datatype.Plan) (w object.WriteResult, err error) {
	update := func(o object.Object, dot version.Dot) (version.Vector, object.Sibling, error) {
		p.nowMS = p.c.nowMS()
		return p.update(t, plan, o, dot)
	}

	if p.asFallback {
		w, err = p.c.replica.UpdateHint(p.replicas[p.self], p.ref, p.pl.Hash, update)
	} else {
		w, err = p.updateLocal(batchOf(ctx), object.OpID{}, update)
	}

	if errors.Is(err, datatype.ErrUnchanged) {
		// The write is a retry. Replicate the earlier run, which may be on a single node.
		w, err = p.storePrior()
		w.Dot = p.updated.Sibling.Dot
	}
	return w, err
}

// storePrior merges the result of the preceding read into this node's replica or hint.
func (p *put) storePrior() (object.WriteResult, error) {
	if p.asFallback {
		return p.c.replica.MergeHint(p.replicas[p.self], p.ref, p.pl.Hash, p.prior.Object)
	}
	return p.c.replica.Merge(p.ref, p.pl.Hash, p.prior.Object)
}

// awaitSettled settles the key, and reports whether that has succeeded before ctx ended.
func (p *put) awaitSettled(ctx context.Context) bool {
	if !p.c.canSettle(p.pl) {
		return false
	}

	// The notes may be in the replicas that were read, and not yet in this node's replica.
	if _, err := p.storePrior(); err != nil {
		return false
	}
	return p.c.settler.settle(ctx, p.ref, nil) == nil && ctx.Err() == nil
}
