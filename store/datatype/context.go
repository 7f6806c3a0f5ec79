package datatype

import (
	"slices"

	"starling/store/version"
)

// Besides the writes that its client has seen, a context describes the value that the client
// received. That description travels in the digests of the vector; see [version.DigestActor].

// These flags mark the digests that hold a time. All smaller digests belong to the fingerprint.
const (
	expiryFlag = 1 << 60 // see [View.ContextWithDefaultExpiries]
	clockFlag  = 1 << 61 // see [reading.clock]
	sinceFlag  = 1 << 62 // see [reading.since]
)

// A reading describes what the client of a context has received. Any field may be zero.
type reading struct {
	// base describes the client's document.
	base fingerprint
	// clock is a time within the lifetime of the client's document. It shows whether that document
	// was deleted or has expired since.
	clock timestamp
	// since is the start of the lifetime that the client saw. The context covers the dots of older
	// data too, but the client must not remove that data if a renewal brings it back.
	since timestamp
}

// addTo returns a copy of context that carries r. It is the inverse of [readingOf].
func (r reading) addTo(context version.Vector) version.Vector {
	digests := slices.Clip(r.base)
	if len(digests) > MaxFingerprint {
		digests = fingerprint{digests.summary()}
	}

	if r.clock > 0 {
		digests = append(digests, clockFlag+uint64(r.clock))
	}
	if r.since > 0 {
		digests = append(digests, sinceFlag+uint64(r.since))
	}

	return context.WithDigests(digests)
}

func readingOf(context version.Vector) (r reading) {
	digests := context.Digests()
	n, _ := slices.BinarySearch(digests, expiryFlag)
	r.base = digests[:n]

	for _, d := range digests[n:] {
		switch {
		case d >= sinceFlag:
			r.since = timestamp(d - sinceFlag)
		case d >= clockFlag:
			r.clock = timestamp(d - clockFlag)
		}
	}

	return r
}

// maxDefaultExpiries limits the expiry times in the context of a key with many siblings.
const maxDefaultExpiries = 64

// ContextWithDefaultExpiries returns v.Context together with those expiry times of v.Live that came
// from the bucket's TTL. A client that writes a value back passes the expiry time that it has read,
// and [CutDefaultExpiries] lets any node tell that time from one that a client has chosen.
func (v View) ContextWithDefaultExpiries() version.Vector {
	var digests []uint64
	for i := range v.Live {
		if s := &v.Live[i]; s.IsExpiryDefault && s.ExpiresMS > 0 {
			digests = append(digests, expiryFlag+uint64(s.ExpiresMS))
		}
	}
	if digests == nil {
		return v.Context
	}

	// Merged siblings usually keep the latest of their expiry times.
	slices.Sort(digests)
	digests = slices.Compact(digests)
	digests = digests[max(0, len(digests)-maxDefaultExpiries):]

	others := v.Context.Digests()
	i, _ := slices.BinarySearch(others, expiryFlag)
	return v.Context.WithDigests(slices.Insert(others, i, digests...))
}

// CutDefaultExpiries is the inverse of [View.ContextWithDefaultExpiries]. The times are in Unix
// milliseconds.
func CutDefaultExpiries(context version.Vector) (rest version.Vector, expiresMS []int64) {
	digests := context.Digests()
	start, _ := slices.BinarySearch(digests, expiryFlag)
	end, _ := slices.BinarySearch(digests, clockFlag)
	if start == end {
		return context, nil
	}

	for _, d := range digests[start:end] {
		expiresMS = append(expiresMS, int64(d-expiryFlag))
	}
	return context.WithDigests(slices.Delete(digests, start, end)), expiresMS
}
