package bucket

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"starling/store/datatype"
)

// Bounds of a [Registry].
const (
	// MaxRecords is how many records a change may lead to: buckets that are
	// declared or were dropped.
	MaxRecords = 4096
	// MaxMerged is how many there may be once registries were merged that did
	// not know of each other.
	MaxMerged = 8 * MaxRecords
	// MaxCount bounds Incarnation and Version. JSON numbers are exact up to it.
	MaxCount = 1<<53 - 1
	// MaxExtraBytes bounds the unknown fields of one record.
	MaxExtraBytes = 512
)

// Record is what a cluster knows of one bucket name.
type Record struct {
	Name string
	// Incarnation is raised by each drop, beyond those of all other buckets. Objects
	// of earlier ones are gone.
	Incarnation uint64
	// Declared: somebody gave it properties. If not, they are the defaults.
	Declared bool
	// Version grows with each change under one incarnation, beyond the numbers of all
	// earlier changes of any bucket. Of two changes with one number that of the greater
	// Writer stays.
	Version    uint64
	Writer     [16]byte
	Properties Properties
	// Closing is the member that is about to have the cluster forget a bucket that
	// was dropped, zero if there is none. Until then nothing is written to it.
	Closing [16]byte

	// extra holds the encoded fields of a newer release.
	extra string
}

// Stored is the name of the present incarnation in the store.
func (r Record) Stored() string { return Stored(r.Name, r.Incarnation) }

// Validate is ErrInvalid, wrapped, for a record that is out of bounds or that
// neither [Record.Declare] nor [Record.Drop] makes.
func (r Record) Validate() error {
	if r.Name == "" && r.Incarnation > 0 && r.Incarnation <= MaxCount && r == forgottenUpTo(r.Incarnation) {
		return nil
	}
	if !ValidName(r.Name) {
		return fmt.Errorf("%w: name %q: 1 to %d of A-Z a-z 0-9 . _ -", ErrInvalid, r.Name, MaxNameBytes)
	}
	switch {
	case r.Incarnation > MaxCount || r.Version > MaxCount:
		return fmt.Errorf("%w: bucket %s: incarnation %d, version %d: at most %d", ErrInvalid, r.Name, r.Incarnation, r.Version, uint64(MaxCount))
	case r.Version == 0:
		return fmt.Errorf("%w: bucket %s: version 0: nobody wrote it", ErrInvalid, r.Name)
	case !r.Declared && r.Incarnation == 0:
		return fmt.Errorf("%w: bucket %s: neither declared nor dropped", ErrInvalid, r.Name)
	case !r.Declared && r.Properties != Properties{}:
		return fmt.Errorf("%w: bucket %s: properties, but not declared", ErrInvalid, r.Name)
	case r.closing() && r.Declared:
		return fmt.Errorf("%w: bucket %s: declared, and about to be forgotten", ErrInvalid, r.Name)
	case len(r.extra) > MaxExtraBytes:
		return fmt.Errorf("%w: bucket %s: %d bytes of unknown fields: at most %d", ErrInvalid, r.Name, len(r.extra), MaxExtraBytes)
	}
	return r.Properties.Validate()
}

// compare orders what is known of one name by how far it is. Two contents under
// one version of one writer, which only a copied data directory can produce, are
// ordered too: any order will do, and without one merging would depend on whose
// record came first.
func (r Record) compare(o Record) int {
	further := cmp.Or(r.compareSteps(o), bytes.Compare(r.Writer[:], o.Writer[:]))
	if further != 0 || r == o {
		return further
	}
	return bytes.Compare(r.append(nil), o.append(nil))
}

// compareSteps is compare for what one writer makes of what it knows.
func (r Record) compareSteps(o Record) int {
	return cmp.Or(cmp.Compare(r.Incarnation, o.Incarnation), cmp.Compare(r.Version, o.Version), bytes.Compare(r.Closing[:], o.Closing[:]))
}

// Registry is all records of a cluster, sorted by name, each name once. It is
// never changed once it has been handed out. A record without a name says up to
// which incarnation buckets were forgotten; see [Registry.Forget].
type Registry []Record

// Find is the record of a name: one with the defaults for a bucket that nobody
// declared or dropped.
func (g Registry) Find(name string) Record {
	if i, ok := g.index(name); ok {
		return g[i]
	}
	return Record{Name: name}
}

func (g Registry) index(name string) (int, bool) {
	return slices.BinarySearchFunc(g, name, func(r Record, name string) int { return strings.Compare(r.Name, name) })
}

