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
)

// Errors about features, wrapped with their names and what to do.
var (
	// ErrFeatureOff means that some member runs a release without the feature.
	ErrFeatureOff = errors.New("state: not all members have this feature")
	// ErrNewerRelease means that a map requires a feature that this build lacks.
	ErrNewerRelease = errors.New("state: the cluster needs a newer release")
)

// Features is a set of abilities that earlier releases lack. Each member announces its own
// (Member.Features), and a feature is on while all members have it, running or not.
type Features uint64

// The features. Their bits are a wire and disk format: add new ones at the end, with a line
// in featureNames.
const (
	RedisBuckets Features = 1 << iota
	Backups
	LinearizableBuckets

	// Supported are all features of this build.
	Supported Features = 1<<iota - 1
	// Permanent are those that leave data which a release without them would misread. Their
	// first use is recorded by [Map.Require].
	Permanent = RedisBuckets | LinearizableBuckets
)

var featureNames = map[Features]string{
	RedisBuckets:        "redis-buckets",
	Backups:             "backups",
	LinearizableBuckets: "linearizable-buckets",
}

// FeaturesOf returns the features that a node needs to serve these buckets. All are [Permanent].
func FeaturesOf(buckets bucket.Registry) (f Features) {
	for _, r := range buckets {
		switch r.Properties.Mode {
		case datatype.Redis:
			f |= RedisBuckets
		case datatype.Linearizable:
			f |= LinearizableBuckets
		}
	}
	return f
}

// Has reports whether f includes all of o.
func (f Features) Has(o Features) bool { return f&o == o }

// All yields each feature of the set by itself, oldest first.
func (f Features) All() iter.Seq[Features] {
	return func(yield func(Features) bool) {
		for one := Features(1); one != 0; one <<= 1 {
			if f.Has(one) && !yield(one) {
				return
			}
		}
	}
}

// String lists the names. Features of later releases go by their numbers, counted from 1.
func (f Features) String() string {
	var names []string
	for one := range f.All() {
		name, ok := featureNames[one]
		if !ok {
			name = fmt.Sprint("feature ", bits.Len64(uint64(one)))
		}
		names = append(names, name)
	}
	return strings.Join(names, ", ")
}

// Lacking returns the sorted names of the members that keep some of f off. Nobody keeps a
// required feature off: a member without it cannot run.
func (m Map) Lacking(f Features) (names []string) {
	for _, r := range m.Members {
		if r.State != Removed && !r.Features.Has(f&^m.Required) {
			names = append(names, r.Name)
		}
	}
	slices.Sort(names)
	return names
}

// CheckFeatures returns [ErrFeatureOff] unless all of f are on.
func (m Map) CheckFeatures(f Features) error {
	if names := m.Lacking(f); len(names) > 0 {
		return fmt.Errorf("%w: to use %v, first upgrade or remove %s", ErrFeatureOff, f&^m.Required, strings.Join(names, ", "))
	}
	return nil
}

// Require returns a map that no build without f can decode, or [ErrFeatureOff]. This cannot be
// undone. The map must be saved before anything is written that depends on f.
func (m Map) Require(f Features) (Map, error) {
	if err := m.CheckFeatures(f); err != nil {
		return Map{}, err
	}
	m.Required |= f
	return m, nil
}

// checkRequired looks at nothing but the required features of an encoded map: if this build
// lacks one, the rest may well seem malformed.
func checkRequired(b []byte) error {
	if len(b) == 0 || b[0] != formatV1 {
		return nil
	}
	var unknown Features
	_, err := eachField(b[1:], func(f field) error {
		if f.number == mapRequired {
			unknown = Features(f.value) &^ Supported
		}
		return nil
	})
	if err != nil || unknown == 0 {
		return nil // decode reports what is malformed
	}
	return fmt.Errorf("%w: it has used %v, whose data this release would misread: run the release that the other members run",
		ErrNewerRelease, unknown)
}
