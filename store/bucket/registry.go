package bucket

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sort"
	"strings"

	"starling/ring"
	"starling/store/datatype"
	"starling/store/index"
)

// Limits on a [Registry].
const (
	// MaxRecords is the maximum number of records that a local change may grow a registry to. Both
	// declared and dropped buckets count.
	MaxRecords = 4096
	// MaxMerged is the maximum number of records after merging registries that were changed
	// concurrently.
	MaxMerged = 8 * MaxRecords
	// MaxCount is the maximum Incarnation and Version. Integers up to this value are exact as JSON
	// numbers.
	MaxCount = 1<<53 - 1
	// MaxExtraBytes is the maximum total size of the unknown fields in one record.
	MaxExtraBytes = 512
)

// Record is the registry entry for one bucket name.
type Record struct {
	Name string
	// Incarnation increases with each drop, to a value above the incarnations of all other buckets.
	// Objects of earlier incarnations are treated as deleted.
	Incarnation uint64
	// Era is the registry's purge watermark at the time this incarnation was first declared. Once a
	// drop has been purged, the name starts over at incarnation 0. Era then tells the new bucket
	// from the dropped one, whose backups may still exist.
	Era uint64
	// Declared is true if the bucket's properties were set explicitly. Otherwise the bucket uses
	// the defaults.
	Declared bool
	// RefusesWrites is true from the drop of a declared bucket until its next declaration. A
	// running application would otherwise recreate the bucket with the default properties, and the
	// bucket's backups would no longer fit it.
	RefusesWrites bool
	// DroppedW is the number of acknowledgements that the writes to a dropped bucket needed by
	// default, or 0 if the bucket set no such number.
	DroppedW uint32
	// Version increases with each change within an incarnation, to a value above the numbers of all
	// earlier changes to any bucket. Writer orders two changes that have the same Version.
	Version    uint64
	Writer     [16]byte
	Properties Properties
	// Feed identifies the bucket's change feed, and is 0 if it has none. It is the Version at which
	// the feed last started. A cursor is valid only for the feed that issued it.
	Feed uint64
	// FeedRestart is the Version at which this incarnation's feed last started, restarted or
	// stopped. It is merged separately from the other fields, so that a concurrent change cannot
	// bring back the old feed.
	FeedRestart uint64
	// ClosedBy is the ID of the member that is purging this dropped bucket's record, or zero if no
	// purge is in progress. A closed bucket accepts no writes.
	ClosedBy [16]byte
	// Link connects the incarnation with a bucket in another cluster.
	Link Link

	// versions lets a merge keep concurrent changes to different properties.
	versions propertyVersions
	// isFeedForced is true if the feed was turned off, but a merge has kept it for a link.
	isFeedForced bool
	// extra holds the encoding of unknown fields written by a newer release.
	extra string
}

// StoredName returns the name under which the current incarnation's objects are stored.
func (r Record) StoredName() string {
	return ring.WithDelimiter(StoredName(r.Name, r.Incarnation), r.Properties.PartitionDelimiter)
}