// Gone says whether objects stored under a name belong to an incarnation that
// was dropped.
func (g Registry) Gone(stored string) bool {
	if len(g) == 0 {
		return false
	}
	name, incarnation, ok := Split(stored)
	i, known := g.index(name)
	switch {
	case !ok:
		return false
	case !known:
		return incarnation > 0 && incarnation <= g.forgotten()
	default:
		return incarnation < g[i].Incarnation && !g[i].closing()
	}
}

// Linearizable lists the stored names of the buckets with that mode.
func (g Registry) Linearizable() (stored []string) {
	for i := range g {
		if g[i].Properties.Mode == datatype.Linearizable {
			stored = append(stored, g[i].Stored())
		}
	}
	return stored
}

// With is g with r merged in. It is ErrInvalid, wrapped, for a record out of
// bounds, [ErrFull] for one more than [MaxRecords], and [ErrClosing] for a bucket
// that is about to be forgotten.
func (g Registry) With(r Record) (Registry, error) {
	if err := r.Validate(); err != nil {
		return g, err
	}
	if g.Find(r.Name).closing() {
		return g, fmt.Errorf("%w: %s", ErrClosing, r.Name)
	}
	merged := Merge(g, Registry{r})
	if err := g.checkGrowth(merged); err != nil {
		return g, err
	}
	return merged, nil
}

// checkGrowth refuses a change to more than MaxRecords. A registry that came to
// more by merging may still be changed, but not grow.
func (g Registry) checkGrowth(next Registry) error {
	if len(next) > MaxRecords && len(next) > len(g) {
		return fmt.Errorf("%w: limit of %d buckets reached, dropped ones included", ErrFull, max(len(g), MaxRecords))
	}
	return nil
}

// Validate is ErrInvalid, wrapped, if the records are not sorted by name, each
// name once, or one of them is out of bounds, or if there are more than
// [MaxMerged].
func (g Registry) Validate() error {
	if len(g) > MaxMerged {
		return fmt.Errorf("%w: %d records: at most %d", ErrInvalid, len(g), MaxMerged)
	}
	for i, r := range g {
		if err := r.Validate(); err != nil {
			return err
		}
		if i > 0 && g[i-1].Name >= r.Name {
			return fmt.Errorf("%w: bucket %s after %s: want them sorted, each once", ErrInvalid, r.Name, g[i-1].Name)
		}
	}
	return nil
}

// Step is ErrInvalid, wrapped, if a writer that knows from may not make it to:
// if to is out of bounds, lacks a record of from, has one that differs and is no
// further, or has grown beyond [MaxRecords].
func Step(from, to Registry) error {
	if err := to.Validate(); err != nil {
		return err
	}
	if err := from.checkGrowth(to); err != nil {
		return err
	}
	for _, was := range from {
		is := to.Find(was.Name)
		if is.Version == 0 && was.closing() && was.change() <= to.forgotten() {
			continue
		}
		if is != was && is.compareSteps(was) <= 0 {
			return fmt.Errorf("%w: bucket %s cannot go from incarnation %d, version %d to incarnation %d, version %d",
				ErrInvalid, was.Name, was.Incarnation, was.Version, is.Incarnation, is.Version)
		}
	}
	return nil
}

// Merge keeps the furthest record of each name that neither side has forgotten. It is
// idempotent, commutative and associative for what the members of a cluster come to
// know. The result may share memory with a and b, and is nil if both are empty.
func Merge(a, b Registry) Registry {
	if len(a) == 0 && len(b) == 0 {
		return nil
	}
	merged := make(Registry, 0, max(len(a), len(b)))
	forgottenByA, forgottenByB := a.forgotten(), b.forgotten()
	for len(a) > 0 || len(b) > 0 {
		c := 0
		switch {
		case len(a) == 0:
			c = +1
		case len(b) == 0:
			c = -1
		default:
			c = strings.Compare(a[0].Name, b[0].Name)
		}
		switch {
		case c < 0:
			if a[0].change() > forgottenByB {
				merged = append(merged, a[0])
			}
			a = a[1:]
		case c > 0:
			if b[0].change() > forgottenByA {
				merged = append(merged, b[0])
			}
			b = b[1:]
		default:
			further, other, forgotten := a[0], b[0], forgottenByB
			if other.compare(further) > 0 {
				further, other, forgotten = other, further, forgottenByA
			}
			if further.Name != "" && further.change() <= forgotten && !further.sameChange(other) {
				further = other // the bucket was forgotten there, and is a new one
			}
			merged, a, b = append(merged, further), a[1:], b[1:]
		}
	}
	return merged
}

// Declare is what r becomes when a writer gives it properties.
func (r Record) Declare(p Properties, writer [16]byte) Record {
	return Record{Name: r.Name, Incarnation: r.Incarnation, Declared: true, Version: r.Version + 1, Writer: writer, Properties: p, extra: r.extra}
}

