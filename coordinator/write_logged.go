package coordinator

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"

	"starling/internal/invariant"
	"starling/store/datatype"
	"starling/store/object"
)

// loggedProtocol executes a write to a value with a log, such as a map or counter. Any node may
// apply the write unless it finds the write's ID in the key's log or in an owner's record. If a
// node misses another run of the write, the runs still count once; see settle.go and
// docs/design/maps.md.
type loggedProtocol struct{ readFirstProtocol }

// runAtOwner lets the write share the steps of runAlone with other writes that wait for its key.
func (l loggedProtocol) runAtOwner(ctx context.Context, a *attempt) (PutResult, error) {
	return a.combine(ctx, l)
}

// runAtFallback takes the same steps as an owner does, but within a hint.
func (l loggedProtocol) runAtFallback(ctx context.Context, a *attempt) (PutResult, error) {
	return l.runAlone(ctx, a)
}

// runAlone reads the key and the records of the write's ID, applies the write, replicates it, and
// tells the settler how full the log is.
func (l loggedProtocol) runAlone(ctx context.Context, a *attempt) (PutResult, error) {
	if err := l.read(ctx, a, a); err != nil {
		return PutResult{}, err
	}

	rows := a.c.opts.Admission.Hold()
	defer rows.Release()
	rows.Add(a.prior.Size())

	return a.newPut().run(ctx, func(ctx context.Context) (object.WriteResult, error) {
		w, err := a.applyLogged(ctx)

		// If the log is full although a majority is up, the write waits for room. It must then look
		// up its ID again, because settling may have removed the note of another run.
		for errors.Is(err, datatype.ErrBusy) && a.awaitSettled(ctx) {
			if err = l.read(ctx, a, a); err == nil {
				w, err = a.applyLogged(ctx)
			}
		}

		if err == nil {
			a.c.settler.observeBacklog(a.ref, a.updated.Backlog)
		}
		return w, err
	})
}

// read reads the key into a.prior, looks up the records that the given writes need, and sets
// their targets. The writes are either the attempt itself, or the members of its group.
func (loggedProtocol) read(ctx context.Context, a *attempt, writes ...*attempt) error {
	if err := a.readWithIDs(ctx, writes); err != nil {
		return err
	}
	return a.lookUpVerdicts(ctx, writes)
}

// lookUpVerdicts sets [datatype.Target.Verdicts]. It reads again only if the context of a write
// covers a run that may have lost.
func (a *attempt) lookUpVerdicts(ctx context.Context, writes []*attempt) error {
	var contested []datatype.Tag
	for _, w := range writes {
		contested = append(contested, datatype.ContestedTags(a.prior, w.req.Context, a.target.Site)...)
	}
	if len(contested) == 0 {
		return nil
	}

	slices.Sort(contested)
	verdicts := map[datatype.Tag]datatype.Record{}

	for tags := range slices.Chunk(slices.Compact(contested), MaxSettleBatch) {
		lookup := &recordLookup{tags: tags, records: make([]datatype.Record, len(tags)), ignoresNotes: true}
		if err := a.readPrior(ctx, lookup); err != nil {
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
func (a *attempt) readWithIDs(ctx context.Context, writes []*attempt) error {
	a.target = datatype.Target{Site: a.c.site(), Reach: datatype.ReachedNoOwner}
	if !a.plan.Repeatable {
		err := a.readPrior(ctx, nil)
		for _, w := range writes {
			w.target = a.target
		}
		return err
	}

	checked, err := a.c.read(a.ref, a.pl, a.asFallback)
	if err != nil {
		return err
	}

	lookup := &recordLookup{records: make([]datatype.Record, len(writes))}
	for _, w := range writes {
		lookup.tags = append(lookup.tags, datatype.TagOf(w.req.ID))
	}

	lookup.add(checked, nil)
	err = a.readPrior(ctx, lookup)

	read := a.prior
	if err == nil && datatype.HasForgottenSince(read, checked) {
		invariant.Rare("map: the lookup of an ID races with a ballot")
		err = a.readPrior(ctx, lookup)
	}

	for i, w := range writes {
		w.target = a.target
		w.target.Read, w.target.Record = &read, lookup.records[i]
	}
	return err
}

// readPrior merges the result of one read into a.prior, and updates a.target.Reach.
func (a *attempt) readPrior(ctx context.Context, lookup *recordLookup) error {
	res, err := a.readBefore(ctx, a.plan.Read, lookup)
	a.prior = object.Merge(a.prior, res.Object)

	// A client that asks for a single replica while a majority is up has chosen to miss writes.
	owners := res.Received - res.Hinted
	switch {
	case res.hasOwnerMajority, owners >= res.Required && a.pl.OwnerMajority().IsMetBy(a.c.peers.IsUsable):
		a.target.Reach = datatype.ReachedMajority
	case owners > 0 || !a.asFallback:
		a.target.Reach = min(a.target.Reach, datatype.ReachedMinority)
	}

	return err
}

// applyLogged updates this node's replica of the key, or its hint if it is a fallback.
func (a *attempt) applyLogged(ctx context.Context) (w object.WriteResult, err error) {
	if a.asFallback {
		w, err = a.c.replica.UpdateHint(a.pl.Owners[a.self], a.ref, a.pl.Hash, a.update)
	} else {
		w, err = a.updateLocal(batchOf(ctx), object.OpID{}, a.update)
	}

	if errors.Is(err, datatype.ErrUnchanged) {
		// The write is a retry. Replicate the earlier run, which may be on a single node.
		w, err = a.storePrior()
		w.Dot = a.updated.Sibling.Dot
	}
	return w, err
}

// awaitSettled settles the key, and reports whether that has succeeded before ctx ended.
func (a *attempt) awaitSettled(ctx context.Context) bool {
	if !a.c.canSettle(a.pl) {
		return false
	}

	// The notes may be in the replicas that were read, and not yet in this node's replica.
	if _, err := a.storePrior(); err != nil {
		return false
	}
	return a.c.settler.settle(ctx, a.ref, nil) == nil && ctx.Err() == nil
}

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