// Validate returns an error wrapping [ErrInvalid] if the record exceeds a limit or could not have
// been produced by [Record.Declare] or [Record.Drop].
func (r Record) Validate() error {
	if r.Name == "" && r.Incarnation > 0 && r.Incarnation <= MaxCount && r == watermarkRecord(r.Incarnation) {
		return nil
	}
	if !ValidName(r.Name) {
		return fmt.Errorf("%w: name %q: must be 1 to %d characters from A-Z a-z 0-9 . _ -",
			ErrInvalid, r.Name, MaxNameBytes)
	}

	switch {
	case r.Incarnation > MaxCount || r.Version > MaxCount:
		return fmt.Errorf("%w: bucket %s: incarnation %d, version %d: each must be at most %d",
			ErrInvalid, r.Name, r.Incarnation, r.Version, uint64(MaxCount))
	case r.Version == 0:
		return fmt.Errorf("%w: bucket %s: version must not be 0", ErrInvalid, r.Name)
	case !r.Declared && r.Incarnation == 0:
		return fmt.Errorf("%w: bucket %s: record is neither declared nor dropped", ErrInvalid, r.Name)
	case !r.Declared && r.Properties != Properties{}:
		return fmt.Errorf("%w: bucket %s: record has properties but is not declared", ErrInvalid, r.Name)
	case r.versions.lastChange() > MaxCount:
		return fmt.Errorf("%w: bucket %s: the version of a property exceeds %d", ErrInvalid, r.Name, uint64(MaxCount))
	case r.Declared && r.RefusesWrites:
		return fmt.Errorf("%w: bucket %s: record is declared but refuses writes", ErrInvalid, r.Name)
	case (r.Feed == 0) != (r.Properties.Changes == 0):
		return fmt.Errorf(
			"%w: bucket %s: record must have a feed ID if and only if it has the property changes",
			ErrInvalid, r.Name)
	case r.FeedRestart > MaxCount || r.Feed != 0 && r.Feed < r.FeedRestart:
		return fmt.Errorf("%w: bucket %s: feed %d is inconsistent with a restart at version %d",
			ErrInvalid, r.Name, r.Feed, r.FeedRestart)
	case r.isClosed() && r.Declared:
		return fmt.Errorf("%w: bucket %s: record is both declared and closed for purging", ErrInvalid, r.Name)
	case len(r.extra) > MaxExtraBytes:
		return fmt.Errorf("%w: bucket %s: %d bytes of unknown fields exceed the limit of %d",
			ErrInvalid, r.Name, len(r.extra), MaxExtraBytes)
	}

	return cmp.Or(r.Properties.Validate(), r.validateLink())
}

// compare orders two records of the same bucket from older to newer. Different records with the
// same version and writer, which only a copied data directory can produce, are ordered by their
// encoding. Any order would work, but without one the result of a merge would depend on the order
// of its arguments.
func (r Record) compare(o Record) int {
	order := cmp.Or(r.compareVersions(o), bytes.Compare(r.Writer[:], o.Writer[:]))
	if order != 0 || r == o {
		return order
	}

	// The fields that a merge changes must not decide which record supplies the other fields.
	return cmp.Or(bytes.Compare(r.withoutMergedFields().append(nil), o.withoutMergedFields().append(nil)),
		bytes.Compare(r.append(nil), o.append(nil)))
}

// compareVersions is like compare, but ignores the writer and the encoding. It suffices to order
// successive changes by one writer.
//
// The link precedes the version, so that a concurrent declaration cannot undo a change to the link,
// such as the renewal of a credential. The mode precedes both; see modeRank. A linked bucket keeps
// its mode, so only a new link can lose that way. Its creator contacts all members, and then
// reports the conflict.
func (r Record) compareVersions(o Record) int {
	return cmp.Or(cmp.Compare(r.Incarnation, o.Incarnation),
		compareBools(r.Declared, o.Declared), compareBools(r.RefusesWrites, o.RefusesWrites),
		cmp.Compare(modeRank(r.Properties.Mode), modeRank(o.Properties.Mode)), r.Link.compare(&o.Link),
		cmp.Compare(r.Version, o.Version), bytes.Compare(r.ClosedBy[:], o.ClosedBy[:]))
}

// modeRank orders the modes of concurrent declarations, so that the winning mode does not reveal
// the overwritten values that the losing mode has kept as siblings. Modes lww and redis keep the
// losers of concurrent writes. The remaining modes read all siblings, and all but the default mode
// merge them.
func modeRank(m datatype.Mode) int {
	switch m {
	case datatype.LWW:
		return 3
	case datatype.Redis:
		return 2
	case datatype.Siblings:
		return 0
	}
	return 1
}

// Registry holds a cluster's bucket records, sorted by name and without duplicates. It is immutable
// once shared. A record with an empty name stores the purge watermark. See [Registry.Purge].
type Registry []Record

// Find returns the record for name. If the bucket was never declared or dropped, it returns a
// record with default properties.
func (reg Registry) Find(name string) Record {
	if i, ok := reg.index(name); ok {
		return reg[i]
	}
	return Record{Name: name}
}

