package datatype

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"math"
	"slices"

	"starling/store/bucket"
	"starling/store/datatype/crdt"
	"starling/store/object"
	"starling/store/version"
)

// Same reports whether two views show the same values, with the same types, metadata and
// expiry, whenever and by whom they were written.
func (v View) Same(w View) bool {
	rest := slices.Clone(w.Live)
	for _, s := range v.Live {
		i := slices.IndexFunc(rest, func(t object.Sibling) bool {
			return s.ExpiresMS == t.ExpiresMS && s.ContentType == t.ContentType && slices.Equal(s.Meta, t.Meta) && bytes.Equal(s.Value, t.Value)
		})
		if i < 0 {
			return false
		}
		rest = slices.Delete(rest, i, i+1)
	}
	return len(rest) == 0
}

// Restorer writes the values of saved objects anew. docs/backup.md says why they cannot
// simply be merged back.
type Restorer struct {
	// Salt is random. It makes the dots of this restorer differ from all others.
	Salt [16]byte
	// NowMS is when saved objects are read, and EarliestMS the least stamp of a value in a
	// mode in which the last write wins; both in Unix milliseconds.
	NowMS, EarliestMS int64
}

// Restore is o after a write that has seen all of it, and leaves what a reader sees of saved:
// a delete if that is nothing.
//
// Equal arguments give equal results, so an attempt may be repeated. The results of two
// restorers for the same objects merge into one that is read like either.
func (r Restorer) Restore(m bucket.Mode, o, saved object.Object) (next object.Object, err error) {
	subject := version.AppendVector(version.AppendVector(nil, o.Vector), saved.Vector)
	dot := version.Dot{Actor: actorOf(subject, r.Salt[:]), Seq: 1}
	var siblings []object.Sibling
	switch live := Read(m, saved, r.NowMS).Live; {
	case len(live) == 0 && m == bucket.Redis:
		siblings = append(siblings, crdt.Replace(o, object.Sibling{Dot: dot, Tombstone: true}, r.NowMS))
	case len(live) == 0:
		siblings = append(siblings, object.Sibling{Tombstone: true, ModifiedMS: r.NowMS})
	case m == bucket.Redis:
		v := crdt.Read(saved, r.NowMS)
		siblings = append(siblings, v.Replace(o, dot, max(v.ModifiedMS, r.EarliestMS)))
	case m == bucket.Counter:
		siblings = r.recount(o, saved, actorOf(subject))
	case folds(m): // parts that have expired may count, and the join may be too large for one value
		siblings = slices.DeleteFunc(slices.Clone(saved.Siblings), func(s object.Sibling) bool { return s.Tombstone })
	default:
		siblings = live
	}
	next = o
	for _, s := range siblings {
		if m == bucket.LWW {
			s.ModifiedMS = max(s.ModifiedMS, r.EarliestMS)
			for i := range o.Siblings {
				s.ModifiedMS = max(s.ModifiedMS, o.Siblings[i].ModifiedMS+1)
			}
		}
		put := s.Op[:]
		if s.Op.IsZero() {
			put = version.AppendDot(nil, s.Dot)
		}
		s.Dot, s.Op, s.Run = dot, object.OpID(digest(subject, put)), object.RunOnly
		if next, err = next.Update(o.Vector, s, object.Limits{}); err != nil {
			return object.Object{}, err
		}
		dot.Seq++
	}
	return next, nil
}

// recount is the siblings that bring the counter o to the count of saved. The difference is
// added as the share of a new actor: the shares of saved would lose to their own later states
// in any concurrent increment.
func (r Restorer) recount(o, saved object.Object, actor version.Actor) []object.Sibling {
	theirs, newest, others, ok := tallyOf(saved, r.NowMS)
	if !ok {
		return others
	}
	t, _, _, _ := tallyOf(o, r.NowMS)
	want, wantFits := theirs.count().int64()
	have, haveFits := t.count().int64()
	delta, deltaFits := addInt64(want, -have)
	if wantFits && haveFits && deltaFits && have != math.MinInt64 {
		t = mergeTallies(t, tally{{actor: actor, lane: 1, since: 1, seq: 1, direct: delta}})
	} else {
		t = theirs // no single share holds the difference
	}
	newest.Value = t.append(nil)
	return append(others, newest)
}

func digest(parts ...[]byte) []byte {
	sum := sha256.Sum256(slices.Concat(parts...))
	return sum[:]
}

func actorOf(parts ...[]byte) version.Actor {
	return version.Actor(max(1, binary.BigEndian.Uint64(digest(parts...))))
}
