package datatype

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
)

// Runner is one try of a node to count an operation.
type Runner struct {
	Node [16]byte
	// Life tells the process, and Try its tries: later ones are greater.
	Life, Try uint64
}

// covers reports whether s is r or an earlier try of the same process.
func (r Runner) covers(s Runner) bool { return r.Node == s.Node && r.Life == s.Life && s.Try <= r.Try }

// Before orders runners. Of two that are in each other's way the first goes on.
func (r Runner) Before(s Runner) bool {
	return slices.Compare(r.Node[:], s.Node[:]) < 0
}

func coveredBy(rs []Runner) func(Runner) bool {
	return func(s Runner) bool { return slices.ContainsFunc(rs, func(r Runner) bool { return r.covers(s) }) }
}

// MaxRunners bounds the runners of one operation that an owner knows: as many
// nodes can have gone away while they counted it.
const MaxRunners = 64

// Record is what an owner keeps of an operation: who may have counted it, or may
// yet, and since when nobody else may. It is never changed once it was made.
type Record struct {
	Runners []Runner
	// ClosedMS is when the owner's copy was found to count the operation, Unix
	// milliseconds; 0: not yet.
	ClosedMS int64
	// ChangedMS is when the record was written.
	ChangedMS int64
}

// Equal reports whether two records say the same.
func (r Record) Equal(s Record) bool {
	return r.ClosedMS == s.ClosedMS && r.ChangedMS == s.ChangedMS && slices.Equal(r.Runners, s.Runners)
}

// Claim is what a runner asks of the owners before it counts an operation.
type Claim struct {
	By Runner
	// Idle are runners that have not counted the operation, nor their earlier
	// tries, and will not. Doubtful may have: nobody can say.
	Idle, Doubtful []Runner
}

// Claim is the record after a claim. The operation is the claimant's if there are
// no others; it must not be closed.
func (r Record) Claim(c Claim, nowMS int64) (next Record, others []Runner) {
	idle, doubtful := coveredBy(append(slices.Clip(c.Idle), c.By)), coveredBy(c.Doubtful)
	var stay []Runner
	for _, s := range r.Runners {
		switch {
		case idle(s):
			continue
		case !doubtful(s):
			others = append(others, s)
		}
		stay = append(stay, s)
	}
	if len(others) > 0 {
		return r, others
	}
	for _, s := range c.Doubtful {
		if !slices.ContainsFunc(stay, s.covers) {
			stay = append(stay, s)
		}
	}
	if len(stay) >= MaxRunners {
		return r, stay
	}
	return Record{Runners: append(stay, c.By), ChangedMS: nowMS}, nil
}

// Closing is what an owner says of an operation that its copy counts.
type Closing uint8

const (
	// Contested: another may be counting it.
	Contested Closing = iota
	// Sole: one runner has counted it, and no other has or will.
	Sole
	// Quiet: several may have, and whoever has is through with it.
	Quiet
)

// Close is the record once nobody else may count the operation.
func (r Record) Close(nowMS int64) (next Record, c Closing) {
	if r.ClosedMS == 0 {
		r.ClosedMS, r.ChangedMS = nowMS, nowMS
	}
	switch {
	case len(r.Runners) <= 1:
		return r, Sole
	case r.ClosedMS <= nowMS-RunForMS:
		return r, Quiet
	}
	return r, Contested
}

// Merge is all that two owners know of an operation.
func (r Record) Merge(s Record) Record {
	r.Runners = slices.Clone(r.Runners)
	for _, runner := range s.Runners {
		if !slices.Contains(r.Runners, runner) && len(r.Runners) < MaxRunners {
			r.Runners = append(r.Runners, runner)
		}
	}
	slices.SortFunc(r.Runners, compareRunners)
	r.ClosedMS, r.ChangedMS = max(r.ClosedMS, s.ClosedMS), max(r.ChangedMS, s.ChangedMS)
	return r
}