// index does not use [slices.BinarySearchFunc], which would copy each record that it compares. A
// request looks up its bucket about ten times.
func (reg Registry) index(name string) (int, bool) {
	return sort.Find(len(reg), func(i int) int { return strings.Compare(name, reg[i].Name) })
}

// IsDropped reports whether a stored name belongs to an incarnation that has been dropped.
func (reg Registry) IsDropped(stored string) bool {
	if len(reg) == 0 {
		return false
	}

	name, incarnation, ok := ParseStoredName(stored)
	i, known := reg.index(name)
	switch {
	case !ok:
		return false
	case !known:
		return incarnation > 0 && incarnation <= reg.purgeWatermark()
	default:
		return incarnation < reg[i].Incarnation && !reg[i].isClosed()
	}
}

// IsAhead reports whether a stored name belongs to an incarnation that reg has not received yet.
func (reg Registry) IsAhead(stored string) bool {
	name, incarnation, ok := ParseStoredName(stored)
	return ok && incarnation > max(reg.Find(name).Incarnation, reg.purgeWatermark())
}

// Linearizable returns the stored names of all linearizable buckets.
func (reg Registry) Linearizable() (stored []string) {
	for i := range reg {
		if reg[i].Properties.Mode == datatype.Linearizable {
			stored = append(stored, reg[i].StoredName())
		}
	}
	return stored
}

// With returns reg with r merged in. It returns an error wrapping [ErrInvalid] if r is invalid, or
// changes the mode or delimiter of a linked bucket, [ErrFull] if the registry would grow beyond
// [MaxRecords], or [ErrClosing] if the bucket is being purged.
func (reg Registry) With(r Record) (Registry, error) {
	if err := r.Validate(); err != nil {
		return reg, err
	}
	if reg.Find(r.Name).isClosed() {
		return reg, fmt.Errorf("%w: %s", ErrClosing, r.Name)
	}
	if old := reg.Find(r.Name); old.Link.Exists() && r.Declared && r.Properties.Mode != old.Properties.Mode {
		return reg, fmt.Errorf("%w: bucket %s is linked with another cluster, so it must keep conflicts=%s",
			ErrInvalid, r.Name, old.Properties.Mode)
	}
	if old := reg.Find(r.Name); old.Link.Exists() && r.Declared && r.Incarnation != old.Incarnation {
		return reg, fmt.Errorf("%w: bucket %s is linked with another cluster, so it must keep its partition_delimiter",
			ErrInvalid, r.Name)
	}

	if old := reg.Find(r.Name); r.Incarnation != old.Incarnation {
		if err := old.CheckDroppable(); err != nil {
			return reg, err
		}
	}

	merged := Merge(reg, Registry{r})
	if err := reg.checkGrowth(merged); err != nil {
		return reg, err
	}
	return merged, nil
}

// checkGrowth rejects a change that grows the registry beyond MaxRecords. A registry that already
// exceeds the limit because of a merge can still be changed, but cannot grow.
func (reg Registry) checkGrowth(next Registry) error {
	if len(next) > MaxRecords && len(next) > len(reg) {
		return fmt.Errorf("%w: limit of %d buckets reached, including dropped buckets",
			ErrFull, max(len(reg), MaxRecords))
	}
	return nil
}

// Validate returns an error wrapping [ErrInvalid] if the records are unsorted, contain a duplicate
// name or an invalid record, or number more than [MaxMerged]. It does not parse the definitions of
// indexes, because every change would then parse them for all buckets. [CheckTransition] checks
// new definitions, and their readers omit malformed ones.
func (reg Registry) Validate() error {
	if len(reg) > MaxMerged {
		return fmt.Errorf("%w: %d records exceed the limit of %d", ErrInvalid, len(reg), MaxMerged)
	}

	for i, r := range reg {
		if r.Declared && len(r.Properties.Indexes) <= index.MaxSetBytes {
			r.Properties.Indexes = ""
		}
		if err := r.Validate(); err != nil {
			return err
		}
		if i > 0 && reg[i-1].Name >= r.Name {
			return fmt.Errorf("%w: bucket %s follows %s: records must be sorted and unique",
				ErrInvalid, r.Name, reg[i-1].Name)
		}
	}

	return nil
}

