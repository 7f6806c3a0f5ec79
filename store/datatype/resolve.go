package datatype

import (
	"bytes"
	"cmp"
	"errors"
	"slices"

	"starling/store/object"
	"starling/store/version"
)

// Errors returned by this package, wrapped with details. The caller must not store anything after
// an error.
var (
	// ErrUnfit means that a value is not of the kind that the bucket's mode merges.
	ErrUnfit = errors.New("datatype: value does not fit the bucket's mode")
	// ErrFuture means that the key holds a value whose timestamp is more than [MaxAheadMS] ahead of
	// the clock. A put whose context covers that value still succeeds.
	ErrFuture = errors.New("datatype: timestamp too far in the future")
	// ErrRange means that the count, or this actor's share of it, would overflow int64.
	ErrRange = errors.New("datatype: counter out of range")
	// ErrBusy means that the counter remembers [MaxRecent] operations and cannot forget any yet.
	// The caller may retry later.
	ErrBusy = errors.New("datatype: counter remembers too many operations")
)

// View is what a reader of a key sees.
type View struct {
	// Live is empty for an absent key and normally has one value otherwise. It has several if the
	// reader must resolve them, which happens in mode siblings and when values do not fit the mode.
	// The merged value comes first. It carries the dot, operation, times and metadata of its newest
	// part, and the latest expiry of any part.
	Live []object.Sibling
	// Previous holds the overwritten values in mode lww, newest first. Up to [MaxPrevious] values
	// are kept, each for [PreviousFor] after it was overwritten. The winning sibling need not be
	// live.
	Previous []object.Sibling
}

// Reply returns the context for a client that has put the value wrote with context c. o is the
// object after the put, and d is the put's dot. Unlike [object.Object.ReplyContext], the result
// does not cover the put if other values were folded into it. The client has not seen those values,
// so its next put must not replace them.
func Reply(o object.Object, c version.Vector, d version.Dot, wrote []byte) version.Vector {
	var op object.OpID
	if i := slices.IndexFunc(o.Siblings, func(s object.Sibling) bool { return s.Dot == d }); i >= 0 {
		op = o.Siblings[i].Op
	}
	var unseen []version.Dot
	for i := range o.Siblings {
		s := &o.Siblings[i]
		stamped := s.Dot == d || s.Op == op && !op.IsZero()
		if !stamped || !s.Tombstone && !bytes.Equal(s.Value, wrote) {
			unseen = append(unseen, s.Dot)
		}
	}
	return superseding(o, c, unseen)
}

// dead reports whether a sibling is a tombstone or has expired.
func dead(s *object.Sibling, nowMS int64) bool { return s.Tombstone || s.Expired(nowMS) }

// isDuplicate reports whether two siblings are attempts at the same put with the same value. The
// values must be compared because each attempt may have had different values folded into it.
func isDuplicate(s, t *object.Sibling) bool {
	return s.Op == t.Op && !s.Op.IsZero() && bytes.Equal(s.Value, t.Value)
}

// living returns the siblings that are not dead. If none is dead, it returns the slice itself.
func living(siblings []object.Sibling, nowMS int64) []object.Sibling {
	return keep(siblings, func(i int) bool { return !dead(&siblings[i], nowMS) })
}

// A part is a sibling that fits a merging mode, together with its parsed value.
type part[T any] struct {
	object.Sibling
	parsed T
}

// partsOf returns the parts of an object's merged value at nowMS, and the live siblings that do not
// fit the mode.
//
// A merged value expires as a whole. An expired part therefore still counts if its lifetime
// overlaps that of a live part, directly or through a chain of other parts. A part that expired
// before all of those were written does not count.
func partsOf[T any](o object.Object, nowMS int64, parse func(value []byte) (T, error)) (parts []part[T], others []object.Sibling) {
	for _, s := range o.Siblings {
		if s.Tombstone {
			continue
		}
		parsed, err := parse(s.Value)
		switch {
		case err == nil:
			parts = append(parts, part[T]{s, parsed})
		case !s.Expired(nowMS):
			others = append(others, s)
		}
	}
	sinceMS := nowMS // start of the unbroken chain of lifetimes that reaches nowMS
	for earlier := true; earlier; {
		earlier = false
		for i := range parts {
			if s := &parts[i]; !s.Expired(sinceMS) && s.ModifiedMS < sinceMS {
				sinceMS, earlier = s.ModifiedMS, true
			}
		}
	}
	return slices.DeleteFunc(parts, func(p part[T]) bool { return p.Expired(sinceMS) }), others
}

// distinct removes siblings that duplicate an earlier one.
func distinct(siblings []object.Sibling) []object.Sibling {
	return keep(siblings, func(i int) bool { return !duplicatesAny(siblings[:i], &siblings[i]) })
}

func duplicatesAny(earlier []object.Sibling, s *object.Sibling) bool {
	if s.Op.IsZero() {
		return false
	}
	return slices.ContainsFunc(earlier, func(e object.Sibling) bool { return isDuplicate(&e, s) })
}

// keep returns the siblings for which wanted returns true. If that is all of them, it returns the
// slice itself.
func keep(siblings []object.Sibling, wanted func(i int) bool) []object.Sibling {
	for i := range siblings {
		if wanted(i) {
			continue
		}
		out := slices.Clone(siblings[:i])
		for j := i + 1; j < len(siblings); j++ {
			if wanted(j) {
				out = append(out, siblings[j])
			}
		}
		return out
	}
	return siblings
}

// byAge orders siblings by timestamp, and then by dot.
func byAge(s, t *object.Sibling) int {
	return cmp.Or(cmp.Compare(s.ModifiedMS, t.ModifiedMS), s.Dot.Compare(t.Dot))
}

// newer returns the newer of two siblings, with the later of their expiry times.
func newer(s, t object.Sibling) object.Sibling {
	expiresMS := laterExpiry(s.ExpiresMS, t.ExpiresMS)
	if byAge(&t, &s) > 0 {
		s = t
	}
	s.ExpiresMS = expiresMS
	return s
}

// laterExpiry returns the later of two expiry times, where 0 means never.
func laterExpiry(aMS, bMS int64) int64 {
	if aMS == 0 || bMS == 0 {
		return 0
	}
	return max(aMS, bMS)
}

// superseding returns a vector that covers c and every sibling of o except those in kept.
func superseding(o object.Object, c version.Vector, kept []version.Dot) version.Vector {
	return version.Merge(c, o.Vector.Without(kept...))
}
