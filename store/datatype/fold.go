package datatype

import (
	"cmp"
	"fmt"
	"math/big"
	"math/bits"
	"slices"
	"strconv"
	"strings"

	"starling/store/object"
	"starling/store/version"
)

// jsonType is the content type reported for counters and merged values, regardless of the content
// types that the clients wrote.
const jsonType = "application/json"

// fold implements [Type] for the modes that merge JSON values: max, min, union and json-merge.
type fold struct {
	Base
	mode Mode
	// kind is the kind of JSON value that the mode accepts. expected describes it for error
	// messages.
	kind     kind
	expected string
	// join must be idempotent, commutative and associative.
	join func(a, b node) node
}

func (f fold) Check(value []byte) error {
	_, err := f.parse(value)
	return err
}

// Restore restores the backed-up siblings individually instead of merging them. Expired siblings
// may still contribute to the merged value, and the merged value may exceed the size limit.
func (f fold) Restore(r Restoration) []object.Sibling {
	if len(r.Live) == 0 {
		return f.Base.Restore(r)
	}
	return withoutTombstones(r.Saved.Siblings)
}

// Contribute returns the backed-up siblings, which reads then join with the stored ones.
func (fold) Contribute(r Restoration) []object.Sibling {
	if r.isDeleted() {
		return nil
	}
	return withoutTombstones(r.Saved.Siblings)
}

func withoutTombstones(siblings []object.Sibling) []object.Sibling {
	return slices.DeleteFunc(slices.Clone(siblings), func(s object.Sibling) bool { return s.Tombstone })
}

// parse parses a value. It returns an error that wraps [ErrUnfit] if the value does not fit the
// mode.
func (f fold) parse(value []byte) (node, error) {
	n, err := parseJSON(value)
	if err != nil {
		return node{}, err
	}
	if n.kind != f.kind {
		return node{}, fmt.Errorf("%w: mode %s takes %s", ErrUnfit, f.mode, f.expected)
	}
	if f.mode == Union {
		slices.SortFunc(n.items, compare)
		n.items = slices.CompactFunc(n.items, func(a, b node) bool { return compare(a, b) == 0 })
	}
	return n, nil
}

func greater(a, b node) node {
	if compare(a, b) >= 0 {
		return a
	}
	return b
}

func lesser(a, b node) node {
	if compare(a, b) <= 0 {
		return a
	}
	return b
}

// union returns the union of two sorted arrays that have no duplicates.
func union(a, b node) node {
	return node{kind: isArray, items: merge(a.items, b.items, compare, func(x, _ node) node { return x })}
}

// mergeJSON merges two objects recursively, field by field. If either value is not an object, the
// greater value wins.
func mergeJSON(a, b node) node {
	if a.kind != isObject || b.kind != isObject {
		return greater(a, b)
	}
	return node{kind: isObject, fields: merge(a.fields, b.fields, byName, func(x, y member) member {
		return member{x.name, mergeJSON(x.value, y.value)}
	})}
}

// merge merges two sorted lists that have no duplicates. It calls join on the elements that occur
// in both.
func merge[E any](a, b []E, order func(x, y E) int, join func(x, y E) E) []E {
	out := make([]E, 0, max(len(a), len(b)))
	for len(a) > 0 && len(b) > 0 {
		switch c := order(a[0], b[0]); {
		case c < 0:
			out, a = append(out, a[0]), a[1:]
		case c > 0:
			out, b = append(out, b[0]), b[1:]
		default:
			out, a, b = append(out, join(a[0], b[0])), a[1:], b[1:]
		}
	}
	return append(append(out, a...), b...)
}

// Read merges all values that are valid for the mode. It does not deduplicate the retries of a put,
// because each retry may have been merged with different concurrent values.
func (f fold) Read(o object.Object, nowMS int64) View {
	var value node
	var shown object.Sibling
	parts, unfit := partsOf(o, nowMS, f.parse)
	unfit = distinct(unfit)
	if len(parts) == 0 {
		return View{Live: unfit}
	}
	for i, p := range parts {
		if i == 0 {
			value, shown = p.parsed, p.Sibling
			continue
		}
		value, shown = f.join(value, p.parsed), newer(shown, p.Sibling)
	}
	shown.Value, shown.ContentType = value.append(nil), jsonType
	return View{Live: append([]object.Sibling{shown}, unfit...)}
}