// Drop is what r becomes when it is dropped: the next incarnation, empty and
// with the defaults.
func (r Record) Drop(writer [16]byte) Record {
	return Record{Name: r.Name, Incarnation: r.Incarnation + 1, Version: 1, Writer: writer}
}

// A bucket that was dropped is forgotten in two steps, by one member and with the
// answers of all. It closes the bucket: from then on nobody writes anything to any
// incarnation of it. When every member has heard of that, and holds nothing of the
// bucket, the member removes the record, and the name is as new.
//
// A record of it may still come from a member that has not heard, or in a late
// message. It is known by its number: every change gets one that is greater than all
// that its writer knows. When the member forgets buckets it has heard of every change up
// to a number, and so has whoever hears that number from it. Who knows the number, and
// lacks a record of such a change, has forgotten it.

var (
	// ErrFull: there is no room for another record.
	ErrFull = fmt.Errorf("%w: no room for another bucket", ErrInvalid)
	// ErrClosing: the bucket is about to be forgotten, which takes a moment.
	ErrClosing = errors.New("bucket: the bucket is about to be forgotten")
)

func forgottenUpTo(change uint64) Record { return Record{Incarnation: change, Version: 1} }

// forgotten is the number of the change up to which what g lacks is forgotten.
func (g Registry) forgotten() uint64 {
	if len(g) == 0 || g[0].Name != "" {
		return 0
	}
	return g[0].Incarnation
}

func (r Record) closing() bool { return r.Closing != [16]byte{} }

// Named is g without what is no bucket.
func (g Registry) Named() Registry {
	if g.forgotten() > 0 {
		return g[1:]
	}
	return g
}

// change is the number of the latest change of r, but for its closing.
func (r *Record) change() uint64 { return max(r.Incarnation, r.Version) }

// sameChange reports whether two records of a bucket differ in its closing at most.
func (r Record) sameChange(o Record) bool {
	r.Closing, o.Closing = [16]byte{}, [16]byte{}
	return r == o
}

// Last is the number of the latest change of all.
func (g Registry) Last() (last uint64) {
	for i := range g {
		last = max(last, g[i].change())
	}
	return last
}

// Declare is the record of a bucket once a writer gave it properties. One that becomes
// linearizable is dropped first, so that nobody who is unaware of the mode can write to its
// keys. The caller has made sure that it is empty.
func (g Registry) Declare(name string, p Properties, writer [16]byte) Record {
	r := g.Find(name)
	if p.Mode == datatype.Linearizable && r.Properties.Mode != datatype.Linearizable {
		r = g.Drop(name, writer)
	}
	r.Version = g.Last()
	return r.Declare(p, writer)
}

// Drop is the record of a bucket once it is dropped.
func (g Registry) Drop(name string, writer [16]byte) Record {
	r := g.Find(name)
	r.Incarnation = g.Last()
	return r.Drop(writer)
}

// Closed says whether nothing may be written under a stored name, because the
// bucket is about to be forgotten.
func (g Registry) Closed(stored string) bool {
	if len(g) == 0 {
		return false
	}
	name, _, ok := Split(stored)
	return ok && g.Find(name).closing()
}

// Unused reports whether the bucket was dropped, and nobody declared it since or is
// about to forget it.
func (r Record) Unused() bool { return r.Name != "" && !r.Declared && !r.closing() }

// Close has a member close those of some buckets that are [Record.Unused].
func (g Registry) Close(names map[string]bool, by [16]byte) Registry {
	g = slices.Clone(g)
	for i := range g {
		if names[g[i].Name] && g[i].Unused() {
			g[i].Closing = by
		}
	}
	return g
}

// Forget removes the buckets that a member closed, but for those that are held, which
// it opens again. Since it closed them every member has answered with all that it
// knew, and has heard of last, which was the latest change then.
func (g Registry) Forget(by [16]byte, last uint64, held func(name string) bool) Registry {
	next := make(Registry, 0, len(g)+1)
	next = append(next, forgottenUpTo(max(last, g.forgotten())))
	for _, r := range g.Named() {
		if r.Closing != by || held(r.Name) {
			next = append(next, r)
		}
	}
	if len(next) == len(g.Named())+1 { // all are held
		next = slices.Clone(g)
	}
	return next.Open(by, by)
}

// Open opens the buckets again that a member closed.
func (g Registry) Open(by, writer [16]byte) Registry {
	g = slices.Clone(g)
	next := g.Last() + 1
	for i := range g {
		if r := &g[i]; r.closing() && r.Closing == by {
			r.Closing, r.Version, r.Writer = [16]byte{}, next, writer
		}
	}
	return g
}
