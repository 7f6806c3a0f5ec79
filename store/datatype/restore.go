package datatype

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"starling/store/object"
	"starling/store/version"
)

// Same reports whether two views have the same values, content types, metadata and expiry times. It
// ignores when and where the values were written.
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

// A Restorer writes the values of backed-up objects as new versions. docs/design/backup.md explains
// why they cannot simply be merged back.
type Restorer struct {
	// Salt is random. It makes the dots of this restorer differ from all others.
	Salt [16]byte
	// NowMS is the time at which saved objects are read. EarliestMS is the minimum timestamp of a
	// restored value in last-write-wins modes. Both are in Unix milliseconds.
	NowMS, EarliestMS int64
}

// A Restoration is the input of [Type.Restore].
type Restoration struct {
	// Stored is the key as it is now, and Saved is the key in the backup.
	Stored, Saved object.Object
	// Live holds the siblings of Saved that a read at NowMS would return.
	Live []object.Sibling
	// NowMS and EarliestMS are copied from the [Restorer].
	NowMS, EarliestMS int64
	// Dot is the dot that the first restored sibling will get.
	Dot version.Dot
	// Actor depends only on Stored and Saved, so it is the same for all restorers.
	Actor version.Actor
}

// Restore returns o after a write that supersedes all of it with the visible contents of saved. If
// saved has no visible value, the write is a delete.
//
// Restore is deterministic, so it is safe to retry. If two restorers restore the same objects, the
// merge of their results reads the same as either result.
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