// CheckTransition checks that a writer may replace the registry from with the registry to. It
// returns an error wrapping [ErrInvalid] if the new registry is invalid, lacks a record that was
// not purged, changes a record without advancing its version, or has grown beyond [MaxRecords].
func CheckTransition(from, to Registry) error {
	if err := to.Validate(); err != nil {
		return err
	}
	if err := cmp.Or(from.checkGrowth(to), from.checkTables(to)); err != nil {
		return err
	}

	for i := range to {
		if set := to[i].Properties.Indexes; set != "" && set != from.Find(to[i].Name).Properties.Indexes {
			if err := validateIndexes(set); err != nil {
				return err
			}
		}
	}

	for _, before := range from {
		after := to.Find(before.Name)
		if after.Version == 0 && before.isClosed() && before.changeNumber() <= to.purgeWatermark() {
			continue
		}
		if after != before && after.compareVersions(before) <= 0 {
			return fmt.Errorf("%w: bucket %s cannot go from incarnation %d, version %d to incarnation %d, version %d",
				ErrInvalid, before.Name, before.Incarnation, before.Version, after.Incarnation, after.Version)
		}
	}

	return nil
}

// Merge returns a registry with the merged record of each bucket, omitting records that either side
// has purged. It is idempotent, commutative and associative for the registries that can arise in a
// cluster. The result may share memory with a and b, and is nil if both are empty.
func Merge(a, b Registry) Registry {
	if len(a) == 0 && len(b) == 0 {
		return nil
	}

	merged := make(Registry, 0, max(len(a), len(b)))
	purgedByA, purgedByB := a.purgeWatermark(), b.purgeWatermark()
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
			if a[0].changeNumber() > purgedByB {
				merged = append(merged, a[0])
			}
			a = a[1:]
		case c > 0:
			if b[0].changeNumber() > purgedByA {
				merged = append(merged, b[0])
			}
			b = b[1:]
		default:
			merged = append(merged, mergeRecords(a[0], b[0], purgedByA, purgedByB))
			a = a[1:]
			b = b[1:]
		}
	}

	return merged
}

// mergeRecords merges two records of the same bucket, given the purge watermarks of their
// registries.
func mergeRecords(a, b Record, purgedByA, purgedByB uint64) Record {
	if b.compare(a) > 0 {
		a, b = b, a
		purgedByA, purgedByB = purgedByB, purgedByA
	}
	if a.Name != "" && a.changeNumber() <= purgedByB && !a.sameChange(b) {
		return b // The registry of b purged the bucket and then recreated it.
	}

	// A record at or below the watermark is either part of a already, or belongs to a purged
	// bucket.
	if a == b || a.Incarnation != b.Incarnation || !b.Declared || b.changeNumber() <= purgedByA {
		return a
	}
	return mergeProperties(a, b)
}

// Declare returns the record that results when writer sets the bucket's properties to p.
func (r Record) Declare(p Properties, writer [16]byte) Record {
	p = r.KeepingFeed(p)
	next := Record{
		Name:        r.Name,
		Incarnation: r.Incarnation,
		Era:         r.Era,
		Declared:    true,
		Version:     max(r.Version, r.FeedRestart, r.versions.lastChange()) + 1,
		Writer:      writer,
		Properties:  p,
		FeedRestart: r.FeedRestart,
		Link:        r.Link,
		versions:    r.versions,
		extra:       r.extra,
	}
	next.versionChangedProperties(r.Properties)

	switch {
	case p.Changes == 0 && r.Feed == 0:
	case p.Changes == 0:
		next.FeedRestart = next.Version
	case r.Feed == 0 || p.Mode != r.Properties.Mode: // Another mode can change the value of every key.
		next.Feed, next.FeedRestart = next.Version, next.Version
	default:
		next.Feed = r.Feed
	}

	return next
}

