package bucket

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"starling/ring"
	"starling/store/datatype"
	"starling/store/index"
	"starling/store/table"
)

// ErrInvalid means that a bucket's name, properties or record are invalid. It is wrapped with the
// offending value and the allowed values.
var ErrInvalid = errors.New("bucket: invalid")

// Limits on [Properties].
const (
	MinTTL        = time.Second
	MaxTTL        = 100 * 365 * 24 * time.Hour
	MinChanges    = time.Second
	MaxChanges    = 365 * 24 * time.Hour
	MaxSiblings   = 10_000
	MaxValueBytes = 1 << 30
	// MaxQuotaBytes limits [Properties].MaxBytes. Every JSON parser reads such a number exactly.
	MaxQuotaBytes = 1 << 50
	// MaxReplicas is the upper limit of R and W in this package. The cluster's replication factor N
	// limits them further.
	MaxReplicas = 255
)

// SloppySetting says whether fallback nodes count towards a quorum in place of
// owners that are down.
type SloppySetting uint8

// The values of [SloppySetting]. They are persisted, so they must not be renumbered.
const (
	SloppyDefault SloppySetting = iota // depends on the mode; see [Properties.IsSloppy]
	SloppyTrue
	SloppyFalse
)

// Properties are the per-bucket settings. For each field, the zero value selects the default of the
// node that serves the request.
type Properties struct {
	Mode datatype.Mode
	// Level is the default consistency level: one, two, three, quorum or all. The level "any" can
	// only be set per request. Non-zero R and W override Level.
	Level string
	R, W  uint32
	// TTL is the time to live of values that are written without their own TTL.
	TTL time.Duration
	// MaxSiblings and MaxValueBytes limit a key's sibling count and value size. They are enforced
	// on puts.
	MaxSiblings   uint32
	MaxValueBytes uint64
	// MaxBytes is the bucket's quota: the size of one replica at which client writes may no longer
	// grow the bucket. Zero means no quota.
	MaxBytes uint64
	// Sloppy is the default for requests that do not specify whether to use a sloppy quorum.
	Sloppy SloppySetting
	// Changes is how long the bucket's change feed keeps its journal. Zero means that the bucket
	// has no feed.
	Changes time.Duration
	// MultiBatch allows a Redis transaction over several keys, which is then atomic only for each
	// key.
	MultiBatch bool
	// PartitionDelimiter, unless empty, ends the partition key of each key; see
	// [ring.PartitionKey]. It has at most [ring.MaxDelimiterBytes] bytes, and is fixed for an
	// incarnation.
	PartitionDelimiter string
	// Indexes holds the definitions of the secondary indexes. Their names follow the rules for the
	// names of buckets.
	Indexes index.Set
	// Table, unless empty, is the encoded [table.Definition] that makes the bucket a table. Whether
	// a bucket is a table is fixed for an incarnation.
	Table string
}

// ActiveIndexes returns the bucket's indexes by name. A concurrent declaration can give a bucket
// with indexes a mode that supports none. The definitions then have no effect.
func (p Properties) ActiveIndexes() map[string]index.Fields {
	if s := p.Schema(); s != nil {
		return tableIndexes(s)
	}
	if p.Indexes == "" || !p.Mode.SupportsIndexes() {
		return nil
	}
	return p.Indexes.Indexes()
}

// NeedsNewIncarnation reports whether a change from p to next must start a new, empty incarnation,
// because nodes that have not learned of the change must not write the bucket's keys.
func (p Properties) NeedsNewIncarnation(next Properties) bool {
	return p.PartitionDelimiter != next.PartitionDelimiter || p.IsTable() != next.IsTable() ||
		(p.Mode == datatype.Linearizable) != (next.Mode == datatype.Linearizable)
}

// IsSloppy reports whether requests use sloppy quorums unless they choose
// otherwise. The default is false in mode Redis, because Redis clients expect to
// read every acknowledged write and have no way to ask for a strict quorum.
// Linearizable buckets never write to fallbacks.
func (p Properties) IsSloppy() bool {
	if p.Sloppy == SloppyDefault {
		return p.Mode != datatype.Redis && p.Mode != datatype.Linearizable
	}
	return p.Sloppy == SloppyTrue
}

