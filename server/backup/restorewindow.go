package backup

// This file reads the parts of a backup, and orders their keys for a restore.
//
// A part holds keys of one partition. Under another bucket name, those keys belong to all
// partitions, and inserting them would touch every region of each memtable. A restore therefore
// collects the keys of several parts in a window, and writes them in the order of their partitions.
// restorespool.go extends that order to the whole restore.

import (
	"cmp"
	"context"
	"slices"

	"starling/client/admin"
	"starling/ring"
	"starling/server/backup/archive"
	"starling/store/object"
)

// restoreWindow holds the keys of some parts.
type restoreWindow struct {
	keys  []savedKey
	parts int
	// weight approximates the memory of the parts in bytes. It includes their other buckets,
	// because the objects of a part share one buffer.
	weight int
}

// maxWindowWeight returns the weight at which a window is restored. A job has only one window.
func (s *Service) maxWindowWeight() int { return 2 * s.rangeBytes() }

func objectWeight(key string, o object.Object) int { return keyCost + len(key) + o.Size() }

// restoreParts restores the keys of parts, and counts each part in the job's progress.
func (r *restoreRun) restoreParts(ctx context.Context, parts []archive.Part) (bad badFiles, err error) {
	o := &keyOrder{run: r}
	if o.spool, err = r.newSpool(); err != nil {
		return nil, err
	}
	if o.spool != nil {
		defer func() { _ = o.spool.file.Close() }() // Its contents are of no further use.
	}

	turn := make(chan struct{}, 1) // It guards o.
	bad, err = eachFile(ctx, partNames(parts), func(ctx context.Context, i int) error {
		entries, err := r.readPart(ctx, parts[i])
		switch {
		case err != nil:
			return err
		case len(entries) == 0:
			r.update(func(s *admin.BackupJob) { s.Done++ })
			return nil
		}

		turn <- struct{}{}
		defer func() { <-turn }()
		return o.addPart(ctx, entries)
	})

	r.update(func(s *admin.BackupJob) { s.Done += len(bad) })
	if err == nil && o.spool != nil {
		err = o.spool.drain(ctx, o.addToWindow)
	}
	if err != nil {
		return bad, err
	}
	return bad, r.restoreWindow(ctx, o.window)
}

// readPart returns the live objects of a part, or none if the restore needs none of them.
func (r *restoreRun) readPart(ctx context.Context, p archive.Part) ([]object.Entry, error) {
	// Check the index first, to avoid downloading a part that has none of the selected keys.
	if len(r.destinations) < len(r.manifest.Buckets) || r.request.Prefix != nil {
		if isNeeded, err := r.scanIndex(ctx, p); !isNeeded {
			return nil, err
		}
	}

	entries, err := r.archive.Objects(ctx, p)
	return entries, cmp.Or(err, r.limiter.wait(ctx, p.FileBytes))
}

// A keyOrder holds the keys that have been read but not restored.
type keyOrder struct {
	run    *restoreRun
	window restoreWindow
	spool  *spool // may be nil
	// spooled counts the parts that have been added to the spool.
	spooled int
}

// addPart adds the objects of a part. It may restore these or earlier keys.
func (o *keyOrder) addPart(ctx context.Context, entries []object.Entry) error {
	if o.spool == nil {
		return o.addToWindow(ctx, entries, 1)
	}

	if o.spooled++; o.spooled%spoolProgressShare == 0 {
		o.run.update(func(s *admin.BackupJob) { s.Done++ })
	} else {
		o.spool.parts++
	}

	for _, e := range entries {
		if d := o.run.destinations[e.Ref.Bucket]; d != nil && o.run.matchesPrefix(e.Ref.Key) {
			if err := o.spool.add(d, e); err != nil {
				return err
			}
		}
	}
	if o.spool.size < o.spool.limit {
		return nil
	}
	return o.spool.drain(ctx, o.addToWindow)
}

// addToWindow adds objects that stand for a number of parts, and restores the window if it is full.
func (o *keyOrder) addToWindow(ctx context.Context, entries []object.Entry, parts int) error {
	w := &o.window
	w.parts += parts
	for _, e := range entries {
		w.weight += objectWeight(e.Ref.Key, e.Object)
		if b := o.run.destinations[e.Ref.Bucket]; b != nil {
			w.keys = append(w.keys, savedKey{dest: b, key: e.Ref.Key, object: e.Object})
		}
	}
	if w.weight < o.run.maxWindowWeight() {
		return nil
	}

	full := *w
	*w = restoreWindow{keys: make([]savedKey, 0, len(full.keys))}
	return o.run.restoreWindow(ctx, full)
}

// sharesPerSecond divides the job's rate limit into the largest weight of a share. A job with a low
// limit thus writes in small steps, between which it can be canceled and reports its progress.
const sharesPerSecond = 32

// restoreWindow restores the keys of w, which the workers divide by partition.
func (r *restoreRun) restoreWindow(ctx context.Context, w restoreWindow) error {
	maxWeight := min(int64(w.weight/workers), archive.PartBytes, r.opts.BytesPerSecond/sharesPerSecond)
	shares := splitByPosition(w.keys, int(maxWeight))
	return runConcurrently(ctx, len(shares), func(ctx context.Context, i int) error {
		keys := make([]savedKey, len(shares[i]))
		for n, k := range shares[i] {
			keys[n] = *k.savedKey
		}
		if err := r.restoreKeys(ctx, keys); err != nil {
			return err
		}

		// Each share stands for an equal fraction of the parts.
		r.update(func(s *admin.BackupJob) { s.Done += w.parts*(i+1)/len(shares) - w.parts*i/len(shares) })
		return nil
	})
}

// placedKey is a key with its [ring.Position] in the destination.
type placedKey struct {
	position uint64
	*savedKey
}

// splitByPosition sorts keys by partition, and cuts them into at least one share. A share ends with
// the key that reaches maxWeight.
func splitByPosition(keys []savedKey, maxWeight int) (shares [][]placedKey) {
	sorted := make([]placedKey, len(keys))
	for i, k := range keys {
		sorted[i] = placedKey{ring.Position(k.dest.StoredName(), k.key), &keys[i]}
	}
	slices.SortFunc(sorted, func(a, b placedKey) int { return cmp.Compare(a.position, b.position) })

	first, weight := 0, 0
	for i, k := range sorted {
		if weight += objectWeight(k.key, k.object); weight >= maxWeight && i+1 < len(sorted) {
			shares = append(shares, sorted[first:i+1])
			first, weight = i+1, 0
		}
	}
	return append(shares, sorted[first:])
}
