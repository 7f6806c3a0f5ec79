package store

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"maps"
	"slices"
	"unsafe"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// The scrub verifies block checksums itself instead of calling Pebble's ValidateBlockChecksums.
// That function decompresses every block, holds a whole block in memory (a block can be as large as
// the largest object), and does not report which blocks failed. Only sstables need to be checked,
// because engineFormat does not support blob files.

const (
	// scrubChunkBytes is the size of one read from the disk, and of the scrub's buffer.
	scrubChunkBytes = 256 << 10
	// directAlignment is the alignment of offsets and memory that direct I/O requires.
	directAlignment = 4096
)

// pageCachedFS is a file system whose page cache can be bypassed. privateFS implements it on Linux.
type pageCachedFS interface {
	// openDirect opens a file for aligned reads that bypass the page cache, or returns nil if that
	// fails. buf is an aligned buffer that it may overwrite.
	openDirect(path string, buf []byte) directReader
	// evict drops a file from the page cache. It is best effort.
	evict(path string)
}

// A directReader reads a file from the disk.
type directReader interface {
	io.ReaderAt
	io.Closer
	// withEvicted returns a view of cached, which reads the same file through the page cache. If
	// the reader has had to evict pages that differed from the disk, the view has their old
	// contents.
	withEvicted(cached io.ReaderAt) io.ReaderAt
}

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
		return nil, wrap("listing tables", err)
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
		if fsys, ok := rp.engine.opts.FS.(pageCachedFS); ok {
			fsys.evict(path)
		}
		damaged, err = rp.inspectTable(path)
	}

	if err != nil {
		files, listErr := rp.TableFiles()
		if listErr == nil && !slices.ContainsFunc(files, func(f TableFile) bool { return f.Number == number }) {
			return false, nil // a compaction has read the file and replaced it
		}
		rp.dir.errs.record(err)
		return false, wrap("verifying "+path, err)
	}

	damaged = damaged || restored
	if damaged {
		rp.engine.counts.corruptions.Add(1)
	}
	return damaged, nil
}

// verifyBlocks reads a table file from the disk. It reports whether it restored a block from the
// page cache, and whether all blocks are intact now.
func (rp *Repairer) verifyBlocks(path string, throttle func(bytes int) error) (restored, intact bool, err error) {
	r, err := rp.engine.openTable(path)
	if err != nil {
		return false, false, err
	}

	layout, err := r.Layout()
	if err := cmp.Or(err, r.Close()); err != nil {
		return false, false, err
	}

	cached, err := rp.dir.readFS().Open(path)
	if err != nil {
		return false, false, err
	}
	defer func() { _ = cached.Close() }() // opened read-only

	// Opening the sstable verified the footer's checksum, but may have read it from the page cache.
	// Save the footer to compare it with the bytes on disk.
	footer := make([]byte, layout.Footer.Length)
	if _, err := cached.ReadAt(footer, int64(layout.Footer.Offset)); err != nil {
		return false, false, err
	}

	var direct directReader
	disk := newChunkReader(cached, throttle)
	if fsys, ok := rp.engine.opts.FS.(pageCachedFS); ok {
		if direct = fsys.openDirect(path, disk.buf); direct != nil {
			defer func() { _ = direct.Close() }() // opened read-only
			disk.file = direct
		}
	}

	intact = true
	for _, e := range extentsOf(layout, footer) {
		err := e.verify(disk)
		if pebble.IsCorruptionError(err) && direct != nil &&
			rp.dir.restoreFromPageCache(path, direct.withEvicted(cached), e) {
			disk.discard()
			if err = e.verify(disk); err == nil {
				restored = true
				rp.log.Error("a block was damaged on disk, and has been restored from the page cache",
					"table", path, "offset", e.start)
			}
		}

		if err != nil && !pebble.IsCorruptionError(err) {
			return false, false, err
		}
		intact = intact && err == nil
	}

	return restored, intact, nil
}

// restoreFromPageCache writes a block back to the disk if the page cache holds an intact copy,
// which may be the last one anywhere. It reports whether it did.
func (d *dataDir) restoreFromPageCache(path string, cached io.ReaderAt, e extent) bool {
	r := newChunkReader(cached, func(int) error { return nil })
	r.exact = true
	if e.verify(r) != nil {
		return false
	}

	f, err := d.fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return false
	}
	err = r.copyTo(io.NewOffsetWriter(f, e.start), e.start, e.end)

	// If a compaction has just deleted the file, the open above recreated it. That is harmless,
	// because Pebble removes obsolete sstables on startup.
	return errors.Join(err, f.Sync(), f.Close()) == nil
}

