package store

import (
	"context"
	"fmt"
	"math/bits"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"
)

const (
	// filterShare: the key filter takes one part in so many of CacheBytes.
	filterShare = 32
	// keysPerWord is the load up to which a filter is worth having. It then mistakes a
	// sixth of the absent keys for present ones, and 3 % at half that load.
	keysPerWord = 16
	// firstFilterAfter is how many lookups must find nothing before a filter is built.
	firstFilterAfter = 1024
)

// keyFilter knows of most absent keys that they are absent, so that a put of a new key
// does not search the engine first. It is a Bloom filter of all data rows, kept in memory
// and built in the background from the index rows.
//
// Deleted keys stay in it, so it wears out. Lookups that it failed to prevent are counted,
// and when they have cost more than a scan of the index would, it is built again.
type keyFilter struct {
	words   int
	current atomic.Pointer[keySet] // nil: there is none
	credit  atomic.Int64           // futile lookups until the next build
	due     chan struct{}
}

// keySet has four bits of one word set for each key, so a lookup is one memory access.
type keySet struct {
	words    []atomic.Uint64
	complete atomic.Bool
}

func newKeyFilter(bytes int64) *keyFilter {
	f := &keyFilter{words: max(1, int(bytes/8)), due: make(chan struct{}, 1)}
	f.credit.Store(firstFilterAfter)
	return f
}

func (k *keySet) locate(hash uint64) (word *atomic.Uint64, mask uint64) {
	// The top bits are the partition, of which a store may hold only a few.
	i, _ := bits.Mul64(hash<<16, uint64(len(k.words)))
	return &k.words[i], 1<<(hash&63) | 1<<(hash>>6&63) | 1<<(hash>>12&63) | 1<<(hash>>18&63)
}

func (k *keySet) add(hash uint64) {
	word, mask := k.locate(hash)
	word.Or(mask)
}

// add takes note of a new key. It is called after the commit: then either the set that is
// being built gets the key here, or its scan has yet to begin and will find it.
func (f *keyFilter) add(hash uint64) {
	if k := f.current.Load(); k != nil {
		k.add(hash)
	}
}

// excludes reports whether there surely is no key with that hash.
func (f *keyFilter) excludes(hash uint64) bool {
	k := f.current.Load()
	if k == nil || !k.complete.Load() {
		return false
	}
	word, mask := k.locate(hash)
	return word.Load()&mask != mask
}

// missed counts a lookup in the engine that found nothing.
func (f *keyFilter) missed() {
	if f.credit.Add(-1) == 0 {
		f.due <- struct{}{} // never blocks: credit is given only after a receive
	}
}

// keepFilter builds the key filter whenever that is due, until ctx ends.
func (s *Store) keepFilter(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.filter.due:
		}
		if err := s.buildFilter(ctx); err != nil {
			s.log.Debug("going on without a key filter", "reason", err)
		}
		// A lookup costs more than scanning keysPerWord index rows.
		s.filter.credit.Store(int64(max(s.filter.words, firstFilterAfter)))
	}
}

// buildFilter replaces the key filter. After an error there is none.
func (s *Store) buildFilter(ctx context.Context) error {
	k := &keySet{words: make([]atomic.Uint64, s.filter.words)}
	s.filter.current.Store(k)
	keys, most := 0, len(k.words)*keysPerWord
	err := s.visitRange([]byte{kindIndex}, []byte{kindIndex + 1}, func(key, _ []byte) error {
		if len(key) < leafBytes {
			return fmt.Errorf("%w: index key %x", ErrCorrupt, key)
		}
		if keys++; keys > most {
			return fmt.Errorf("the cache has room for a filter of %d keys, and there are more", most)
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
