package registry

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"time"

	"starling/client"
	"starling/store/version"
)

// Kind says what a record is. Nodes exchange and store these numbers.
type Kind uint8

// The kinds.
const (
	User Kind = iota + 1
	Grant
	Password
	Token
	Session
	// Certificate records, named by fingerprint, have a revocation and never a value.
	Certificate
	GossipKey
)

// Key identifies a record.
type Key struct {
	Kind Kind
	Name string
}

// Record is one entry of the registry. Its Key determines Parent, Generation and ExpiresMS.
type Record struct {
	Key
	// Parent is the record that it belongs to, if any, and Generation that record's when it was made.
	Parent     Key
	Generation uint64
	// ExpiresMS is in Unix milliseconds; 0 is never.
	ExpiresMS int64
	// Revocations has, for each node that revoked the record, when it last did so.
	Revocations version.Vector
	Value
}

// Value is the part of a record that a revocation erases.
type Value struct {
	// SetMS is when it was set, in Unix milliseconds; 0 if there is no value.
	SetMS int64
	// Secret is the hash of a credential, or a gossip key.
	Secret string
	// Text is a grant, the note on a token, or the stage of a gossip key.
	Text string
}

// IsSet reports whether the record has a value.
func (v Value) IsSet() bool { return v.SetMS != 0 }

func (v Value) compare(o Value) int {
	return cmp.Or(cmp.Compare(v.SetMS, o.SetMS), cmp.Compare(v.Secret, o.Secret), cmp.Compare(v.Text, o.Text))
}

// Current is the record's own generation, which grows with each of its revocations.
func (r Record) Current() (generation uint64) {
	for _, dot := range r.Revocations {
		generation += dot.Seq
	}
	return generation
}

// Revoked is when the record was last revoked; the Unix epoch if it never was.
func (r Record) Revoked() time.Time {
	var last uint64
	for _, dot := range r.Revocations {
		last = max(last, dot.Seq)
	}
	return time.UnixMilli(int64(last))
}

// Expired reports whether the record's time is over.
func (r Record) Expired(now time.Time) bool {
	return r.ExpiresMS != 0 && now.UnixMilli() >= r.ExpiresMS
}

// merge joins two copies of a record.
func (r Record) merge(o Record) Record {
	if !r.Revocations.Descends(o.Revocations) {
		r.Value = Value{}
	}
	if o.Revocations.Descends(r.Revocations) && o.Value.compare(r.Value) > 0 {
		r.Value = o.Value
	}
	r.Revocations = version.Merge(r.Revocations, o.Revocations)
	return r
}

// hash stands for this state of the record when nodes compare their registries.
func (r Record) hash() uint64 {
	text := fmt.Appendf(nil, "%d %q %d %q %q", r.Kind, r.Name, r.SetMS, r.Secret, r.Text)
	for _, dot := range r.Revocations {
		text = fmt.Appendf(text, " %d:%d", dot.Actor, dot.Seq)
	}
	sum := sha256.Sum256(text)
	return binary.BigEndian.Uint64(sum[:])
}

// Bounds of a registry.
const (
	// MaxRecords is how many records a change may leave, revoked ones included.
	MaxRecords = 16384
	// MaxMerged is how many a merge may leave: nodes that were cut off may each have added some.
	MaxMerged = 2 * MaxRecords
	// keepExpired covers any sane difference between clocks.
	keepExpired = 7 * 24 * time.Hour
)

// Registry is an immutable set of records.
type Registry struct {
	records map[Key]entry
	grants  map[string][]client.Grant // of each user, sorted
	digest  uint64
}

type entry struct {
	Record
	sum uint64
}

// New returns the registry that every node begins with.
func New() *Registry {
	c := (&Registry{}).Change(0, time.UnixMilli(1))
	c.CreateUser(client.FirstAdmin)
	c.Grant(client.FirstAdmin, client.Grant{Right: client.RightAdmin})
	return c.before.Merge(c.records, c.now)
}