// An extent is the range of a table file that holds one block with its trailer, or the footer.
type extent struct {
	start, end int64
	// footer is the expected content if the extent is the footer, and nil otherwise.
	footer []byte
}

// extentsOf returns all extents of a table in the order of their offsets.
func extentsOf(l *sstable.Layout, footer []byte) (extents []extent) {
	handles := slices.Concat(l.Index, l.ValueBlock,
		[]block.Handle{
			l.TopIndex, l.RangeDel, l.RangeKey, l.ValueIndex, l.Properties, l.MetaIndex, l.BlobReferenceIndex,
		})

	for _, h := range l.Data {
		handles = append(handles, h.Handle)
	}

	for _, h := range l.Filter {
		handles = append(handles, h.Handle)
	}

	for _, h := range handles {
		if h.Length > 0 {
			extents = append(extents, extent{
				start: int64(h.Offset),
				end:   int64(h.Offset + h.Length + block.TrailerLen),
			})
		}
	}

	slices.SortFunc(extents, func(a, b extent) int { return cmp.Compare(a.start, b.start) })
	return append(extents, extent{int64(l.Footer.Offset), int64(l.Footer.Offset + l.Footer.Length), footer})
}

// verify returns an error that wraps [pebble.ErrCorruption] if the extent is damaged.
func (e extent) verify(r *chunkReader) error {
	want := e.footer
	if want == nil {
		// A block ends with the CRC-32C of all its other bytes, masked as in LevelDB.
		hash := crc32.New(castagnoli)
		if err := r.copyTo(hash, e.start, e.end-crc32.Size); err != nil {
			return err
		}
		sum := hash.Sum32()
		want = binary.LittleEndian.AppendUint32(nil, (sum>>15|sum<<17)+0xa282ead8)
	}

	var got bytes.Buffer
	if err := r.copyTo(&got, e.end-int64(len(want)), e.end); err != nil {
		return err
	}
	if !bytes.Equal(got.Bytes(), want) {
		return pebble.ErrCorruption
	}
	return nil
}

// A chunkReader reads a file in aligned chunks through one fixed buffer.
type chunkReader struct {
	file     io.ReaderAt
	throttle func(bytes int) error
	// exact disables read-ahead, so that a bad sector fails only the reads that include it.
	exact bool
	buf   []byte
	// chunk is the part of buf that holds valid data. offset is its position in the file.
	chunk  []byte
	offset int64
}

func newChunkReader(file io.ReaderAt, throttle func(bytes int) error) *chunkReader {
	buf := make([]byte, scrubChunkBytes+directAlignment)
	skip := -uintptr(unsafe.Pointer(&buf[0])) % directAlignment
	return &chunkReader{file: file, throttle: throttle, buf: buf[skip:][:scrubChunkBytes]}
}

// discard makes the next read go to the file.
func (r *chunkReader) discard() { r.chunk = nil }

// copyTo writes the bytes of the file from start up to end to w.
func (r *chunkReader) copyTo(w io.Writer, start, end int64) error {
	for start < end {
		if start < r.offset || start >= r.offset+int64(len(r.chunk)) {
			if err := r.fill(start, end); err != nil {
				return err
			}
		}

		n, err := w.Write(r.chunk[start-r.offset : min(end-r.offset, int64(len(r.chunk)))])
		if err != nil {
			return err
		}
		start += int64(n)
	}

	return nil
}

// fill reads a chunk that includes the byte at start. The caller needs the bytes up to end.
func (r *chunkReader) fill(start, end int64) error {
	r.offset = start &^ (directAlignment - 1)
	r.chunk = nil
	buf := r.buf
	if r.exact {
		buf = buf[:min(int64(len(buf)), (end-r.offset+directAlignment-1)&^(directAlignment-1))]
	}

	n, err := r.file.ReadAt(buf, r.offset)
	if err := r.throttle(n); err != nil {
		return err
	}

	err = markBadSector(err)
	switch {
	case r.offset+int64(n) > start:
		r.chunk = buf[:n]
		return nil
	case errors.Is(err, io.EOF):
		return pebble.ErrCorruption // the file has been truncated
	case pebble.IsCorruptionError(err) && !r.exact:
		r.exact = true
		return r.fill(start, end)
	}

	return err
}