// Drop returns the record that results when writer drops the bucket. It starts the next
// incarnation, which is empty, has default properties and is not linked.
func (r Record) Drop(writer [16]byte) Record {
	return Record{
		Name:          r.Name,
		Incarnation:   r.Incarnation + 1,
		RefusesWrites: r.Declared || r.RefusesWrites,
		DroppedW:      cmp.Or(r.Properties.W, map[string]uint32{"one": 1, "two": 2}[r.Properties.Level], r.DroppedW),
		Version:       1,
		Writer:        writer,
	}
}

// ErrDropped means that a declared bucket was dropped, and has not been declared or restored since.
var ErrDropped = errors.New("was dropped and refuses writes")

// DroppedError returns an error that wraps [ErrDropped], and names the bucket and the remedies.
func DroppedError(name string) error {
	return fmt.Errorf(`bucket %s %w: restore it with "starling restore TARGET --bucket %[1]s", `+
		`or declare it again with "starling bucket create %[1]s"`, name, ErrDropped)
}

// One member purges the record of a dropped bucket in two steps, with responses from all members.
// First it closes the bucket, which stops writes to all of its incarnations. Once every member has
// received that change and holds no data for the bucket, the member removes the record, and the
// name behaves as if it had never been used.
//
// The purged record can still arrive from an out-of-date member or in a delayed message. It is
// recognized by its change number, which is always greater than every number that its writer had
// seen. The purging member has received all changes up to some number, the purge watermark, and so
// has any node that receives the watermark from it. If a registry lacks a record whose change
// number is at or below its watermark, the record must have been purged.

var (
	// ErrFull means that the registry cannot hold another record.
	ErrFull = fmt.Errorf("%w: bucket registry is full", ErrInvalid)
	// ErrClosing means that the dropped bucket's record is being purged. The condition is
	// temporary.
	ErrClosing = errors.New("bucket: dropped bucket is being purged")
)

func watermarkRecord(change uint64) Record { return Record{Incarnation: change, Version: 1} }

// purgeWatermark returns the change number at or below which any record that is missing from reg
// has been purged.
func (reg Registry) purgeWatermark() uint64 {
	if len(reg) == 0 || reg[0].Name != "" {
		return 0
	}
	return reg[0].Incarnation
}

func (r Record) isClosed() bool { return r.ClosedBy != [16]byte{} }

// Buckets returns the records of reg without the purge watermark.
func (reg Registry) Buckets() Registry {
	if reg.purgeWatermark() > 0 {
		return reg[1:]
	}
	return reg
}

// changeNumber returns the number of the latest change to r. Closing a bucket does not count as a
// change.
func (r *Record) changeNumber() uint64 {
	return max(r.Incarnation, r.Version, r.FeedRestart, r.versions.lastChange())
}

// sameChange reports whether two records are equal apart from ClosedBy.
func (r Record) sameChange(o Record) bool {
	r.ClosedBy, o.ClosedBy = [16]byte{}, [16]byte{}
	return r == o
}

// LastChange returns the highest change number in the registry. A merge can lower the result,
// because a drop, or a change to a link or mode, wins against a concurrent declaration with a
// higher number. The cluster map remembers such numbers; see state.Map.LastBucketChange.
func (reg Registry) LastChange() (last uint64) {
	for i := range reg {
		last = max(last, reg[i].changeNumber())
	}
	return last
}

// Renumber returns next, the result of a local change to reg, with the versions of the changed
// records raised above used, the highest number of any earlier change. A feed that the change
// starts or restarts gets the new version as its ID. Drops and the purge watermark are not
// renumbered, because their numbers are incarnations, which the other members have already
// received. Closing a bucket does not count as a change.
func (reg Registry) Renumber(next Registry, used uint64) Registry {
	next = slices.Clone(next)
	for i := range next {
		r := &next[i]
		old := reg.Find(next[i].Name)
		isDropOrWatermark := !r.Declared && r.Incarnation != old.Incarnation
		if isDropOrWatermark || r.Version > used || r.sameChange(old) {
			continue
		}
		if r.Feed == r.Version {
			r.Feed = used + 1
		}
		if r.FeedRestart == r.Version {
			r.FeedRestart = used + 1
		}
		for j := range r.versions {
			if r.versions[j].change == r.Version {
				r.versions[j].change = used + 1
			}
		}
		r.Version = used + 1
	}

	return next
}

