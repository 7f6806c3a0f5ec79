package backup

// This file marks the keys that the cluster may have lost writes of, and reports them in a restore.

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"starling/client/admin"
	"starling/internal/words"
	"starling/ring"
	"starling/server/backup/archive"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/object"
)

// maxNamedLosses is how many keys in doubt a restore names in its notes.
const maxNamedLosses = 20

// lossTracker accumulates the losses that the inventories of one job have shown.
type lossTracker struct {
	partitions, linearizable map[uint32]bool
	keys                     map[object.Ref]bool
}

func newLossTracker() lossTracker {
	return lossTracker{partitions: map[uint32]bool{}, linearizable: map[uint32]bool{}, keys: map[object.Ref]bool{}}
}

func (t lossTracker) add(v *inventory) {
	for p := range v.view.Ring().Config().Partitions {
		pl := v.view.Placement(p)
		needsAll := v.view.ReadQuorum(pl, ring.Demand{Size: ring.Majority}).IsRaised

		switch {
		case v.view.BackupQuorum(pl).InDoubt, needsAll && len(v.missed) > 0:
			t.partitions[uint32(p)] = true
		case v.view.ConsensusQuorum(pl).InDoubt:
			t.linearizable[uint32(p)] = true
		}
	}

	for _, h := range v.members {
		for _, p := range h.LostPartitions {
			t.partitions[p] = true
		}
		for _, ref := range h.LostKeys {
			t.keys[ref] = true
		}
	}
}

// lostKeys returns up to batchKeys of the keys that this node has lost to disk damage, and the
// partitions of all others.
func (s *Service) lostKeys() (named []object.Ref, partitions []uint32) {
	named, partitions = s.opts.Replica.LostKeys().List()
	for len(named) > batchKeys {
		last := len(named) - 1
		partitions = append(partitions, named[last].Partition)
		named = named[:last]
	}
	slices.Sort(partitions)
	return named, slices.Compact(partitions)
}

// markInDoubt records in the manifest which keys were in doubt in any inventory that the backup
// has used. It is called after all partitions have been saved.
func (br *backupRun) markInDoubt() {
	br.mu.Lock()
	defer br.mu.Unlock()

	d, m := br.losses, &br.manifest
	if !slices.ContainsFunc(br.declared.Linearizable(), br.includesBucket) {
		clear(d.linearizable)
	}

	maps.DeleteFunc(d.linearizable, func(p uint32, _ bool) bool { return d.partitions[p] })
	m.Doubts = archive.Doubts{
		Partitions:   slices.Sorted(maps.Keys(d.partitions)),
		Linearizable: slices.Sorted(maps.Keys(d.linearizable)),
	}

	for ref := range d.keys {
		if br.includesBucket(ref.Bucket) {
			m.Doubts.Keys = append(m.Doubts.Keys, archive.InDoubtKey(ref.Bucket, ref.Key))
		}
	}

	slices.SortFunc(m.Doubts.Keys, slices.Compare)
	m.PartitionsInDoubt = len(d.partitions) + len(d.linearizable)
	m.KeysInDoubt = len(m.Doubts.Keys)
	br.noteInDoubt(m.Backup, "See starling doctor.")
}

// noteInDoubt adds a note if the backup has keys in doubt, followed by advice.
func (j *job) noteInDoubt(b admin.Backup, advice string) {
	if b.HasKeysInDoubt() {
		j.addNote(
			"The backup has keys in doubt (%s and %s). The cluster may have lost their latest writes, "+
				"so they may be outdated or missing. %s",
			words.Count(b.PartitionsInDoubt, "partition"), words.Count(b.KeysInDoubt, "single key"), advice)
	}
}

// doubtError returns an error if the backup may lack keys that the restore was meant to write.
func (r *restoreRun) doubtError() error {
	isSelected := func(entry []byte) bool {
		stored, key, _ := strings.Cut(string(entry), "/")
		return r.destinations[stored] != nil && r.matchesPrefix(key)
	}

	d := r.manifest.Doubts
	hasDoubts := len(d.Partitions) > 0 || slices.ContainsFunc(d.Keys, isSelected)
	for _, b := range r.destinations {
		hasDoubts = hasDoubts || len(d.Linearizable) > 0 && b.Properties.Mode == datatype.Linearizable
	}

	if !hasDoubts {
		return nil
	}
	return fmt.Errorf("backup %s was restored, but it may lack keys that its cluster had lost; "+
		"restore an earlier backup to fill them in", r.manifest.ID)
}

// countInDoubt counts and names the keys that were restored although they are in doubt.
func (r *restoreRun) countInDoubt(keys []savedKey, outcomes []outcome) {
	for i, k := range keys {
		if o := outcomes[i]; o != restored && o != merged || !r.manifest.IsInDoubt(k.dest.saved, k.key) {
			continue
		}

		var n int64
		r.update(func(s *admin.BackupJob) { s.InDoubt++; n = s.InDoubt })
		if name, _, _ := bucket.ParseStoredName(k.dest.saved); n <= maxNamedLosses {
			r.addNote("The key %.200q of bucket %s was in doubt when it was backed up.", k.key, name)
		} else {
			r.addNote("Only the first %s in doubt are named.", words.Count(maxNamedLosses, "key"))
		}
	}
}