// Apply merges a put with the concurrent values, that is, those that its context does not cover.
// The result replaces these values and all deleted or expired siblings. Concurrent values that are
// invalid for the mode remain as siblings. If merging does not change the client's value, its
// original bytes are stored.
func (f fold) Apply(m Mutation, at Target) (Update, error) {
	u, _ := f.Base.Apply(m, at)
	if m.Deletes() {
		return u, nil
	}
	o, c, s, nowMS := at.Object, m.Context, u.Sibling, at.NowMS
	own, err := f.parse(s.Value)
	if err != nil {
		return Update{}, err
	}
	value := own
	var parts []part[node]
	var unfit []object.Sibling
	if slices.ContainsFunc(o.Siblings, func(t object.Sibling) bool { return !c.Covers(t.Dot) }) { // Skip parsing if the context covers every sibling.
		parts, unfit = partsOf(o, nowMS, f.parse)
	}
	for _, p := range parts {
		if !c.Covers(p.Dot) {
			value = f.join(value, p.parsed)
			s.ExpiresMS = laterExpiry(s.ExpiresMS, p.ExpiresMS)
		}
	}
	var kept []version.Dot
	for _, t := range unfit {
		if !c.Covers(t.Dot) {
			kept = append(kept, t.Dot)
		}
	}
	if compare(value, own) != 0 {
		if value.size() > MaxElements {
			return Update{}, tooMany()
		}
		if s.Value = value.append(nil); len(s.Value) > len(u.Sibling.Value) {
			err = at.CheckSize(s.Value)
		}
	}
	return Update{Sibling: s, Supersedes: superseding(o, c, kept)}, err
}

// Limits on JSON numbers.
const (
	// MaxDigits is the maximum number of digits, excluding leading and trailing zeros.
	MaxDigits = 1000
	// MaxExponent limits the magnitude of both the written exponent and the position of the first
	// digit.
	MaxExponent = 1_000_000_000
)

// plainZeros is the maximum number of padding zeros in a number that is formatted without an
// exponent.
const plainZeros = 21

// A decimal is the exact number 0.digits × 10^point. digits has no leading or trailing zeros. The
// zero value represents 0.
type decimal struct {
	digits string
	point  int64
	neg    bool
}

// parseDecimal parses a valid JSON number in linear time.
func parseDecimal(text string) (decimal, error) {
	mantissa, exponent, scaled := strings.Cut(strings.ReplaceAll(text, "E", "e"), "e")
	var d decimal
	mantissa, d.neg = strings.CutPrefix(mantissa, "-")
	whole, fraction, _ := strings.Cut(mantissa, ".")
	d.point = int64(len(whole))
	all := whole + fraction
	d.digits = strings.TrimLeft(all, "0")
	d.point -= int64(len(all) - len(d.digits))
	d.digits = strings.TrimRight(d.digits, "0")
	if scaled {
		power, err := strconv.ParseInt(exponent, 10, 64)
		if err != nil || power < -MaxExponent || power > MaxExponent {
			return decimal{}, fmt.Errorf("%w: number has an exponent beyond %d", ErrUnfit, MaxExponent)
		}
		d.point += power
	}
	switch {
	case d.digits == "":
		return decimal{}, nil
	case len(d.digits) > MaxDigits:
		return decimal{}, fmt.Errorf("%w: number has %d digits, the limit is %d", ErrUnfit, len(d.digits), MaxDigits)
	case d.point < -MaxExponent || d.point > MaxExponent:
		return decimal{}, fmt.Errorf("%w: number beyond ten to the power of %d", ErrUnfit, MaxExponent)
	}
	return d, nil
}

// sign returns -1, 0 or 1.
func (d decimal) sign() int {
	switch {
	case d.digits == "":
		return 0
	case d.neg:
		return -1
	}
	return 1
}

// compare orders numbers by value.
func (d decimal) compare(e decimal) int {
	if c := cmp.Compare(d.sign(), e.sign()); c != 0 {
		return c
	}
	return d.sign() * cmp.Or(cmp.Compare(d.point, e.point), strings.Compare(d.digits, e.digits))
}

// append appends the canonical JSON text of d. It uses plain notation if that needs few zeros, and
// scientific notation otherwise.
func (d decimal) append(dst []byte) []byte {
	digits := int64(len(d.digits))
	if d.neg {
		dst = append(dst, '-')
	}
	switch {
	case digits == 0:
		return append(dst, '0')
	case d.point >= digits && d.point-digits <= plainZeros:
		return append(append(dst, d.digits...), strings.Repeat("0", int(d.point-digits))...)
	case 0 < d.point && d.point < digits:
		return append(append(append(dst, d.digits[:d.point]...), '.'), d.digits[d.point:]...)
	case -plainZeros <= d.point && d.point <= 0:
		return append(append(append(dst, "0."...), strings.Repeat("0", int(-d.point))...), d.digits...)
	}
	dst = append(dst, d.digits[0])
	if digits > 1 {
		dst = append(append(dst, '.'), d.digits[1:]...)
	}
	return strconv.AppendInt(append(dst, 'e'), d.point-1, 10)
}

// sum is a 128-bit accumulator for 64-bit integers.
type sum struct {
	high int64
	low  uint64
}

func (s sum) plus(n int64) sum {
	low, carry := bits.Add64(s.low, uint64(n), 0)
	return sum{s.high + n>>63 + int64(carry), low}
}

// int64 returns the sum, and false if it overflows int64.
func (s sum) int64() (n int64, ok bool) {
	n = int64(s.low)
	return n, s.high == n>>63
}

// append appends the sum in decimal digits.
func (s sum) append(dst []byte) []byte {
	if n, ok := s.int64(); ok {
		return strconv.AppendInt(dst, n, 10)
	}
	n := new(big.Int).Lsh(big.NewInt(s.high), 64)
	return n.Add(n, new(big.Int).SetUint64(s.low)).Append(dst, 10)
}
