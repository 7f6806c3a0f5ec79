package disk

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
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
// because the store's Pebble format does not support blob files.

const (
	// ScrubChunkBytes is the size of one read from the disk, and of the scrub's buffer.
	ScrubChunkBytes = 256 << 10
	// directAlignment is the alignment of offsets and memory that direct I/O requires.
	directAlignment = 4096
)

// pageCachedFS is a file system whose page cache can be bypassed. privateFS implements it on Linux.
type pageCachedFS interface {
	// OpenDirect opens a file for aligned reads that bypass the page cache, or returns nil if that
	// fails. buf is an aligned buffer that it may overwrite.
	OpenDirect(path string, buf []byte) DirectReader
	// Evict drops a file from the page cache. It is best effort.
	Evict(path string)
}

// A DirectReader reads a file from the disk.
type DirectReader interface {
	io.ReaderAt
	io.Closer
	// WithEvicted returns a view of cached, which reads the same file through the page cache. If
	// the reader has had to evict pages that differed from the disk, the view has their old
	// contents.
	WithEvicted(cached io.ReaderAt) io.ReaderAt
}

// Evict drops a file from the page cache, if possible.
func (d *Dir) Evict(path string) {
	if fsys, ok := d.opts.FS.(pageCachedFS); ok {
		fsys.Evict(path)
	}
}

// VerifyBlocks reads a table file from the disk. It reports whether it restored a block from the
// page cache, and whether all blocks are intact now.
func (d *Dir) VerifyBlocks(
	path string, layout *sstable.Layout, throttle func(bytes int) error,
) (restored, intact bool, err error) {
	cached, err := d.ReadFS().Open(path)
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

	var direct DirectReader
	disk := newChunkReader(cached, throttle)
	if fsys, ok := d.opts.FS.(pageCachedFS); ok {
		if direct = fsys.OpenDirect(path, disk.buf); direct != nil {
			defer func() { _ = direct.Close() }() // opened read-only
			disk.file = direct
		}
	}

	intact = true
	for _, e := range ExtentsOf(layout, footer) {
		err := e.verify(disk)
		if pebble.IsCorruptionError(err) && direct != nil &&
			d.restoreFromPageCache(path, direct.WithEvicted(cached), e) {
			disk.discard()
			if err = e.verify(disk); err == nil {
				restored = true
				d.opts.Logger.Error("a block was damaged on disk, and has been restored from the page cache",
					"table", path, "offset", e.Start)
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
func (d *Dir) restoreFromPageCache(path string, cached io.ReaderAt, e Extent) bool {
	r := newChunkReader(cached, func(int) error { return nil })
	r.exact = true
	if e.verify(r) != nil {
		return false
	}

	f, err := d.opts.FS.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return false
	}
	err = r.copyTo(io.NewOffsetWriter(f, e.Start), e.Start, e.End)

	// If a compaction has just deleted the file, the open above recreated it. That is harmless,
	// because Pebble removes obsolete sstables on startup.
	return errors.Join(err, f.Sync(), f.Close()) == nil
}

// An Extent is the range of a table file that holds one block with its trailer, or the footer.
type Extent struct {
	Start, End int64
	// footer is the expected content if the extent is the footer, and nil otherwise.
	footer []byte
}

// ExtentsOf returns all extents of a table in the order of their offsets.
func ExtentsOf(l *sstable.Layout, footer []byte) (extents []Extent) {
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
			extents = append(extents, Extent{
				Start: int64(h.Offset),
				End:   int64(h.Offset + h.Length + block.TrailerLen),
			})
		}
	}

	slices.SortFunc(extents, func(a, b Extent) int { return cmp.Compare(a.Start, b.Start) })
	return append(extents, Extent{int64(l.Footer.Offset), int64(l.Footer.Offset + l.Footer.Length), footer})
}

// verify returns an error that wraps [pebble.ErrCorruption] if the extent is damaged.
func (e Extent) verify(r *chunkReader) error {
	want := e.footer
	if want == nil {
		// A block ends with the CRC-32C of all its other bytes.
		hash := crc32.New(castagnoli)
		if err := r.copyTo(hash, e.Start, e.End-crc32.Size); err != nil {
			return err
		}
		want = binary.LittleEndian.AppendUint32(nil, maskChecksum(hash.Sum32()))
	}

	var got bytes.Buffer
	if err := r.copyTo(&got, e.End-int64(len(want)), e.End); err != nil {
		return err
	}
	if !bytes.Equal(got.Bytes(), want) {
		return pebble.ErrCorruption
	}
	return nil
}

// maskChecksum applies LevelDB's mask to a CRC, as Pebble does before it stores the CRC.
func maskChecksum(sum uint32) uint32 { return (sum>>15 | sum<<17) + 0xa282ead8 }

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
	buf := make([]byte, ScrubChunkBytes+directAlignment)
	skip := -uintptr(unsafe.Pointer(&buf[0])) % directAlignment
	return &chunkReader{file: file, throttle: throttle, buf: buf[skip:][:ScrubChunkBytes]}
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

	err = MarkBadSector(err)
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
