package crdt

import (
	"cmp"
	"math"
	"slices"

	"starling/store/object"
	"starling/store/version"
)

// Limits on the expired generations that a key keeps in case another replica has renewed them.
// Every edit copies these generations, so the limits are low.
const (
	// maxExpired is the number of generations that are kept when a new generation starts.
	maxExpired = 32
	// recentExpired is the number of generations that are kept even if they have no entries,
	// because they record removals.
	recentExpired = 8
	// maxExpiredBytes limits the approximate size of the expired entries, in addition to the size
	// of the largest expired generation.
	maxExpiredBytes = 64 << 10
)

func (l *generation) expired(nowMS int64) bool {
	return l.isEnded || l.expiresMS != 0 && l.expiresMS <= nowMS
}

// compareExpiryTimes orders two expiry times, of which 0 means never.
func compareExpiryTimes(aMS, bMS int64) int {
	return cmp.Compare(cmp.Or(aMS, math.MaxInt64), cmp.Or(bMS, math.MaxInt64))
}

// compareExpiry orders two expiries, of which the greater wins in a join. Renewals of a default
// expiry share the millisecond in which it was first set. They are ordered by their expiry times,
// and lose to any expiry that a client has set since.
func (l *generation) compareExpiry(other *generation) int {
	order := l.expirySet.compare(other.expirySet)
	switch {
	case l.expirySet.ms != other.expirySet.ms || l.expirySet.isRestored():
		return order
	case l.isExpiryDefault && other.isExpiryDefault:
		return cmp.Or(compareExpiryTimes(l.expiresMS, other.expiresMS), order)
	case l.isExpiryDefault:
		return -1
	case other.isExpiryDefault:
		return +1
	}

	return order
}

// renewDefault extends a default expiry on behalf of the write dot. Recording the dot keeps
// markEnded from ending the generation if another replica has missed the renewal.
func (l *generation) renewDefault(expiresMS int64, dot version.Dot) {
	if l.isExpiryDefault && compareExpiryTimes(expiresMS, l.expiresMS) > 0 {
		l.expiresMS = expiresMS
		l.expirySet = timestamp{max(l.expirySet.ms, 0), dot} // The expiry no longer counts as restored.
	}
}

// setExpiry applies the expiry of an [Expire] edit, or the default expiry of any other edit, to the
// generations that have not expired.
func (c state) setExpiry(e *Edit, at timestamp, nowMS int64) {
	var lapsedMS int64
	for _, l := range c.generations {
		if l.expiresMS <= nowMS {
			lapsedMS = max(lapsedMS, l.expiresMS)
		}
	}

	for i := range c.generations {
		if l := &c.generations[i]; !l.expired(nowMS) {
			if e.Verb == Expire {
				l.expire(e, at)
			} else {
				l.renewDefault(e.ExpiresMS, at.dot)
			}

			if lapsedMS > max(l.created.ms, l.lapsedMS) {
				l.lapsedMS = lapsedMS
			}
		}
	}
}

// renews reports whether the expiry of l extends to other, which expires during the lifetime of l.
// A later command must have given l a longer lifetime.
func (l *generation) renews(other *generation) bool {
	switch {
	case l.kind != other.kind || len(l.entries) == 0:
		return false
	case l.isRestored() || other.isRestored(): // See AdoptExpiry.
		return false
	case other.isPlainString() || l.follows.Covers(other.expirySet.dot):
		return false
	case l.isExpiryDefault:
		return other.isExpiryDefault && compareExpiryTimes(l.expiresMS, other.expiresMS) > 0
	}

	return l.expirySet != l.created && l.compareExpiry(other) > 0 &&
		object.LaterExpiry(l.expiresMS, other.expiresMS) != other.expiresMS
}

// spreadRenewals applies each renewal to the generations that its replica had not received, because
// EXPIRE applies to the whole key. A renewed generation can in turn renew an older generation.
func (c state) spreadRenewals() {
	for changed := true; changed; {
		changed = false
		for _, l := range slices.Backward(c.generations) {
			fromMS, untilMS := max(l.created.ms, l.lapsedMS), cmp.Or(l.expiresMS, math.MaxInt64)
			for i := range c.generations {
				other := &c.generations[i]
				if fromMS < other.expiresMS && other.expiresMS <= untilMS && l.renews(other) {
					other.inheritExpiry(&l)
					changed = true
				}
			}
		}
	}
}

// inheritExpiry gives l the expiry of a generation that renews it.
func (l *generation) inheritExpiry(from *generation) {
	if from.isExpiryDefault {
		l.renewDefault(from.expiresMS, from.expirySet.dot)
		return
	}

	l.expiresMS = from.expiresMS
	l.isExpiryDefault = false
	l.expirySet = from.expirySet
}

// markEnded sets isEnded in every generation.
func (c state) markEnded() {
	for i := range c.generations {
		l := &c.generations[i]
		l.isEnded = slices.ContainsFunc(c.generations[i+1:], func(later generation) bool {
			return later.follows.Covers(l.expirySet.dot)
		})
	}
}

// limitGenerations reduces an absent key to [maxExpired] generations. It first discards the old
// generations without entries, so a key whose fields are written again after each expiry does not
// lose its other fields.
func (c *state) limitGenerations() {
	for len(c.generations) > maxExpired {
		old := c.generations[:len(c.generations)-recentExpired]
		i := max(0, slices.IndexFunc(old, func(l generation) bool { return len(l.entries) == 0 }))
		c.generations = slices.Delete(c.generations, i, i+1)
	}
}

// size returns the approximate size of the entries in bytes.
func (l *generation) size() (n int) {
	for _, e := range l.entries {
		n += minEntryBytes + len(e.name) + len(e.value)
	}
	return n
}

// largestExpired returns the size of the largest expired generation.
func (c state) largestExpired(nowMS int64) (size int) {
	for i := range c.generations {
		if l := &c.generations[i]; l.expired(nowMS) {
			size = max(size, l.size())
		}
	}
	return size
}

// trimExpired discards the entries of the expired generations that do not fit in limit bytes,
// preferring to keep the newest. It also forgets having seen these entries, because a join would
// otherwise remove them from a renewed copy.
func (c state) trimExpired(limit int, nowMS int64) {
	for i, l := range slices.Backward(c.generations) {
		if !l.expired(nowMS) {
			continue
		}

		if size := l.size(); size <= limit {
			limit -= size
		} else {
			c.generations[i].entries, c.generations[i].seen = nil, nil
		}
	}
}

// DiscardExpired returns s, a result of [Edit.Apply], without the entries that have expired at
// nowMS.
func DiscardExpired(s object.Sibling, nowMS int64) object.Sibling {
	if !isEncoded(&s) {
		return s
	}

	c := siblingState(&s)
	c.markEnded()
	c.trimExpired(0, nowMS)
	return c.sibling(s.Dot, nowMS)
}

// WithoutExpired returns the encoded value of s, a result of [Edit.Apply], as it would be if the
// key had no history of expiries at nowMS. Size limits apply to this value, so that expired data
// never causes an edit to be rejected.
func WithoutExpired(s object.Sibling, nowMS int64) []byte {
	c := siblingState(&s)
	c.markEnded()
	c.generations = slices.DeleteFunc(c.generations, func(l generation) bool { return l.expired(nowMS) })
	for i := range c.generations {
		c.generations[i].follows = nil
	}
	return c.encode()
}