// Merge returns a registry that also knows some records, and has forgotten what is of no more
// use at the time now. If that changes nothing, it returns r itself.
func (r *Registry) Merge(records []Record, now time.Time) *Registry {
	next := &Registry{records: make(map[Key]entry, len(r.records)), grants: map[string][]client.Grant{}}
	maps.Copy(next.records, r.records)
	for _, record := range records {
		if old, known := next.records[record.Key]; known {
			record = old.merge(record)
		} else if len(next.records) >= MaxMerged || record.IsSet() && len(next.records) >= MaxMerged-MaxRecords/2 {
			continue // the last places are for revocations; the next exchange offers it again
		}
		next.records[record.Key] = entry{record, record.hash()}
	}
	// Collected before any is deleted, so that the order of the walk decides nothing.
	var obsolete []Key
	for key, e := range next.records {
		if e.Expired(now.Add(-keepExpired)) || next.orphaned(e.Record) {
			obsolete = append(obsolete, key)
		}
	}
	for _, key := range obsolete {
		delete(next.records, key)
	}
	for _, e := range next.records {
		next.digest += e.sum
		if e.Kind == Grant && next.InForce(e.Record) {
			next.grants[e.Parent.Name] = append(next.grants[e.Parent.Name], client.ParseGrant(e.Text))
		}
	}
	if next.digest == r.digest {
		return r
	}
	for _, grants := range next.grants {
		slices.SortFunc(grants, func(a, b client.Grant) int {
			return cmp.Or(cmp.Compare(a.Scope(), b.Scope()), slices.Index(rights, a.Right)-slices.Index(rights, b.Right))
		})
	}
	return next
}

// orphaned reports whether a record belongs to a generation of its parent that has ended.
func (r *Registry) orphaned(record Record) bool {
	return record.Generation < r.Get(record.Parent).Current()
}

// Get returns a record; of an unknown one only the Key is set.
func (r *Registry) Get(key Key) Record {
	record := r.records[key].Record
	record.Key = key
	return record
}

// Has reports whether a record is known, if only as revoked.
func (r *Registry) Has(key Key) bool {
	_, ok := r.records[key]
	return ok
}

// InForce reports whether neither a record nor anything that it belongs to is revoked. Expiry
// is the caller's concern.
func (r *Registry) InForce(record Record) bool {
	if !record.IsSet() || record.Parent == (Key{}) {
		return record.IsSet()
	}
	parent := r.Get(record.Parent)
	return parent.Kind < record.Kind && parent.Current() == record.Generation && r.InForce(parent)
}

// Owner is the user that a record belongs to; empty if that is not known.
func (r *Registry) Owner(record Record) string {
	switch record.Kind {
	case User:
		return record.Name
	case Session:
		return r.Get(record.Parent).Parent.Name
	default:
		return record.Parent.Name
	}
}

// All returns the records of one kind by name, revoked ones included.
func (r *Registry) All(kind Kind) (records []Record) {
	for key, e := range r.records {
		if key.Kind == kind {
			records = append(records, e.Record)
		}
	}
	slices.SortFunc(records, func(a, b Record) int { return cmp.Compare(a.Name, b.Name) })
	return records
}

// Live is All without the records that are not in force.
func (r *Registry) Live(kind Kind) []Record {
	return slices.DeleteFunc(r.All(kind), func(record Record) bool { return !r.InForce(record) })
}

// Len counts the records.
func (r *Registry) Len() int { return len(r.records) }

// Digest is the same for two registries that have the same records.
func (r *Registry) Digest() uint64 { return r.digest }

// Hashes has a hash of each record, in no order.
func (r *Registry) Hashes() []uint64 {
	hashes := make([]uint64, 0, len(r.records))
	for _, e := range r.records {
		hashes = append(hashes, e.sum)
	}
	return hashes
}

// Except returns the records that a registry with these Hashes lacks, or has in another state.
func (r *Registry) Except(hashes []uint64) (records []Record) {
	sorted := slices.Sorted(slices.Values(hashes))
	for _, e := range r.records {
		if _, found := slices.BinarySearch(sorted, e.sum); !found {
			records = append(records, e.Record)
		}
	}
	return records
}

// Password returns the record of a user's password.
func (r *Registry) Password(user string) Record {
	return r.Get(childKey(r.Get(Key{User, user}), Password, ""))
}

// childKey has the user's generation in it, so that a later user of that name has records of its own.
func childKey(user Record, kind Kind, name string) Key {
	return Key{kind, fmt.Sprintf("%s %d %s", user.Name, user.Current(), name)}
}

// activeKey is the Text of a gossip key that every member was offered.
const activeKey = "active"

// GossipKeys returns the keys in force, first the one to encrypt with: the newest active key
// or, before the first rotation, the oldest key, which most nodes are likely to have.
func (r *Registry) GossipKeys() []Record {
	keys := r.Live(GossipKey)
	slices.SortFunc(keys, func(a, b Record) int {
		if a.Text == activeKey || b.Text == activeKey {
			return cmp.Or(cmp.Compare(b.Text, a.Text), cmp.Compare(b.Name, a.Name))
		}
		return cmp.Or(cmp.Compare(a.SetMS, b.SetMS), cmp.Compare(a.Name, b.Name))
	})
	return keys
}
