package store

import (
	"context"
	"fmt"
	"math/bits"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"
)

const (
	// filterShare sets the size of the key filter to CacheBytes/filterShare.
	filterShare = 32
	// keysPerWord is the maximum load at which the filter is still useful. The false positive rate
	// is about 1 in 6 at this load, and 3% at half of it.
	keysPerWord = 16
	// firstFilterMisses is the number of lookups of absent keys after which the first filter is
	// built.
	firstFilterMisses = 1024
)

// keyFilter is an in-memory Bloom filter over all data rows. It lets most puts of new keys skip the
// lookup in Pebble. It is built in the background from the index rows.
//
// Deleted keys are never removed, so the false positive rate grows over time. The filter counts the
// lookups that it failed to prevent, and is rebuilt once they have cost more than a scan of the
// index.
type keyFilter struct {
	words            int
	current          atomic.Pointer[keySet] // nil if there is no filter
	missesUntilBuild atomic.Int64           // lookups of absent keys remaining until the next build
	buildDue         chan struct{}
}

// keySet is a blocked Bloom filter. Each key sets four bits in a single word, so a lookup takes one
// memory access.
type keySet struct {
	words    []atomic.Uint64
	complete atomic.Bool
}

func newKeyFilter(bytes int64) *keyFilter {
	f := &keyFilter{words: max(1, int(bytes/8)), buildDue: make(chan struct{}, 1)}
	f.missesUntilBuild.Store(firstFilterMisses)
	return f
}

func (k *keySet) locate(hash uint64) (word *atomic.Uint64, mask uint64) {
	// Skip the top bits. They select the partition, and a store may hold only a few partitions.
	i, _ := bits.Mul64(hash<<16, uint64(len(k.words)))
	return &k.words[i], 1<<(hash&63) | 1<<(hash>>6&63) | 1<<(hash>>12&63) | 1<<(hash>>18&63)
}

func (k *keySet) add(hash uint64) {
	word, mask := k.locate(hash)
	word.Or(mask)
}

// add records a new key. It must be called after the commit. A concurrent rebuild of the filter
// then cannot miss the key: either this call adds the key to the new filter, or the rebuild's scan
// starts later and finds the row.
func (f *keyFilter) add(hash uint64) {
	if k := f.current.Load(); k != nil {
		k.add(hash)
	}
}

// excludes reports whether the key with the given hash is definitely absent.
func (f *keyFilter) excludes(hash uint64) bool {
	k := f.current.Load()
	if k == nil || !k.complete.Load() {
		return false
	}
	word, mask := k.locate(hash)
	return word.Load()&mask != mask
}

// recordMiss counts a Pebble lookup that found no row, and triggers a rebuild after enough of them.
func (f *keyFilter) recordMiss() {
	if f.missesUntilBuild.Add(-1) == 0 {
		f.buildDue <- struct{}{} // never blocks, because credit is only reset after a receive
	}
}

// maintainFilter rebuilds the key filter whenever a rebuild is triggered, until ctx is done.
func (s *Store) maintainFilter(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.filter.buildDue:
		}

		if err := s.buildFilter(ctx); err != nil {
			s.log.Debug("failed to build the key filter; continuing without it", "reason", err)
		}

		// Delay the next rebuild until lookups of absent keys have cost more than the rebuild
		// would. One lookup costs more than scanning keysPerWord index rows.
		s.filter.missesUntilBuild.Store(int64(max(s.filter.words, firstFilterMisses)))
	}
}

// buildFilter rebuilds the key filter. If it fails, the store is left without a filter.
func (s *Store) buildFilter(ctx context.Context) error {
	k := &keySet{words: make([]atomic.Uint64, s.filter.words)}
	s.filter.current.Store(k)

	keys, maxKeys := 0, len(k.words)*keysPerWord
	err := s.engine.visitRange([]byte{kindIndex}, []byte{kindIndex + 1}, func(key, _ []byte) error {
		if len(key) < leafBytes {
			return fmt.Errorf("%w: malformed index key %x", ErrCorrupt, key)
		}

		keys++
		if keys > maxKeys {
			return fmt.Errorf("store has more than the %d keys that the filter can hold", maxKeys)
		}
		k.add(xxhash.Sum64(key[leafBytes:]))
		return ctx.Err()
	})
	if err != nil {
		s.filter.current.Store(nil)
		return err
	}

	k.complete.Store(true)
	return nil
}
