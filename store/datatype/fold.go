package datatype

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"starling/store/object"
	"starling/store/version"
)

// jsonType is the content type reported for counters and merged values, regardless of the content
// types that the clients wrote.
const jsonType = "application/json"

// fold implements [Type] for the modes that merge JSON numbers: max and min.
type fold struct {
	Base
	mode Mode
	// join must be idempotent, commutative and associative.
	join func(a, b decimal) decimal
}

func (f fold) Check(value []byte) error {
	_, err := f.parse(value)
	return err
}

// Plan adds a read before each put, because [fold.Apply] copies the old value into the new one. If
// the coordinator must first read the key to obtain a context, it calls Plan again afterwards, and
// that call adds this read.
func (f fold) Plan(m Mutation) (Plan, error) {
	plan, err := f.Base.Plan(m)
	if err == nil && !m.Deletes() && plan.Read == NoRead {
		plan.Read, plan.MergeRead = ReadAtMostW, true
		plan.ContinuesLifetime = len(m.Context) > 0
	}
	return plan, err
}

// Restore restores the backed-up siblings individually instead of merging them. Expired siblings
// may still contribute to the merged value, and the merged value may exceed the size limit.
func (f fold) Restore(r Restoration) []object.Sibling {
	if len(r.Live) == 0 {
		return f.Base.Restore(r)
	}
	return f.visibleSiblings(r.Saved, r.NowMS)
}

// Contribute returns the backed-up siblings, which reads then join with the stored ones.
func (f fold) Contribute(r Restoration) []object.Sibling {
	if r.isDeleted() {
		return nil
	}
	return f.visibleSiblings(r.Saved, r.Origin.BeganMS)
}

// visibleSiblings returns the siblings of o without its tombstones and lapsed values.
func (f fold) visibleSiblings(o object.Object, nowMS int64) []object.Sibling {
	parts, _ := partsOf(o, nowMS, f.parse)
	lapsed := f.lapsedDots(o, parts, nowMS)
	return slices.DeleteFunc(slices.Clone(o.Siblings), func(s object.Sibling) bool {
		return s.Tombstone || slices.Contains(lapsed, s.Dot)
	})
}

// dropRevived returns merged, the merge of o and a backup, without the lapsed values of o that the
// backup made visible. The lifetime of another bucket's key is not a renewal. A tombstone with the
// given dot replaces these values.
func (f fold) dropRevived(o, merged object.Object, dot version.Dot, nowMS int64) object.Object {
	before, _ := partsOf(o, nowMS, f.parse)
	after, _ := partsOf(merged, nowMS, f.parse)
	wasLapsed, isLapsed := f.lapsedDots(o, before, nowMS), f.lapsedDots(merged, after, nowMS)

	var kept []version.Dot
	for _, s := range merged.Siblings {
		if !slices.Contains(wasLapsed, s.Dot) || slices.Contains(isLapsed, s.Dot) {
			kept = append(kept, s.Dot)
		}
	}
	if len(kept) == len(merged.Siblings) {
		return merged
	}

	tombstone := object.Sibling{Dot: dot, Tombstone: true, ModifiedMS: nowMS}
	next, err := merged.Update(merged.Vector.Without(kept...), tombstone, object.Limits{})
	if err != nil { // The version vector is full.
		return merged
	}
	return next
}

// lapsedValues returns the lapsed values of o. A value has lapsed if it fits the mode but has
// expired and is not among parts, the result of [partsOf]. It becomes a part again if a write
// arrives that renewed the key in time.
func (f fold) lapsedValues(o object.Object, parts []part[decimal], nowMS int64) (lapsed []part[decimal]) {
	for _, s := range o.Siblings {
		if len(parts) > 0 && parts[0].Dot == s.Dot {
			parts = parts[1:]
		} else if s.Expired(nowMS) {
			if parsed, err := f.parse(s.Value); err == nil {
				lapsed = append(lapsed, part[decimal]{s, parsed})
			}
		}
	}
	return lapsed
}

// lapsedDots returns the dots of [fold.lapsedValues].
func (f fold) lapsedDots(o object.Object, parts []part[decimal], nowMS int64) (dots []version.Dot) {
	for _, p := range f.lapsedValues(o, parts, nowMS) {
		dots = append(dots, p.Dot)
	}
	return dots
}

// Limits on the lapsed values that a put keeps.
const (
	// recentLapsed is the number of values that are kept even if they cannot be the result of a
	// read, because their lifetimes may connect a renewal to an older value.
	recentLapsed = 8
	// maxLapsed limits the total.
	maxLapsed = 32
)

// selectLapsed returns the dots of the lapsed values that a put keeps. It reorders lapsed.
//
// A renewal that reaches a value also reaches all values that expired later. A value can therefore
// be the result of a read only if it is more extreme than all of those. If there are too many such
// values, selectLapsed keeps the latest values and the most extreme value.
func (f fold) selectLapsed(lapsed []part[decimal]) (kept []version.Dot) {
	slices.SortStableFunc(lapsed, func(p, q part[decimal]) int { return cmp.Compare(q.ExpiresMS, p.ExpiresMS) })

	var extreme decimal
	for i, p := range lapsed {
		joined := p.parsed
		if i > 0 {
			joined = f.join(extreme, p.parsed)
		}

		if i < recentLapsed || joined != extreme {
			kept = append(kept[:min(len(kept), maxLapsed-1)], p.Dot)
		}
		extreme = joined
	}

	return kept
}

