package backup

// This file sorts more keys than fit into a window.
//
// A window that spans all partitions overlaps everything that the restore has written before, so
// the stores compact the same rows again and again. A large restore therefore distributes its keys
// over bins in a temporary file, and then restores one narrow range of partitions after the other.

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"starling/ring"
	"starling/store"
	"starling/store/object"
	"starling/store/varint"
)

const (
	// A spool has 1<<spoolBits bins, which divide the ring evenly.
	spoolBits = 7
	// A spool is worthwhile from the size of minSpoolWindows windows. It holds up to
	// maxSpoolWindows, which is 8 GiB, and uses at most 1/spoolShare of the disk's room.
	minSpoolWindows, maxSpoolWindows, spoolShare = 4, 512, 4
	// Spooling counts as 1/spoolProgressShare of a restore's progress.
	spoolProgressShare = 8
)

var errSpoolDamaged = errors.New("its checksum is wrong")

// A spool holds objects of a backup, grouped by their position in the destination.
type spool struct {
	file store.TempFile
	// size is the size of the file, and limit is the size at which the spool should be drained.
	size, limit int64
	chunkBytes  int
	bins        [1 << spoolBits]spoolBin
	// parts counts the parts in the spool that the job's progress does not include yet.
	parts int
}

// A spoolBin holds the entries for one range of the ring. Each entry is the length and the bytes of
// its bucket, its key and its object.
type spoolBin struct {
	written []spoolChunk
	pending []byte
}

// A spoolChunk is a part of the file.
type spoolChunk struct {
	offset   int64
	size     int
	checksum uint32
}

// newSpool returns an empty spool, or nil if this restore has no use or no room for one.
func (r *restoreRun) newSpool() (*spool, error) {
	var movedBytes int64
	for _, b := range r.manifest.Buckets {
		d := r.destinations[r.manifest.Registry.Find(b.Name).StoredName()]
		if d != nil && d.isRehashed() {
			movedBytes += b.Bytes + keyCost*b.Keys
		}
	}

	limit := r.spoolLimit()
	if r.request.DryRun || min(movedBytes, limit) < int64(minSpoolWindows*r.maxWindowWeight()) {
		return nil, nil
	}

	file, err := r.opts.Replica.CreateTemp()
	if err != nil {
		return nil, fmt.Errorf("create a temporary file: %w", err)
	}
	return &spool{file: file, limit: limit, chunkBytes: r.maxWindowWeight() >> (spoolBits + 1)}, nil
}

// spoolLimit returns the size that a new spool may reach.
func (s *Service) spoolLimit() int64 {
	limit := maxSpoolWindows * int64(s.maxWindowWeight())
	if space := s.opts.Replica.Space(); space.IsKnown() {
		return min(limit, space.RoomForPlans()/spoolShare)
	}
	return limit
}

// isRehashed reports whether the keys have other positions than in the backup, whose parts are in
// the order of their partitions.
func (d *destination) isRehashed() bool { return d.saved != d.StoredName() }

// add adds an entry of the backup, whose destination is d.
func (s *spool) add(d *destination, e object.Entry) error {
	bin := &s.bins[ring.Position(d.StoredName(), e.Ref.Key)>>(64-spoolBits)]

	b := append(binary.AppendUvarint(bin.pending, uint64(len(e.Ref.Bucket))), e.Ref.Bucket...)
	b = append(binary.AppendUvarint(b, uint64(len(e.Ref.Key))), e.Ref.Key...)
	b = e.Object.Append(binary.AppendUvarint(b, uint64(e.Object.Size())))
	if bin.pending = b; len(b) < s.chunkBytes {
		return nil
	}

	if _, err := s.file.WriteAt(b, s.size); err != nil {
		return fmt.Errorf("write a temporary file: %w", err)
	}

	bin.written = append(bin.written, spoolChunk{s.size, len(b), crc32.ChecksumIEEE(b)})
	s.size += int64(len(b))
	if bin.pending = b[:0]; cap(b) > 2*s.chunkBytes { // Each bin could otherwise keep a large value.
		bin.pending = nil
	}
	return nil
}

// drain empties the spool in the order of its bins. It passes each group of entries to visit,
// together with the number of parts that it stands for.
func (s *spool) drain(ctx context.Context, visit func(_ context.Context, _ []object.Entry, parts int) error) error {
	pass := func(b []byte, parts int) error {
		entries, err := decodeSpooled(b)
		if err != nil {
			return err
		}
		return visit(ctx, entries, parts)
	}

	for i := range s.bins {
		bin := s.bins[i]
		s.bins[i] = spoolBin{}

		for _, c := range bin.written {
			b, err := c.read(s.file)
			if err != nil {
				return fmt.Errorf("read a temporary file: %w", err)
			}
			if err := pass(b, 0); err != nil {
				return err
			}
		}
		if err := pass(bin.pending, s.parts*(i+1)>>spoolBits-s.parts*i>>spoolBits); err != nil {
			return err
		}
	}

	s.size, s.parts = 0, 0
	return nil
}

func (c spoolChunk) read(file io.ReaderAt) ([]byte, error) {
	b := make([]byte, c.size)
	if _, err := file.ReadAt(b, c.offset); err != nil {
		return nil, err
	}
	if crc32.ChecksumIEEE(b) != c.checksum {
		return nil, errSpoolDamaged
	}
	return b, nil
}

// decodeSpooled returns the entries of a chunk. Their values share its memory.
func decodeSpooled(b []byte) (entries []object.Entry, err error) {
	for r := varint.NewReader(b); len(r.Rest()) > 0 && err == nil; {
		var e object.Entry
		e.Ref.Bucket, e.Ref.Key = string(r.Bytes(r.Length(1))), string(r.Bytes(r.Length(1)))
		e.Object, err = object.Decode(r.Bytes(r.Length(1)))
		entries = append(entries, e)
	}
	return entries, err
}
