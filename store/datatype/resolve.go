package datatype

import (
	"bytes"
	"cmp"
	"errors"
	"slices"

	"starling/store/object"
	"starling/store/version"
)

// Errors of this package. They are wrapped with what led to them; after one
// nothing is to be stored.
var (
	// ErrUnfit: the value is not of the kind that the bucket's mode merges.
	ErrUnfit = errors.New("datatype: value does not fit the bucket's mode")
	// ErrFuture: the key holds a value stamped more than [MaxAheadMS] ahead of
	// the clock. A put whose context covers that value goes through.
	ErrFuture = errors.New("datatype: stamp too far in the future")
	// ErrRange: the count, or the part of it that this actor keeps, would leave
	// the 64-bit integers.
	ErrRange = errors.New("datatype: counter out of range")
	// ErrBusy: the counter remembers [MaxRecent] operations, none of which may be
	// forgotten yet. Try again later.
	ErrBusy = errors.New("datatype: counter remembers too many operations")
)

// View is what a reader of a key sees.
type View struct {
	// Live is empty for an absent key, has one value for a present one, and
	// several where the reader has to resolve them: in mode siblings, and where
	// values do not fit the mode. The value that the mode made of those that fit
	// comes first; it bears the dot, operation, times and metadata of the newest
	// of them, and the latest expiry of any.
	Live []object.Sibling
	// Previous, in mode lww alone, is what lost against the newest value, newest
	// first: [MaxPrevious] at most, each for [PreviousFor] after the write that
	// won over it. The newest itself need not be live.
	Previous []object.Sibling
}

// Reply is what a client that had seen c and put the value wrote has seen, when
// o is the object after it and d the put's dot. It is as [object.Object.Reply],
// except that it does not cover the put where other values were folded into it:
// the client has not seen those, so what it puts next must not replace them.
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

// dead reports whether nobody reads a sibling any more.
func dead(s *object.Sibling, nowMS int64) bool { return s.Tombstone || s.Expired(nowMS) }

// restamps reports whether two siblings are one put that was stamped twice. The
// value takes part because each stamping may have had other values folded into it.
func restamps(s, t *object.Sibling) bool {
	return s.Op == t.Op && !s.Op.IsZero() && bytes.Equal(s.Value, t.Value)
}

// living are the siblings that are not dead: the list itself if all are.
func living(siblings []object.Sibling, nowMS int64) []object.Sibling {
	return keep(siblings, func(i int) bool { return !dead(&siblings[i], nowMS) })
}

// part is a sibling that fits a mode which merges values, with what was parsed of it.
type part[T any] struct {
	object.Sibling
	parsed T
}

// partsOf finds what the merged value of an object consists of at nowMS, and the other
// living siblings, which do not fit.
//
// A merged value expires as a whole. So a part that has expired stays while another
// lives that was there before it expired, or a third that was there with both, and so
// on. What had expired before all of these were written does not come back.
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
	sinceMS := nowMS // from when to nowMS there was no gap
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

// distinct leaves out those that restamp an earlier one.
func distinct(siblings []object.Sibling) []object.Sibling {
	return keep(siblings, func(i int) bool { return !restampsAny(siblings[:i], &siblings[i]) })
}

func restampsAny(earlier []object.Sibling, s *object.Sibling) bool {
	if s.Op.IsZero() {
		return false
	}
	return slices.ContainsFunc(earlier, func(e object.Sibling) bool { return restamps(&e, s) })
}

// keep is the list of those that wanted holds for, or the list itself.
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

// byAge orders siblings by their stamps, and equal ones by their dots.
func byAge(s, t *object.Sibling) int {
	return cmp.Or(cmp.Compare(s.ModifiedMS, t.ModifiedMS), s.Dot.Compare(t.Dot))
}

// newer is the newer of two siblings, with the later expiry of both.
func newer(s, t object.Sibling) object.Sibling {
	expiresMS := laterExpiry(s.ExpiresMS, t.ExpiresMS)
	if byAge(&t, &s) > 0 {
		s = t
	}
	s.ExpiresMS = expiresMS
	return s
}

// laterExpiry is the later of two expiries; 0, never, is the latest.
func laterExpiry(aMS, bMS int64) int64 {
	if aMS == 0 || bMS == 0 {
		return 0
	}
	return max(aMS, bMS)
}

// superseding covers what c covers and all siblings of o but those that are kept.
func superseding(o object.Object, c version.Vector, kept []version.Dot) version.Vector {
	return version.Merge(c, o.Vector.Without(kept...))
}
