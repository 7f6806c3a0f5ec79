package bucket

import (
	"cmp"
	"time"

	"github.com/cespare/xxhash/v2"

	"starling/store/datatype"
	"starling/store/index"
)

// A propertyVersion identifies the change that last set a property. It is zero if the property has
// always had its default.
type propertyVersion struct {
	// change is the [Record.Version] of the change.
	change uint64
	// writer is a hash of its [Record.Writer]. If two concurrent changes have the same number and
	// both set r and w, for example, the hash makes the same change supply both values.
	writer uint32
}

func (v propertyVersion) compare(o propertyVersion) int {
	return cmp.Or(cmp.Compare(v.change, o.change), cmp.Compare(v.writer, o.writer))
}

// A property gives access to one field of [Properties].
type property struct {
	compare func(a, b *Properties) int
	assign  func(to, from *Properties)
}

func newProperty[T cmp.Ordered](field func(*Properties) *T) property {
	return property{
		compare: func(a, b *Properties) int { return cmp.Compare(*field(a), *field(b)) },
		assign:  func(to, from *Properties) { *field(to) = *field(from) },
	}
}

// versionedProperties lists the properties that are merged one by one. Their positions are
// persisted. An older node rejects a record with more than numFirstVersions in field 23, so later
// versions have a field of their own.
// The mode is merged by [modeRank], and the delimiter is fixed for an incarnation.
var versionedProperties = [...]property{
	newProperty(func(p *Properties) *string { return &p.Level }),
	newProperty(func(p *Properties) *uint32 { return &p.R }),
	newProperty(func(p *Properties) *uint32 { return &p.W }),
	newProperty(func(p *Properties) *time.Duration { return &p.TTL }),
	newProperty(func(p *Properties) *uint32 { return &p.MaxSiblings }),
	newProperty(func(p *Properties) *uint64 { return &p.MaxValueBytes }),
	newProperty(func(p *Properties) *SloppySetting { return &p.Sloppy }),
	newProperty(func(p *Properties) *time.Duration { return &p.Changes }),
	{
		compare: func(a, b *Properties) int { return compareBools(a.MultiBatch, b.MultiBatch) },
		assign:  func(to, from *Properties) { to.MultiBatch = from.MultiBatch },
	},
	newProperty(func(p *Properties) *index.Set { return &p.Indexes }),
	newProperty(func(p *Properties) *uint64 { return &p.MaxBytes }),
	newProperty(func(p *Properties) *string { return &p.Table }),
}

const numFirstVersions = 11

// compareBools orders false before true.
func compareBools(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return +1
	}
	return -1
}

// propertyVersions holds the version of each of the [versionedProperties].
type propertyVersions [len(versionedProperties)]propertyVersion

func (vs *propertyVersions) lastChange() (last uint64) {
	for _, v := range vs {
		last = max(last, v.change)
	}
	return last
}

// versionChangedProperties attributes the properties that differ from old to r's own change.
func (r *Record) versionChangedProperties(old Properties) {
	for i, p := range versionedProperties {
		if p.compare(&old, &r.Properties) != 0 {
			r.versions[i] = propertyVersion{r.Version, uint32(xxhash.Sum64(r.Writer[:]))}
		}
	}
}

// withoutMergedFields returns r without the fields that [mergeProperties] computes.
func (r Record) withoutMergedFields() Record {
	r.Properties = Properties{Mode: r.Properties.Mode, PartitionDelimiter: r.Properties.PartitionDelimiter}
	r.versions = propertyVersions{}
	r.Feed, r.FeedRestart = 0, 0
	r.isFeedForced = false
	r.Link = r.Link.WithoutSites()
	return r
}

// requestedProperties returns the properties without a feed that only a merge has turned on.
func (r *Record) requestedProperties() Properties {
	p := r.Properties
	if r.isFeedForced {
		p.Changes = 0
	}
	return p
}

// mergeProperties returns the record newer with the latest value of each property, and the sites of
// both. Both records must be declarations of the same incarnation.
//
// Only two combinations of valid declarations are invalid, and both are corrected here. A
// linearizable bucket excludes more properties, but all records of its incarnation have that mode.
func mergeProperties(newer, older Record) Record {
	merged, other := newer.requestedProperties(), older.requestedProperties()
	for i, p := range versionedProperties {
		if cmp.Or(older.versions[i].compare(newer.versions[i]), p.compare(&other, &merged)) > 0 {
			p.assign(&merged, &other)
			newer.versions[i] = older.versions[i]
		}
	}

	// Mode lww wins over mode redis, and has no Redis transactions.
	if merged.Mode == datatype.LWW {
		merged.MultiBatch = false
	}

	if newer.Link.Exists() && newer.Link.ID == older.Link.ID && newer.Link.Number == older.Link.Number {
		newer.Link.Sites = newer.Link.Sites.Join(older.Link.Sites)
	}

	// If a feed is turned off while a link is added, the link counts as the later change.
	newer.isFeedForced = newer.Link.Exists() && merged.Changes == 0
	if newer.isFeedForced {
		merged.Changes = defaultLinkRetention
	}

	newer.Properties = merged
	newer.FeedRestart = max(newer.FeedRestart, older.FeedRestart)
	newer.Feed = max(newer.Feed, older.Feed, newer.FeedRestart)
	if merged.Changes == 0 {
		newer.Feed = 0
	}

	return newer
}
