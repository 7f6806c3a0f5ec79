package crdt

import (
	"cmp"
	"math"
	"slices"
	"sort"

	"starling/store/object"
	"starling/store/version"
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
	case other.follows.Covers(l.expirySet.dot): // l had ended when other was created.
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
	for changed := c.hasOverlap(); changed; {
		changed = c.spreadOnce()
	}
}

// hasOverlap reports whether any generation may renew another. Usually each generation has expired
// before the next was created.
func (c state) hasOverlap() bool {
	for i := 1; i < len(c.generations); i++ {
		l, next := &c.generations[i-1], &c.generations[i]
		if l.expiresMS == 0 || l.expiresMS > next.created.ms ||
			next.expiresMS != 0 && next.expiresMS < next.created.ms {
			return true
		}
	}
	return false
}

// spreadOnce renews each generation at most once, and reports whether it has renewed any. A long
// partition can leave thousands of generations, so it must not compare all pairs.
func (c state) spreadOnce() (changed bool) {
	waiting := make([]*generation, len(c.generations))
	for i := range waiting {
		waiting[i] = &c.generations[i]
	}
	slices.SortStableFunc(waiting, func(a, b *generation) int { return cmp.Compare(a.expiresMS, b.expiresMS) })

	expiringAfter := func(ms int64) int {
		return sort.Search(len(waiting), func(i int) bool { return waiting[i].expiresMS > ms })
	}

	for _, l := range slices.Backward(c.generations) {
		start := expiringAfter(max(l.created.ms, l.lapsedMS))
		end := max(start, expiringAfter(cmp.Or(l.expiresMS, math.MaxInt64)-1))

		kept := slices.DeleteFunc(waiting[start:end], func(other *generation) bool {
			if !l.renews(other) {
				return false
			}

			other.inheritExpiry(&l)
			changed = true
			return true
		})
		waiting = slices.Delete(waiting, start+len(kept), end)
	}

	return changed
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
	var followed version.Vector
	for i := len(c.generations) - 1; i >= 0; i-- {
		l := &c.generations[i]
		l.isEnded = followed.Covers(l.expirySet.dot)
		followed = version.Merge(followed, l.follows)
	}
}

// size returns the approximate size of the entries in bytes.
func (l *generation) size() (n int) {
	for _, e := range l.entries {
		n += minEntryBytes + len(e.name) + len(e.value)
	}
	return n
}

// WithoutExpired returns the encoded value of s, a result of [Edit.Apply], as it would be if the
// key had no history of expiries at nowMS. A bucket's limit on values applies to this value.
func WithoutExpired(s object.Sibling, nowMS int64) []byte {
	c := siblingState(&s)
	c.markEnded()
	c.blocks = nil
	c.generations = slices.DeleteFunc(c.generations, func(l generation) bool { return l.expired(nowMS) })
	for i := range c.generations {
		c.generations[i].follows = nil
	}
	return c.encode()
}
