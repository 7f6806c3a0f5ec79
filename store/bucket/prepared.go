package bucket

import "errors"

// A change that starts a new incarnation discards the keys of the current one, so it must not take
// effect long after it was requested. It is made by two-phase commit. The member that makes it first
// publishes the new record as prepared, which only suspends writes to the earlier incarnations. Once
// enough members have that on disk, the member commits the record. Otherwise it withdraws the record.
// No other member commits or withdraws it, but a later drop can supersede it.

var (
	// ErrNoQuorum means that too few members responded to start a new incarnation. The change never
	// takes effect.
	ErrNoQuorum = errors.New("bucket: too few members responded")
	// ErrUnconfirmed means that a new incarnation was committed, but too few members confirmed that.
	ErrUnconfirmed = errors.New("bucket: too few members confirmed the change")
	// ErrNotEmpty means that a bucket cannot become linearizable because it has keys.
	ErrNotEmpty = errors.New("bucket: only an empty bucket can become linearizable")
)

// NewIncarnations returns the records of next that have a later incarnation than in g.
func (g Registry) NewIncarnations(next Registry) (started Registry) {
	for _, r := range next.Named() {
		if r.Incarnation > g.Find(r.Name).Incarnation {
			started = append(started, r)
		}
	}
	return started
}

// Prepared holds the prepared records of any number of members, in no particular order.
type Prepared []Record

// Incarnation returns the highest incarnation that is prepared for a bucket, or 0 if there is none.
func (p Prepared) Incarnation(name string) (highest uint64) {
	for i := range p {
		if p[i].Name == name {
			highest = max(highest, p[i].Incarnation)
		}
	}
	return highest
}

// Suspends reports whether new writes under a stored name must wait, because a later incarnation of
// the bucket is prepared.
func (p Prepared) Suspends(stored string) bool {
	if len(p) == 0 {
		return false
	}
	name, incarnation, ok := Split(stored)
	return ok && incarnation < p.Incarnation(name)
}
