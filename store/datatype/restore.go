package datatype

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"slices"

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

// Restorer writes the values of saved objects anew. docs/design/backup.md says why they cannot
// simply be merged back.
type Restorer struct {
	// Salt is random. It makes the dots of this restorer differ from all others.
	Salt [16]byte
	// NowMS is when saved objects are read, and EarliestMS the least stamp of a value in a
	// mode in which the last write wins; both in Unix milliseconds.
	NowMS, EarliestMS int64
}

// A Restoration is the input of [Type.Restore].
type Restoration struct {
	// Stored is the key as it is now, and Saved is the key in the backup.
	Stored, Saved object.Object
	// Live is what a reader sees of Saved at NowMS.
	Live []object.Sibling
	// NowMS and EarliestMS are those of the [Restorer].
	NowMS, EarliestMS int64
	// Dot is the dot that the first restored sibling will get.
	Dot version.Dot
	// Actor depends only on Stored and Saved, so it is the same for all restorers.
	Actor version.Actor
}

// Restore is o after a write that has seen all of it, and leaves what a reader sees of saved:
// a delete if that is nothing.
//
// Equal arguments give equal results, so an attempt may be repeated. The results of two
// restorers for the same objects merge into one that is read like either.
func (r Restorer) Restore(m Mode, o, saved object.Object) (next object.Object, err error) {
	subject := version.AppendVector(version.AppendVector(nil, o.Vector), saved.Vector)
	dot := version.Dot{Actor: actorOf(subject, r.Salt[:]), Seq: 1}
	t := m.Type()
	restored := t.Restore(Restoration{
		Stored: o, Saved: saved, Live: t.Read(saved, r.NowMS).Live,
		NowMS: r.NowMS, EarliestMS: r.EarliestMS, Dot: dot, Actor: actorOf(subject),
	})
	next = o
	for _, s := range restored {
		put := s.Op[:]
		if s.Op.IsZero() {
			put = version.AppendDot(nil, s.Dot)
		}
		s.Dot, s.Op, s.Attempt = dot, object.OpID(digest(subject, put)), object.AttemptOnly
		if next, err = next.Update(o.Vector, s, object.Limits{}); err != nil {
			return object.Object{}, err
		}
		dot.Seq++
	}
	return next, nil
}

func digest(parts ...[]byte) []byte {
	sum := sha256.Sum256(slices.Concat(parts...))
	return sum[:]
}

func actorOf(parts ...[]byte) version.Actor {
	return version.Actor(max(1, binary.BigEndian.Uint64(digest(parts...))))
}
