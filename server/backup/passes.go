package backup

// This file decides which passes over the partitions a backup makes, and what each of them reads.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"starling/client/admin"
	"starling/internal/invariant"
	"starling/internal/sleep"
	"starling/internal/words"
	"starling/ring"
	"starling/store/bucket"
	"starling/store/datatype/register"
	"starling/store/object"
)

// A backup fails once it has lost minInstants instants, and has kept losing them for retryTimeout.
const minInstants = 2 * maxBlamed

// notOneInstant is the note about a backup that has no instant.
const notOneInstant = "This backup is not of one instant, because a member ran an earlier release. " +
	"It may have a write without an earlier write, or only a part of a transaction."

// saveAll saves every partition as of one instant, unless some member's release cannot take one.
//
// If an instant is lost, the parts that were written remain useful. The run completes them from the
// current rows, which needs no snapshot. The next instant then has to last only for an incremental
// pass.
func (br *backupRun) saveAll(ctx context.Context) error {
	var giveUpAt time.Time
	for attempt := 1; ; attempt++ {
		if names := br.opts.OldMembers(); len(names) > 0 {
			br.addNote("%s Take another backup once you have upgraded %s.", notOneInstant, words.List(names))
			return br.saveCurrent(ctx)
		}

		err := br.saveInstant(ctx)
		lost, isLost := errors.AsType[*lostInstantError](err)
		if !isLost {
			return err
		}
		if attempt >= minInstants && time.Now().After(giveUpAt) {
			return fmt.Errorf("none of %d snapshots lasted until the backup had read it: %w; "+
				"take another backup, which will resume this one", attempt, lost)
		}

		invariant.Rare("backup: an instant is lost")
		br.addNote("The backup moved to a later instant, because a snapshot was lost (%v).", br.blame(lost.cause))
		if err := br.pass(ctx, func(p int) bool { return !br.isSaved[p] }); err != nil {
			return err
		}

		if br.due = nil; attempt == 1 {
			giveUpAt = time.Now().Add(retryTimeout)
		}
		if sleep.For(ctx, retryBackoff.Delay(attempt)) != nil {
			return context.Cause(ctx)
		}
	}
}

func everyPartition(int) bool { return true }

// saveCurrent saves every partition from the current rows.
func (br *backupRun) saveCurrent(ctx context.Context) error {
	if err := br.pass(ctx, everyPartition); err != nil {
		return err
	}

	// Take another inventory, because the loss of a key does not invalidate the previous one.
	br.latest = nil
	err := br.step(ctx, func(*inventory) error { return nil })

	// Include buckets that were declared during the run, because restoring their objects requires
	// their conflict mode.
	br.declared = slices.Concat(br.registry, br.opts.Replica.Buckets())
	return err
}

// saveInstant takes an instant, and saves every partition from it.
func (br *backupRun) saveInstant(ctx context.Context) error {
	in, err := br.takeInstant(ctx)
	if err != nil {
		return err
	}

	br.useRegistry(in.registry)
	br.missed, br.maxMissed, br.losses = map[string]bool{}, 0, newLossTracker()
	br.losses.add(in.inventory)
	if err := br.withInstant(ctx, in, func() error { return br.pass(ctx, everyPartition) }); err != nil {
		return err
	}

	br.update(func(s *admin.BackupJob) { s.Instant = in.time })
	br.mu.Lock()
	defer br.mu.Unlock()

	br.declared = in.registry
	br.manifest.Instant, br.manifest.BeganEpoch = in.time, in.view.Epoch()
	return nil
}

// useRegistry selects the incarnations of the buckets that the run saves.
func (br *backupRun) useRegistry(g bucket.Registry) {
	br.registry, br.onlyBuckets = g, nil
	for _, name := range br.manifest.SelectedBuckets {
		br.onlyBuckets = append(br.onlyBuckets, g.Find(name).StoredName())
	}
}

// pass brings the parts of the selected partitions up to date.
func (br *backupRun) pass(ctx context.Context, isSelected func(partition int) bool) (err error) {
	if br.inventory, err = br.archive.Inventory(ctx); err != nil {
		return err
	}

	base := br.snapshot().Partitions
	var selected []int
	for p := range base {
		if isSelected(p) {
			selected = append(selected, p)
		}
	}

	br.totals, br.dropped = totals{}, map[string]bool{}
	br.update(func(s *admin.BackupJob) { s.Total = s.Done + len(selected) })
	return br.runStepsLimited(ctx, maxActivePartitions, len(selected), func(ctx context.Context, i int) error {
		p := selected[i]
		err := br.save(ctx, uint32(p), base[p])
		br.isSaved[p] = br.isSaved[p] || err == nil
		return err
	})
}

// concludeTransactions replaces each of objects in which a transaction has left anything with its
// value after recovery. The anchors come from the same inventory, whether or not their buckets are
// saved.
func (br *backupRun) concludeTransactions(
	ctx context.Context, v *inventory, refs []object.Ref, objects []object.Object,
) (err error) {
	for i, o := range objects {
		if !register.HasLedger(o) {
			continue
		}

		// A bucket is dropped only after the transactions that committed there have finished.
		anchor := readResult{objects: make([]object.Object, 1)}
		if holder := register.PendingOf(o).Holder; holder != nil && !br.registry.IsDropped(holder.Anchor.Bucket) {
			invariant.Rare("backup: a key has an intent")
			ref := object.Ref{Bucket: holder.Anchor.Bucket, Key: holder.Anchor.Name}
			ref.Partition = uint32(ring.Partition(ref.Bucket, ref.Key, br.partitions()))
			if anchor, err = br.read(ctx, v, []object.Ref{ref}, v.locate); err != nil {
				return err
			}
		}

		key := register.Key{Bucket: refs[i].Bucket, Name: refs[i].Key}
		if objects[i], err = register.Conclude(key, o, anchor.objects[0]); err != nil {
			return fmt.Errorf("the key %.200q of bucket %s: %w", key.Name, key.Bucket, err)
		}
	}

	return nil
}
