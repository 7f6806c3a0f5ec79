package store

import (
	"cmp"
	"maps"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/internal/base"
)

// TableFile describes an sstable file. One file may back several virtual sstables.
type TableFile struct {
	// Number is Pebble's file number, which is stable across restarts. Newer files have higher
	// numbers.
	Number uint64
	Bytes  int64
}

// TableFiles lists the table files that are in use, in ascending order of their numbers.
func (rp *Repairer) TableFiles() ([]TableFile, error) {
	if !rp.engine.gate.enter() {
		return nil, ErrClosed
	}
	defer rp.engine.gate.leave()

	levels, err := rp.engine.db.SSTables()
	if err != nil {
		return nil, base.Wrap("listing tables", err)
	}

	files := make(map[uint64]TableFile)
	for _, t := range slices.Concat(levels...) {
		f := TableFile{Number: uint64(t.BackingSSTNum), Bytes: int64(t.Size)}
		if t.Virtual { // the table is only a part of its file
			if info, err := rp.engine.opts.FS.Stat(rp.engine.tablePath(t)); err == nil {
				f.Bytes = info.Size()
			}
		}
		files[f.Number] = f
	}

	return slices.SortedFunc(maps.Values(files), func(a, b TableFile) int {
		return cmp.Compare(a.Number, b.Number)
	}), nil
}

// VerifyTable checks every block of a table file against its checksum, and reports whether it found
// damage. It bypasses the engine's cache and, on Linux, the page cache. When it returns, the damage
// has either been repaired from an intact copy in the page cache or is listed by
// [Repairer.Damaged]. A file that is no longer in use is not damaged.
//
// VerifyTable calls throttle with the size of each read, at most 256 KiB, and stops if that returns
// an error. After any error the file has not been verified.
func (rp *Repairer) VerifyTable(number uint64, throttle func(bytes int) error) (damaged bool, err error) {
	if !rp.engine.gate.enter() {
		return false, ErrClosed
	}
	defer rp.engine.gate.leave()

	path := rp.engine.tableFilePath(number)
	restored, intact, err := rp.verifyBlocks(path, throttle)
	if !intact && (err == nil || pebble.IsCorruptionError(err)) {
		// A repair excises a damaged block but leaves it in the file, so use inspectTable to
		// distinguish such blocks from new damage. Evict the file from the page cache first, so
		// that inspectTable reads from disk.
		rp.dir.Evict(path)
		damaged, err = rp.inspectTable(path)
	}

	if err != nil {
		files, listErr := rp.TableFiles()
		if listErr == nil && !slices.ContainsFunc(files, func(f TableFile) bool { return f.Number == number }) {
			return false, nil // a compaction has read the file and replaced it
		}
		rp.dir.Errors().Record(err)
		return false, base.Wrap("verifying "+path, err)
	}

	damaged = damaged || restored
	if damaged {
		rp.engine.counts.corruptions.Add(1)
	}
	return damaged, nil
}

// verifyBlocks reads the layout of a table file, and passes it to [disk.Dir.VerifyBlocks].
func (rp *Repairer) verifyBlocks(path string, throttle func(bytes int) error) (restored, intact bool, err error) {
	r, err := rp.engine.openTable(path)
	if err != nil {
		return false, false, err
	}

	layout, err := r.Layout()
	if err := cmp.Or(err, r.Close()); err != nil {
		return false, false, err
	}

	return rp.dir.VerifyBlocks(path, layout, throttle)
}
