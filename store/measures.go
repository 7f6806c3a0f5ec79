package store

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	"starling/store/datatype"
	"starling/store/index"
	"starling/store/object"
)

// This file says what the meters of a quota count.

// Undeclared stands for all undeclared buckets, which share one quota.
const Undeclared = ""

// A Measure is what a [Meter] counts. No measure includes hints, or the journal of a change feed.
type Measure uint8

// The measures. Their values are stored on disk.
const (
	// RowBytes covers the data rows with their derived rows, and the idempotency records.
	RowBytes Measure = iota
	// ValueBytes covers the keys and values that a read returns.
	ValueBytes
	// EntryBytes covers the index entries of those values, and PlannedBytes those that one
	// planned index would have.
	EntryBytes
	PlannedBytes
)

// namePrefix returns what precedes the stored name of the bucket in the name of a meter.
func (s *meterScope) namePrefix() string {
	switch s.Measure {
	case RowBytes:
		return ""
	case ValueBytes:
		return "="
	case EntryBytes:
		return "+"
	}
	return fmt.Sprintf("?%016x", xxhash.Sum64String(fmt.Sprint(s.Indexes)))
}

// valueOverhead is the approximate size of a value's metadata. It also makes an empty value larger
// than no value.
const valueOverhead = 64

// LiveBytes returns the size of a key with the given values, as a quota counts it.
func LiveBytes(key string, siblings []object.Sibling) (size int64) {
	for i := range siblings {
		if s := &siblings[i]; !s.Tombstone {
			size += int64(valueOverhead + len(key) + len(s.Value) + len(s.ContentType))
			for _, f := range s.Meta {
				size += int64(len(f.Name) + len(f.Value))
			}
		}
	}
	return size
}

// scopesOf returns the scopes of all meters of a quota, derived from the scope of its values.
func (ms *Meters) scopesOf(stored string, values meterScope) []meterScope {
	values.Measure = ValueBytes
	scopes := []meterScope{{Measure: RowBytes, StoredNames: values.StoredNames}, values}
	entries, planned := values, values
	entries.Measure, planned.Measure = EntryBytes, PlannedBytes

	for _, ix := range ms.store.indexes.of(stored) {
		c := ix.Config
		if c.IsLegacy = false; ix.isPlanned() {
			planned.Indexes = []index.Config{c}
			scopes = append(scopes, planned)
		} else {
			entries.Indexes = append(entries.Indexes, c)
		}
	}

	slices.SortFunc(entries.Indexes, func(a, b index.Config) int { return strings.Compare(a.Fields, b.Fields) })
	if entries.Indexes = slices.Compact(entries.Indexes); entries.Indexes != nil {
		scopes = append(scopes, entries)
	}
	return scopes
}

// A measuredRow is a data row with what the meters of its bucket have computed of it.
type measuredRow struct {
	object.Entry
	live   []object.Sibling
	isRead bool
}

// measure returns the size that m gives a row.
func (m *Meter) measure(r *measuredRow) (size int64) {
	if m.Measure == RowBytes {
		return rowBytes(r.Ref, r.Object)
	}

	if !r.isRead {
		r.live, r.isRead = datatype.Read(m.Mode, r.Object, m.ExpiredByMS).Live, true
	}
	if m.Measure == ValueBytes {
		return LiveBytes(r.Ref.Key, r.live)
	}

	texts := make([][]byte, len(r.live))
	for i := range r.live {
		texts[i] = r.live[i].Value
	}

	values := index.NewValues(texts...)
	for _, l := range m.layouts {
		size += index.Bytes(r.Ref.Key, l.Entries(r.Ref.Key, values))
	}
	return size
}

// No write happens when a value expires, so a meter would keep counting it. A meter therefore has
// its own time, and is counted again for a later one once a value has expired.

// noteExpiry records when the values of a measured row expire. It reports whether that is earlier
// than for any other row.
func (m *Meter) noteExpiry(r *measuredRow) (isFirst bool) {
	if m.Measure != ValueBytes {
		return false
	}

	for _, s := range r.live {
		for first := m.firstExpiryMS.Load(); s.ExpiresMS != 0 && s.ExpiresMS < first; first = m.firstExpiryMS.Load() {
			isFirst = m.firstExpiryMS.CompareAndSwap(first, s.ExpiresMS)
		}
	}
	return isFirst
}

// recountPauses is the time between the starts of two such counts, relative to the length of one.
const recountPauses = 10

// OmitExpired makes the meters omit the values that have expired by nowMS. It skips a bucket whose
// last count began less than interval(bucket) ago, or has taken over a tenth of the time since
// then.
func (ms *Meters) OmitExpired(nowMS int64, interval func(stored string) time.Duration) {
	var due []string
	for _, m := range ms.current() {
		hasWrongTime := m.ExpiredByMS > nowMS+time.Minute.Milliseconds() // The clock was ahead.
		if m.Measure == ValueBytes && (m.firstExpiryMS.Load() <= nowMS || hasWrongTime) && m.isExact() &&
			time.Since(m.began) >= max(interval(m.Bucket()), recountPauses*time.Duration(m.countTime.Load())) {
			due = append(due, m.Bucket())
		}
	}
	if len(due) == 0 {
		return
	}

	ms.changeQuotas(func(quotas map[string]meterScope) map[string]meterScope {
		for _, stored := range due {
			if scope, exists := quotas[stored]; exists {
				scope.ExpiredByMS = nowMS
				quotas[stored] = scope
			}
		}
		return quotas
	})
}