// Declare returns the record that results when writer sets the named bucket's properties to p. A
// bucket is dropped first if [Properties.NeedsNewIncarnation]. The caller must have checked that
// such a bucket is empty.
func (reg Registry) Declare(name string, p Properties, writer [16]byte) Record {
	r := reg.Find(name)
	if r.Properties.NeedsNewIncarnation(p) {
		// Two members can start the same incarnation, so only the changed properties get a version.
		old := r
		r = reg.Drop(name, writer)
		r.Properties, r.versions = old.Properties, old.versions
	}
	if !r.Declared {
		r.Era = reg.purgeWatermark()
	}

	r.Version = reg.LastChange()
	return r.Declare(p, writer)
}

// Drop returns the record that results when writer drops the named bucket.
func (reg Registry) Drop(name string, writer [16]byte) Record {
	r := reg.Find(name)
	r.Incarnation = reg.LastChange()
	return r.Drop(writer)
}

// RestartFeeds returns a registry in which writer has restarted the change feeds of all buckets, so
// that their readers must start over.
func (reg Registry) RestartFeeds(writer [16]byte) Registry {
	reg = slices.Clone(reg)
	next := reg.LastChange() + 1
	for i := range reg {
		if r := &reg[i]; r.Feed != 0 {
			r.Feed = next
			r.FeedRestart = next
			r.Version = next
			r.Writer = writer
		}
	}

	return reg
}

// IsClosed reports whether writes under a stored name must be rejected because the bucket is being
// purged.
func (reg Registry) IsClosed(stored string) bool {
	if len(reg) == 0 {
		return false
	}
	name, _, ok := ParseStoredName(stored)
	i, known := reg.index(name)
	return ok && known && reg[i].isClosed()
}

// IsUnused reports whether the bucket was dropped, has not been declared since, and is not being
// purged.
func (r Record) IsUnused() bool { return r.Name != "" && !r.Declared && !r.isClosed() }

// Close returns a registry in which the named buckets are closed by the given member. It skips
// buckets that are not [Record.IsUnused].
func (reg Registry) Close(names map[string]bool, by [16]byte) Registry {
	reg = slices.Clone(reg)
	for i := range reg {
		if names[reg[i].Name] && reg[i].IsUnused() {
			reg[i].ClosedBy = by
		}
	}
	return reg
}

// Purge returns a registry without the buckets that the given member closed. Buckets for which
// hasData returns true are reopened instead. last must be the highest change number that had been
// used when all members had received the closing. Since that time, every member must have sent its
// full registry and must have received the number last.
func (reg Registry) Purge(by [16]byte, last uint64, hasData func(name string) bool) Registry {
	next := make(Registry, 0, len(reg)+1)
	next = append(next, watermarkRecord(max(last, reg.purgeWatermark())))
	for _, r := range reg.Buckets() {
		if r.ClosedBy != by || hasData(r.Name) {
			next = append(next, r)
		}
	}

	if len(next) == len(reg.Buckets())+1 { // nothing was purged
		next = slices.Clone(reg)
	}
	return next.Reopen(by, by)
}

// Reopen returns a registry in which the buckets that the given member closed are open again. The
// change is attributed to writer.
func (reg Registry) Reopen(by, writer [16]byte) Registry {
	reg = slices.Clone(reg)
	next := reg.LastChange() + 1
	for i := range reg {
		if r := &reg[i]; r.isClosed() && r.ClosedBy == by {
			r.ClosedBy = [16]byte{}
			r.Version = next
			r.Writer = writer
		}
	}

	return reg
}