func compareRunners(r, s Runner) int {
	return cmp.Or(slices.Compare(r.Node[:], s.Node[:]), cmp.Compare(r.Life, s.Life), cmp.Compare(r.Try, s.Try))
}

// Stale reports whether the record may go: a repetition that comes later than
// [KnownForMS] is another call. What an owner's copy remembers it has to keep, and
// a doubt as long as nobody could resolve it.
func (r Record) Stale(nowMS int64, remembered bool) bool {
	return !remembered && r.ChangedMS <= nowMS-KnownForMS && (r.ClosedMS != 0 || len(r.Runners) <= 1)
}

// Append appends the encoding: the two times and the number of runners as
// varints, then each runner with 16 bytes of its node, 8 of its life, big end first,
// and its try.
func (r Record) Append(dst []byte) []byte {
	dst = binary.AppendVarint(binary.AppendVarint(dst, r.ChangedMS), r.ClosedMS)
	dst = binary.AppendUvarint(dst, uint64(len(r.Runners)))
	for _, s := range r.Runners {
		dst = binary.BigEndian.AppendUint64(append(dst, s.Node[:]...), s.Life)
		dst = binary.AppendUvarint(dst, s.Try)
	}
	return dst
}

var errRecord = errors.New("datatype: malformed record of an operation")

// DecodeRecord is the inverse of [Record.Append]; no bytes are the zero Record.
func DecodeRecord(b []byte) (r Record, err error) {
	if len(b) == 0 {
		return r, nil
	}
	d := decoder{rest: b}
	r.ChangedMS, r.ClosedMS = d.varint(), d.varint()
	if n := d.length(16 + 8 + 1); n > 0 {
		r.Runners = make([]Runner, n)
	}
	for i := range r.Runners {
		s := &r.Runners[i]
		copy(s.Node[:], d.bytes(len(s.Node)))
		s.Life, s.Try = binary.BigEndian.Uint64(d.bytes(8)), d.uvarint()
	}
	if len(d.rest) > 0 {
		d.fail("bytes after it")
	}
	if d.err != nil {
		return Record{}, fmt.Errorf("%w: %w", errRecord, d.err)
	}
	return r, nil
}

// Answer is what one owner says to a claim.
type Answer struct {
	From [16]byte
	// Others have the operation there; none: it is the claimant's.
	Others []Runner
	// Idle is the owner's own latest try if neither that nor an earlier one has
	// counted the operation or will. Its Life is always set, and its Node only then.
	Idle Runner
}

// Step is what a runner does next.
type Step uint8

const (
	// Wait: somebody is at it. Claim again soon.
	Wait Step = iota
	// Again: claim at once, knowing more.
	Again
	// Go on: count the operation; in doubt if the claim names any doubtful.
	Go
)

// Next decides by the answers to a claim, of which need must grant it. away tells
// of a node whether it cannot be asked.
func (c Claim) Next(answers []Answer, need int, away func(node [16]byte) bool) (Claim, Step) {
	granted := 0
	var others []Runner
	for _, a := range answers {
		if len(a.Others) == 0 {
			granted++
		}
		others = append(others, a.Others...)
	}
	if granted >= need {
		return c, Go
	}
	step := Wait
	for _, o := range others {
		if coveredBy(c.Idle)(o) || coveredBy(c.Doubtful)(o) {
			continue // said already, and not heard everywhere
		}
		i := slices.IndexFunc(answers, func(a Answer) bool { return a.From == o.Node })
		switch {
		case i >= 0 && answers[i].Idle.covers(o):
			c.Idle, step = append(slices.Clip(c.Idle), answers[i].Idle), Again
		case i >= 0 && answers[i].Idle.Life != o.Life, i < 0 && away(o.Node):
			c.Doubtful, step = append(slices.Clip(c.Doubtful), o), Again
		default:
			return c, Wait
		}
	}
	return c, step
}