// AliveSinceMS returns the [object.Sibling.SinceMS] of a put to the maximum or minimum o at nowMS.
// Both times are in Unix milliseconds. See [Plan.ContinuesLifetime].
func AliveSinceMS(o object.Object, nowMS int64) int64 {
	parts, _ := partsOf(o, nowMS, fold{}.parse)
	return earliestStartMS(parts, nowMS)
}

// earliestStartMS returns the earliest start of a part's lifetime, or 0 if none is before nowMS.
func earliestStartMS(parts []part[decimal], nowMS int64) (startMS int64) {
	for _, p := range parts {
		if p.startMS() < cmp.Or(startMS, nowMS) {
			startMS = p.startMS()
		}
	}
	return startMS
}

// parse parses a value. It returns an error that wraps [ErrModeMismatch] if the value does not fit
// the mode.
func (f fold) parse(value []byte) (decimal, error) {
	if !json.Valid(value) {
		return decimal{}, fmt.Errorf("%w: not JSON", ErrModeMismatch)
	}

	text := strings.TrimSpace(string(value))
	if c := text[0]; c != '-' && (c < '0' || c > '9') {
		return decimal{}, fmt.Errorf("%w: mode %s takes a JSON number", ErrModeMismatch, f.mode)
	}
	return parseDecimal(text)
}

func greater(a, b decimal) decimal {
	if a.compare(b) >= 0 {
		return a
	}
	return b
}

func lesser(a, b decimal) decimal {
	if a.compare(b) <= 0 {
		return a
	}
	return b
}

// Read merges all values that are valid for the mode. It does not deduplicate the retries of a put,
// because each retry may have been merged with different concurrent values.
func (f fold) Read(o object.Object, nowMS int64) View {
	var value decimal
	var visible object.Sibling
	parts, mismatched := partsOf(o, nowMS, f.parse)
	mismatched = distinct(mismatched)

	// The reader does not see the lapsed values, so its next write must not replace them.
	context := o.Vector.Without(f.lapsedDots(o, parts, nowMS)...)
	if len(parts) == 0 {
		return View{Live: mismatched, Context: context}
	}

	for i, p := range parts {
		if i == 0 {
			value, visible = p.parsed, p.Sibling
			continue
		}
		value = f.join(value, p.parsed)
		visible = newerSibling(visible, p.Sibling)
	}

	visible.Value = value.append(nil)
	visible.ContentType = jsonType
	return View{Live: append([]object.Sibling{visible}, mismatched...), Context: context}
}

// Apply merges a put with the concurrent values, that is, those that its context does not cover.
// The result replaces these values and all tombstones. Concurrent values that are invalid for the
// mode remain as siblings, and so do up to [maxLapsed] lapsed values. If merging does not
// change the client's value, its original bytes are stored.
func (f fold) Apply(m Mutation, at Target) (Update, error) {
	u, _ := f.Base.Apply(m, at)
	if m.Deletes() {
		return u, nil
	}

	o := at.Object
	c := m.Context
	s := u.Sibling
	nowMS := at.NowMS
	own, err := f.parse(s.Value)
	if err != nil {
		return Update{}, err
	}

	value := own
	parts, mismatched := partsOf(o, nowMS, f.parse)
	s.SinceMS = earliestStartMS(parts, nowMS) // The lifetime continues even if the value is replaced.
	for _, p := range parts {
		if !c.Covers(p.Dot) {
			value = f.join(value, p.parsed)
			s.ExpiresMS = object.LaterExpiry(s.ExpiresMS, p.ExpiresMS)
		}
	}

	isReplaced := func(p part[decimal]) bool { return c.Covers(p.Dot) }
	kept := f.selectLapsed(slices.DeleteFunc(f.lapsedValues(o, parts, nowMS), isReplaced))
	for _, t := range mismatched {
		if !c.Covers(t.Dot) {
			kept = append(kept, t.Dot)
		}
	}

	if value != own {
		s.Value = value.append(nil)
		if len(s.Value) > len(u.Sibling.Value) {
			err = at.CheckSize(s.Value)
		}
	}
	return Update{Sibling: s, Supersedes: supersedingVector(o, c, kept)}, err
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
	d, err := parseLongDecimal(text)
	if len(d.digits) > MaxDigits {
		return decimal{}, fmt.Errorf("%w: number has %d digits, the limit is %d",
			ErrModeMismatch, len(d.digits), MaxDigits)
	}
	return d, err
}

// parseLongDecimal is like parseDecimal, but accepts any number of digits.
func parseLongDecimal(text string) (decimal, error) {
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
			return decimal{}, fmt.Errorf("%w: number has an exponent beyond %d",
				ErrModeMismatch, MaxExponent)
		}
		d.point += power
	}

	switch {
	case d.digits == "":
		return decimal{}, nil
	case d.point < -MaxExponent || d.point > MaxExponent:
		return decimal{}, fmt.Errorf("%w: number beyond ten to the power of %d", ErrModeMismatch, MaxExponent)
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
