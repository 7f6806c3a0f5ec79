package store

import (
	"errors"
	"io"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/capacity"
)

// Space returns the latest periodic measurement, without Tables and Memtables. It never blocks.
func (s *Store) Space() capacity.Space {
	usage := s.engine.space.Usage()
	if s.engine.space.IsFull() {
		usage.Floor = usage.Resume // New values are rejected until this much is free.
	}

	// The files are measured less often than the free space. Assume that the store has taken
	// whatever has been used up since.
	growth := max(0, s.counts.freeAtUsedBytes.Load()-usage.Free)
	return capacity.Space{
		Free:  usage.Free,
		Total: usage.Total,
		Floor: usage.Floor,
		Used:  s.counts.usedBytes.Load() + growth,
	}
}

// MeasureSpace is like [Store.Space], but measures the store's files now. It can block while the
// disk hangs, and fails with [ErrClosed] after the store has been closed.
func (s *Store) MeasureSpace() (capacity.Space, error) {
	if !s.engine.gate.enter() {
		return capacity.Space{}, ErrClosed
	}
	defer s.engine.gate.leave()

	m := s.engine.db.Metrics()
	space := s.Space()
	space.Used = int64(m.DiskSpaceUsage())
	space.Tables = m.Total().TablesSize
	space.Memtables = int64(m.MemTable.Size)
	return space, nil
}

// ReclaimSpace asks the store to free the space of deleted data and of old logs now, even if that
// is too little to justify its cost otherwise. It never blocks.
func (s *Store) ReclaimSpace() {
	s.garbage.isRequested.Store(true)
	s.engine.space.SignalLow()
}

// A TempFile is a file without a name. Closing it, or the end of the process, frees its space.
type TempFile interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
}

// CreateTemp creates a private file on the store's disk. The caller must leave room for the store.
func (s *Store) CreateTemp() (TempFile, error) {
	s.tempMu.Lock()
	defer s.tempMu.Unlock()

	// If a crash leaves the empty file behind, the next call replaces it.
	path := s.engine.dir.Path("temporary")
	f, err := s.opts.FS.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, err
	}
	if err := s.opts.FS.Remove(path); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}
