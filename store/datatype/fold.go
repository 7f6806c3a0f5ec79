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

// Plan adds a read before each write, because [fold.Apply] copies the old value or its history. If
// the coordinator must first read the key to obtain a context, it calls Plan again afterwards, and
// that call adds this read.
func (f fold) Plan(m Mutation) (Plan, error) {
	plan, err := f.Base.Plan(m)
	if err == nil && plan.Read == NoRead {
		plan.Read, plan.MergeRead = ReadAtMostW, true
		plan.ContinuesLifetime = len(m.Context) > 0
	}
	return plan, err
}

// Restore restores the backed-up siblings individually instead of merging them. Expired siblings
// may still contribute to the merged value, and the merged value may exceed the size limit.
func (f fold) Restore(r Restoration) []object.Sibling {
	siblings := f.visibleSiblings(r.Saved, r.NowMS)
	if len(siblings) == 0 {
		siblings = f.Base.Restore(r)
	}

	// An empty history removes the copies of the stored history in concurrent writes. The restored
	// lifetime would otherwise renew the values that have expired since the backup.
	replaced := foldState{object: r.Stored}
	replaced.object.Vector = Reflected(r.Stored)
	siblings[0] = replaced.store(siblings[0], nil).Sibling
	return siblings
}

// Contribute returns the backed-up siblings, which reads then join with the stored ones.
func (f fold) Contribute(r Restoration) []object.Sibling {
	if r.isDeleted(f) {
		return nil
	}
	return f.visibleSiblings(r.Saved, r.Origin.BeganMS)
}

// Visible implements [Type]. If there are several siblings, a positive result is not certain,
// because one sibling may hold a [removal] of the others.
func (f fold) Visible(o object.Object, nowMS int64) (visible, certain bool) {
	visible, _ = f.Base.Visible(o, nowMS)
	return visible, !visible || len(liveSiblings(o.Siblings, nowMS)) == len(o.Siblings)
}

// visibleSiblings returns the values of o that a read merges or returns, without their histories.
func (fold) visibleSiblings(o object.Object, nowMS int64) (siblings []object.Sibling) {
	s := readFold(o, nowMS)
	for _, p := range s.visible() {
		p.SinceMS = s.sinceMS
		siblings = append(siblings, p.Sibling)
	}

	siblings = append(siblings, s.others...)
	for i := range siblings {
		siblings[i].History = ""
	}
	return siblings
}

// dropRevived returns merged, the merge of o and a backup, without the lapsed values of o that the
// backup made visible. The lifetime of another bucket's key is not a renewal. A tombstone with the
// given dot replaces these values.
func (fold) dropRevived(o, merged object.Object, dot version.Dot, nowMS int64) object.Object {
	beforeMS := readFold(o, nowMS).sinceMS
	s := readFold(merged, nowMS)
	n := len(s.parts) + len(s.spans)

	isRevived := func(x span) bool { return s.sinceMS < x.untilMS && x.untilMS <= min(beforeMS, nowMS) }
	s.spans = slices.DeleteFunc(s.spans, isRevived)
	s.parts = slices.DeleteFunc(s.parts, func(p part) bool { return o.Vector.Covers(p.Dot) && isRevived(p.span()) })
	if len(s.parts)+len(s.spans) == n {
		return merged
	}

	tombstone := object.Sibling{Dot: dot, Tombstone: true, ModifiedMS: nowMS}
	u := s.store(tombstone, merged.Vector.Without(s.valueDots()...))
	next, err := merged.Update(u.Supersedes, u.Sibling, object.Limits{})
	if err != nil { // The version vector is full.
		return merged
	}
	return next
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
	s := readFold(o, nowMS)
	parts, mismatched, context := s.visible(), distinct(s.others), s.context()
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
	visible.ContentType, visible.History = jsonType, ""
	return View{Live: append([]object.Sibling{visible}, mismatched...), Context: context}
}

// Apply merges a put with the concurrent values, that is, those that its context does not cover.
// The result replaces these values and all tombstones. Concurrent values that are invalid for the
// mode remain as siblings, and lapsed values move into the history. If merging does not change the
// client's value, its original bytes are stored.
func (f fold) Apply(m Mutation, at Target) (Update, error) {
	u, _ := f.Base.Apply(m, at)
	switch {
	case m.Context.Covers(at.Dot): // The store must detect that its actor has lost writes.
		return u, nil
	case m.Deletes():
		return ReplaceUnmerged(m, at.Object, u.Sibling), nil
	}

	sib := u.Sibling
	own, err := f.parse(sib.Value)
	if err != nil {
		return Update{}, err
	}

	s := readFold(at.Object, at.NowMS)
	if s.sinceMS < at.NowMS {
		sib.SinceMS = s.sinceMS // The lifetime continues even if the value is replaced.
	}
	s.replace(m, at.NowMS)

	value := own
	for _, p := range s.visible() {
		value = f.join(value, p.parsed)
		extendExpiry(&sib, &p.Sibling)
	}

	if value != own {
		sib.Value = value.append(nil)
		if len(sib.Value) > len(u.Sibling.Value) {
			err = at.CheckSize(sib.Value)
		}
	}

	f.moveLapsed(&s)
	s.parts = nil
	s.spans = slices.DeleteFunc(s.spans, func(x span) bool { return x.untilMS > s.sinceMS })
	u = s.store(sib, at.Object.Vector.Without(s.valueDots()...))
	return u, cmp.Or(err, at.checkExpiredSize(len(u.Sibling.History)))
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