// Validate returns an error wrapping [ErrInvalid] if a property is out of range.
func (p Properties) Validate() error {
	if err := p.Mode.Validate(); err != nil {
		return fmt.Errorf("%w: conflicts %s: %w", ErrInvalid, p.Mode, err)
	}

	switch {
	case p.Level != "" && p.Level != "one" && p.Level != "two" &&
		p.Level != "three" && p.Level != "quorum" && p.Level != "all":
		return fmt.Errorf("%w: consistency %q: must be one, two, three, quorum or all", ErrInvalid, p.Level)
	case p.R > MaxReplicas || p.W > MaxReplicas:
		return fmt.Errorf("%w: r %d, w %d: each must be at most %d", ErrInvalid, p.R, p.W, MaxReplicas)
	case p.Sloppy > SloppyFalse:
		return fmt.Errorf("%w: sloppy %d: must be true, false or unset", ErrInvalid, p.Sloppy)
	case p.TTL != 0 && (p.TTL < MinTTL || p.TTL > MaxTTL):
		return fmt.Errorf("%w: ttl %v: must be from %v to %v, or 0 for no expiry",
			ErrInvalid, p.TTL, MinTTL, MaxTTL)
	case p.Changes != 0 && (p.Changes < MinChanges || p.Changes > MaxChanges):
		return fmt.Errorf("%w: changes %v: must be from %v to %v, or 0 for no change feed",
			ErrInvalid, p.Changes, MinChanges, MaxChanges)
	case len(p.PartitionDelimiter) > ring.MaxDelimiterBytes:
		return fmt.Errorf("%w: partition_delimiter %q: must have at most %d bytes",
			ErrInvalid, p.PartitionDelimiter, ring.MaxDelimiterBytes)
	case p.MaxSiblings > MaxSiblings:
		return fmt.Errorf("%w: max_siblings %d: must be at most %d", ErrInvalid, p.MaxSiblings, MaxSiblings)
	case p.MaxValueBytes > MaxValueBytes:
		return fmt.Errorf("%w: max_value_bytes %d: must be at most %d",
			ErrInvalid, p.MaxValueBytes, MaxValueBytes)
	case p.MaxBytes > MaxQuotaBytes:
		return fmt.Errorf("%w: max_bytes %d: must be at most %d", ErrInvalid, p.MaxBytes, uint64(MaxQuotaBytes))
	}

	return cmp.Or(p.validateTable(), validateIndexes(p.Indexes))
}

func validateIndexes(s index.Set) error {
	if s == "" {
		return nil
	}

	for name := range s.Indexes() {
		if !ValidName(name) {
			return fmt.Errorf("%w: index name %q: must be 1 to %d characters from A-Z a-z 0-9 . _ -",
				ErrInvalid, name, MaxNameBytes)
		}
	}

	if err := s.Validate(); err != nil {
		return fmt.Errorf("%w: indexes: %w", ErrInvalid, err)
	}
	return nil
}

// MaxNameBytes is the maximum length of a bucket name. MaxStoredBytes is the maximum length of the
// result of [Record.StoredName].
const (
	MaxNameBytes   = table.MaxNameBytes
	MaxStoredBytes = MaxNameBytes + 1 + 13 + 1 + 2*ring.MaxDelimiterBytes // a uint64 has at most 13 digits in base 36
)

// separator divides a bucket name from its incarnation in a stored name. It is not allowed in
// bucket names.
const separator = '~'

// ValidName reports whether name consists of 1 to [MaxNameBytes] ASCII letters, digits, dots,
// underscores and hyphens.
func ValidName(name string) bool {
	for i := range len(name) {
		c := name[i]
		switch {
		case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9', c == '.', c == '_', c == '-':
		default:
			return false
		}
	}

	return name != "" && len(name) <= MaxNameBytes
}

// Tokens is the stored name of the internal linearizable bucket that remembers the idempotency keys
// which callers have chosen. It is no [ValidName], so no request can name it. It has no record, and
// appears in no list of buckets, quota or backup.
const Tokens = "#tokens"

// StoredName returns the name under which an incarnation's objects are stored and hashed. For
// incarnation 0, this is the bucket name itself. [Record.StoredName] adds the partition delimiter.
func StoredName(name string, incarnation uint64) string {
	if incarnation == 0 {
		return name
	}
	return name + string(separator) + strconv.FormatUint(incarnation, 36)
}

// ParseStoredName is the inverse of [StoredName], and ignores a partition delimiter. ok is false if
// StoredName could not have returned stored.
func ParseStoredName(stored string) (name string, incarnation uint64, ok bool) {
	if ValidName(stored) {
		return stored, 0, true
	}

	stored, _ = ring.CutDelimiter(stored)
	name, digits, hasIncarnation := strings.Cut(stored, string(separator))
	if !hasIncarnation {
		return name, 0, ValidName(name)
	}
	n, err := strconv.ParseUint(digits, 36, 64)
	canonical := err == nil && digits[0] != '0' && strings.ToLower(digits) == digits
	return name, n, canonical && ValidName(name)
}
