package state

import (
	"errors"
	"fmt"
	"iter"
	"math/bits"
	"slices"
	"strings"

	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/protofield"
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

// The known features. Their bit positions are part of the wire and disk formats. Add new features
// at the end, and add their names to featureNames.
const (
	RedisBuckets Features = 1 << iota
	Backups
	LinearizableBuckets
	MapBuckets
	ChangeFeeds
	RedisScripts
	Links

	// Supported is the set of all features that this build supports.
	Supported Features = 1<<iota - 1
	// Permanent is the set of features that write data which a release without them would misread.
	// [Map.Require] records their first use.
	Permanent = RedisBuckets | LinearizableBuckets | MapBuckets | ChangeFeeds | Links
)

var featureNames = map[Features]string{
	RedisBuckets:        "redis-buckets",
	Backups:             "backups",
	LinearizableBuckets: "linearizable-buckets",
	MapBuckets:          "map-buckets",
	ChangeFeeds:         "change-feeds",
	RedisScripts:        "redis-scripts",
	Links:               "links",
}

// FeaturesOf returns the features that a node needs to serve these buckets. All are [Permanent].
func FeaturesOf(buckets bucket.Registry) (f Features) {
	for _, r := range buckets {
		if r.Feed != 0 {
			f |= ChangeFeeds
		}
		if r.Link.Number != 0 {
			f |= Links
		}
		switch r.Properties.Mode {
		case datatype.Redis:
			f |= RedisBuckets
		case datatype.Linearizable:
			f |= LinearizableBuckets
		case datatype.Map:
			f |= MapBuckets
		}
	}
	return f
}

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
		name, ok := featureNames[feature]
		if !ok {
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
		return fmt.Errorf("%w: to use %v, first upgrade or remove %s", ErrFeatureOff, f&^m.Required, strings.Join(names, ", "))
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
	var unknown Features
	_, err := protofield.ForEach(b[1:], func(f protofield.Field) error {
		if f.Number == mapRequired {
			unknown = Features(f.Value) &^ Supported
		}
		return nil
	})
	if err != nil || unknown == 0 {
		return nil // decode reports malformed input
	}
	return fmt.Errorf("%w: the cluster has used %v, whose data this release would misread; run the same release as the other members",
		ErrNewerRelease, unknown)
}
