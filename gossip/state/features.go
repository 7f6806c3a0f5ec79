package state

import (
	"errors"
	"fmt"
	"iter"
	"math"
	"math/bits"
	"slices"
	"strings"

	"starling/store/bucket"
	"starling/store/codec"
)

// Feature errors. They are wrapped with the feature names and a remedy.
var (
	// ErrFeatureOff means that some member runs a release without the feature.
	ErrFeatureOff = errors.New("state: not all members have this feature")
	// ErrNewerRelease means that a map requires a feature that this build lacks.
	ErrNewerRelease = errors.New("state: the cluster needs a newer release")
)

// Features is a set of capabilities that earlier releases lack. Each member publishes the features
// that it supports in Member.Features. A feature is enabled while all members support it, including
// members that are down.
type Features uint64

// A Definition describes one feature.
type Definition struct {
	// Number is the position of the feature's bit, from 1 to 64. It is part of the wire and disk
	// formats, and must never be reused.
	Number int
	Name   string
	// Permanent is true if the feature writes data that a release without it would misread.
	// [Map.Require] records the first use of such a feature.
	Permanent bool
	// IsNeededBy, if not nil, reports whether a node needs the feature to serve a bucket. Such a
	// feature must be permanent.
	IsNeededBy func(bucket.Record) bool
}

// definitions holds the features of this build.
var definitions = map[Features]Definition{}

// The features of this release.
var (
	// NodeCertificates lets members record their certificates in the registry of users.
	NodeCertificates = DefineFeature(Definition{Number: 1, Name: "node-certificates"})
	// ScopedIDs makes the ID of a write depend on its user and on [Map.RewindSalt], besides its
	// idempotency key.
	ScopedIDs = DefineFeature(Definition{Number: 2, Name: "scoped-idempotency-keys"})
	// Transactions lets registers hold intents and commit records.
	Transactions = DefineFeature(Definition{Number: 3, Name: "transactions", Permanent: true})
	// FullIndexes gives indexes the layout with long terms, several arrays and exact counts.
	FullIndexes = DefineFeature(Definition{Number: 4, Name: "full-indexes"})
	// Tables adds the tables of the DynamoDB API, and the names for which [IsLongName] is true.
	Tables = DefineFeature(Definition{
		Number: 5, Name: "tables", Permanent: true,
		IsNeededBy: func(r bucket.Record) bool { return r.Properties.IsTable() || IsLongName(r.Name, "") },
	})
	// BackupInstants lets a backup have the members hold their writes and take snapshots.
	BackupInstants = DefineFeature(Definition{Number: 6, Name: "backup-instants"})
)

// IsLongName reports whether only a release with [Tables] can address a key. storedBucket is the
// name or the stored name of its bucket.
func IsLongName(storedBucket, key string) bool {
	const maxBucketBytes, maxKeyBytes = 64, 1024
	if len(storedBucket) > maxBucketBytes {
		storedBucket, _, _ = bucket.ParseStoredName(storedBucket)
	}
	return len(storedBucket) > maxBucketBytes || len(key) > maxKeyBytes
}

// DefineFeature adds a feature to this build. It must be called to initialize a package-level
// variable, and panics if the definition is invalid or its number is taken.
func DefineFeature(d Definition) Features {
	feature := Features(1) << (d.Number - 1)
	if Supported().Has(feature) || d.IsNeededBy != nil && !d.Permanent {
		panic(fmt.Sprintf("state: feature %d (%s) is invalid or already defined", d.Number, d.Name))
	}

	definitions[feature] = d
	return feature
}

// Supported returns the set of all features that this build supports.
func Supported() (f Features) {
	for feature := range definitions {
		f |= feature
	}
	return f
}

// FeaturesOf returns the features that a node needs to serve these buckets. All are permanent.
func FeaturesOf(buckets bucket.Registry) (f Features) {
	for feature, d := range definitions {
		if d.IsNeededBy != nil && slices.ContainsFunc(buckets, d.IsNeededBy) {
			f |= feature
		}
	}
	return f
}

// IsPermanent reports whether the single feature f is permanent; see [Definition].
func (f Features) IsPermanent() bool { return definitions[f].Permanent }

// Has reports whether f includes all of o.
func (f Features) Has(o Features) bool { return f&o == o }

// All iterates over the individual features in the set, oldest first.
func (f Features) All() iter.Seq[Features] {
	return func(yield func(Features) bool) {
		for feature := Features(1); feature != 0; feature <<= 1 {
			if f.Has(feature) && !yield(feature) {
				return
			}
		}
	}
}

// String returns the comma-separated feature names. Unknown features are shown by bit number,
// counting from 1.
func (f Features) String() string {
	var names []string
	for feature := range f.All() {
		name := definitions[feature].Name
		if name == "" {
			name = fmt.Sprint("feature ", bits.Len64(uint64(feature)))
		}
		names = append(names, name)
	}

	return strings.Join(names, ", ")
}

// MembersLacking returns the sorted names of the members that lack any feature in f. Features that
// the map already requires are ignored, because a member without them cannot run.
func (m Map) MembersLacking(f Features) (names []string) {
	for _, r := range m.Members {
		if r.State != Removed && !r.Features.Has(f&^m.Required) {
			names = append(names, r.Name)
		}
	}
	slices.Sort(names)
	return names
}

// CheckFeatures returns [ErrFeatureOff] unless all features in f are enabled.
func (m Map) CheckFeatures(f Features) error {
	if names := m.MembersLacking(f); len(names) > 0 {
		return fmt.Errorf("%w: to use %v, first upgrade or remove %s (remove a member only if it is permanently lost)",
			ErrFeatureOff, f&^m.Required, strings.Join(names, ", "))
	}
	return nil
}

// Require returns a map that only builds with the features f can decode, or [ErrFeatureOff] if a
// member lacks one of them. This cannot be undone. The caller must save the map before writing any
// data that depends on f.
func (m Map) Require(f Features) (Map, error) {
	if err := m.CheckFeatures(f); err != nil {
		return Map{}, err
	}
	m.Required |= f
	return m, nil
}

// checkRequired returns ErrNewerRelease if the encoded map requires a feature that this build
// lacks. It runs before full decoding, because such a map may otherwise appear malformed.
func checkRequired(b []byte) error {
	if len(b) == 0 || b[0] != formatV1 {
		return nil
	}

	var required Features
	c := codec.Decoder(b[1:])
	codec.Number(&c, mapRequired, &required, math.MaxUint64)

	unknown := required &^ Supported()
	if c.End() != nil || unknown == 0 {
		return nil // decode reports malformed input
	}

	return fmt.Errorf(
		"%w: the cluster has used %v, whose data this release would misread; run the same release as the other members",
		ErrNewerRelease, unknown)
}
