package bucket

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"starling/store/datatype"
)

// ErrInvalid is wrapped with what is wrong and what is allowed.
var ErrInvalid = errors.New("bucket: invalid")

// Bounds of [Properties].
const (
	MinTTL        = time.Second
	MaxTTL        = 100 * 365 * 24 * time.Hour
	MaxSiblings   = 10_000
	MaxValueBytes = 1 << 30
	// MaxReplicas bounds R and W here; a cluster's N bounds them further.
	MaxReplicas = 255
)

// Sloppiness says whether fallback nodes count towards a quorum in place of
// owners that are down.
type Sloppiness uint8

// The values of [Sloppiness]. The numbers are stored.
const (
	SloppyDefault Sloppiness = iota // depends on the mode; see [Properties.IsSloppy]
	SloppyTrue
	SloppyFalse
)

// Properties are what a bucket differs in. The zero value of each is the
// default of the node that serves a request.
type Properties struct {
	Mode datatype.Mode
	// Level is the consistency of requests that name none: one, two, three,
	// quorum or all; any is for requests alone. R and W, if not 0, win over it.
	Level string
	R, W  uint32
	// TTL is how long values are read that came without a time of their own.
	TTL time.Duration
	// MaxSiblings and MaxValueBytes bound what a put may bring a key to.
	MaxSiblings   uint32
	MaxValueBytes uint64
	// Sloppy applies to requests that do not choose for themselves.
	Sloppy Sloppiness
}

// IsSloppy reports whether requests use sloppy quorums unless they choose
// otherwise. The default is false in mode Redis, because Redis clients expect to
// read every acknowledged write and have no way to ask for a strict quorum.
// Linearizable buckets never use fallbacks.
func (p Properties) IsSloppy() bool {
	if p.Sloppy == SloppyDefault {
		return p.Mode != datatype.Redis && p.Mode != datatype.Linearizable
	}
	return p.Sloppy == SloppyTrue
}

// Validate is ErrInvalid, wrapped, if a property is out of bounds.
func (p Properties) Validate() error {
	switch {
	case p.Mode.Validate() != nil:
		return fmt.Errorf("%w: conflicts %s", ErrInvalid, p.Mode)
	case p.Level != "" && p.Level != "one" && p.Level != "two" && p.Level != "three" && p.Level != "quorum" && p.Level != "all":
		return fmt.Errorf("%w: consistency %q: one, two, three, quorum or all", ErrInvalid, p.Level)
	case p.R > MaxReplicas || p.W > MaxReplicas:
		return fmt.Errorf("%w: r %d, w %d: at most %d", ErrInvalid, p.R, p.W, MaxReplicas)
	case p.Sloppy > SloppyFalse:
		return fmt.Errorf("%w: sloppy %d: must be true, false or unset", ErrInvalid, p.Sloppy)
	case p.TTL != 0 && (p.TTL < MinTTL || p.TTL > MaxTTL):
		return fmt.Errorf("%w: ttl %v: %v to %v, or 0 for none", ErrInvalid, p.TTL, MinTTL, MaxTTL)
	case p.MaxSiblings > MaxSiblings:
		return fmt.Errorf("%w: max_siblings %d: at most %d", ErrInvalid, p.MaxSiblings, MaxSiblings)
	case p.MaxValueBytes > MaxValueBytes:
		return fmt.Errorf("%w: max_value_bytes %d: at most %d", ErrInvalid, p.MaxValueBytes, MaxValueBytes)
	}
	return nil
}

// MaxNameBytes bounds the name of a bucket; MaxStoredBytes that under which its
// objects are stored.
const (
	MaxNameBytes   = 64
	MaxStoredBytes = MaxNameBytes + 1 + 13 // 64 bits in base 36
)

// mark stands between a name and its incarnation. No name has it.
const mark = '~'

// ValidName says whether a name is 1 to [MaxNameBytes] of A-Z a-z 0-9 . _ -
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

// Stored is the name that the objects of an incarnation are stored under, and
// their keys are hashed with: the bucket's own for incarnation 0.
func Stored(name string, incarnation uint64) string {
	if incarnation == 0 {
		return name
	}
	return name + string(mark) + strconv.FormatUint(incarnation, 36)
}

// Split is the inverse of [Stored]. ok is false for what it never returns.
func Split(stored string) (name string, incarnation uint64, ok bool) {
	name, digits, marked := strings.Cut(stored, string(mark))
	if !marked {
		return name, 0, ValidName(name)
	}
	n, err := strconv.ParseUint(digits, 36, 64)
	canonical := err == nil && digits[0] != '0' && strings.ToLower(digits) == digits
	return name, n, canonical && ValidName(name)
}
