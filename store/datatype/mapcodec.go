package datatype

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"starling/store/object"
	"starling/store/varint"
	"starling/store/version"
)

// statePartial is a flag of an encoded state, next to [object.GarbageFlag].
const statePartial = 2

// The flags of an encoded note.
const (
	noteKeyed = 1 << iota
	noteReference
	noteSkipped
	noteNewSite       // the site differs from the previous note's site
	noteSameRetracted // the retractions are those of the previous note
)

// The flags of an encoded entry. The lower bits hold its kind, and the common flags fit in a byte.
const (
	entrySameWrite = 8 << iota // the write is the same as in the previous entry
	entryKeyed                 // the write follows, and has an op
	entryReplaces
	entrySameText // the text is the same as in the previous entry
	entrySpelled  // the text is not normalized
	entryBackdated
	entryAbsorbed
	entryCancelled

	entryKindMask  = entrySameWrite - 1
	entryWriteMask = entrySameWrite | entryKeyed

	// entryListedWrite means that an earlier entry of a set in the same block has the same write.
	// The entry then has only the write's index among those writes. A set has a copy of a member
	// for each unsettled addition, and such a copy takes two bytes.
	entryListedWrite = entryWriteMask
)

// The flags of an encoded increment.
const (
	incrementKeyed = 1 << iota
	incrementLost
)

// The flags of an encoded period.
const (
	periodDeleted = 1 << iota
	periodDefault
)

func flagIf(condition bool, flag uint64) uint64 {
	if condition {
		return flag
	}
	return 0
}

// encode returns the encoding of s. Hashes and actors take 8 bytes, and other numbers are varints.
// Lists and strings are prefixed with their length, and flags determine which of the parts in
// brackets are present:
//
//	state      flags, seen, forgotten, notes, clock, metaTime, periods, defeats, root:field
//	note       flags, dot, time, [tag, request], [site], [retracted], [written]
//	period     dot, from, untilMS, inheritsAt, flags
//	defeat     firstLoser:dot, lastWinner:dot
//	field      name, entries, shares, children
//	children   twice the length, plus 1 for blocks; fields or blocks
//	block      first, oldest, maxSize, needsUpkeep, children as a string
//	entry      kind and flags, [dot, time, [op]], [index], [replaced], [backdatedBy], [text]
//	share      dot, created, changed, added:tally, removed:tally
//	tally      foldedSeq, [foldedSum, foldedCount], increments
//	increment  flags, seq, delta, [op]
//	dot        the actor's index in seen, sequence
//
// Most timestamps and sequence numbers are stored as the difference from the previous one in
// the same block.
func (s *mapState) encode() []byte {
	if !slices.EqualFunc(s.seen, s.packedSeen, func(a, b version.Dot) bool { return a.Actor == b.Actor }) {
		s.unpackAll() // The indexes of the actors have changed.
	}

	e := mapEncoder{out: make([]byte, 0, 512+s.encodedBytes), state: s}
	e.uvarint(flagIf(s.hasGarbage(), object.GarbageFlag) | flagIf(s.isPartial, statePartial))

	e.length(len(s.seen))
	for _, d := range s.seen {
		e.out = appendDot(e.out, d)
	}

	e.length(len(s.forgotten))
	for _, d := range s.forgotten {
		e.dot(d)
	}

	e.notes(s.log)
	e.time(s.clock)
	e.varint(int64(s.metaTime))

	e.length(len(s.periods))
	for _, p := range s.periods {
		e.dot(p.dot)
		e.time(p.from)
		e.varint(p.untilMS)
		e.varint(int64(p.inheritsAt))
		e.uvarint(flagIf(p.isDeleted, periodDeleted) | flagIf(p.isDefault, periodDefault))
	}

	e.length(len(s.defeats))
	for _, d := range s.defeats {
		e.dot(d.firstLoser)
		e.dot(d.lastWinner)
	}

	e.field(&s.root, 0)
	return e.out
}

func appendDot(dst []byte, d version.Dot) []byte {
	return binary.AppendUvarint(binary.BigEndian.AppendUint64(dst, uint64(d.Actor)), d.Seq)
}

// deltaBase holds the values that the next values of an encoding are relative to.
type deltaBase struct {
	seq   uint64
	time  timestamp
	site  Site
	write mapWrite
}

type mapEncoder struct {
	out        []byte
	state      *mapState
	previous   deltaBase
	actorIndex int              // of the previous dot
	listed     map[mapWrite]int // see entryListedWrite
}

func (e *mapEncoder) uvarint(n uint64) { e.out = binary.AppendUvarint(e.out, n) }
func (e *mapEncoder) varint(n int64)   { e.out = binary.AppendVarint(e.out, n) }
func (e *mapEncoder) fixed(n uint64)   { e.out = binary.BigEndian.AppendUint64(e.out, n) }
func (e *mapEncoder) length(n int)     { e.uvarint(uint64(n)) }

func (e *mapEncoder) text(s string) {
	e.length(len(s))
	e.out = append(e.out, s...)
}

func (e *mapEncoder) time(t timestamp) {
	e.varint(int64(t - e.previous.time))
	e.previous.time = t
}

func (e *mapEncoder) dot(d version.Dot) {
	if seen := e.state.seen; e.actorIndex == len(seen) || seen[e.actorIndex].Actor != d.Actor {
		e.actorIndex, _ = slices.BinarySearchFunc(seen, version.Dot{Actor: d.Actor}, version.Dot.Compare)
	}

	e.length(e.actorIndex)
	e.varint(int64(d.Seq - e.previous.seq))
	e.previous.seq = d.Seq
}

func (e *mapEncoder) notes(log []note) {
	e.length(len(log))

	for i := range log {
		// A removal retracts the same members from each unsettled operation that has added them.
		n := &log[i]
		hasSameRetracted := i > 0 && len(n.retracted) > 0 && slices.Equal(n.retracted, log[i-1].retracted)

		e.uvarint(flagIf(n.op != 0, noteKeyed) | flagIf(n.isReference, noteReference) |
			flagIf(hasSameRetracted, noteSameRetracted) |
			flagIf(n.skips.any, noteSkipped) | flagIf(n.site != e.previous.site, noteNewSite))
		e.dot(n.dot)
		e.time(n.time)

		if n.op != 0 {
			e.fixed(uint64(n.tag))
			e.fixed(n.request)
		}
		if n.site != e.previous.site {
			e.fixed(uint64(n.site))
			e.previous.site = n.site
		}
		if n.isReference && !hasSameRetracted {
			e.out = appendHashes(e.out, n.retracted)
		}
		if n.skips.any {
			e.out = appendHashes(e.out, n.skips.written)
		}
	}
}

// field encodes f, whose path has at most pathBytes.
func (e *mapEncoder) field(f *mapField, pathBytes int) {
	e.text(f.name)

	e.length(len(f.entries))
	for i := range f.entries {
		e.entry(&f.entries[i], i > 0 && f.entries[i].text != "" && f.entries[i].json() == f.entries[i-1].json())
	}

	e.length(len(f.shares))
	for i := range f.shares {
		s := &f.shares[i]
		e.dot(s.dot)
		e.time(s.created)
		e.varint(int64(s.changed - s.created))
		e.tally(&s.added, s.dot.Seq-1)
		e.tally(&s.removed, s.dot.Seq-1)
	}

	if len(f.packed) == 0 && len(f.children) <= MaxBlockFields {
		e.fields(f.children, pathBytes)
	} else {
		e.blocks(f, pathBytes)
	}
}

func (e *mapEncoder) fields(fields []*mapField, pathBytes int) {
	e.length(2 * len(fields))
	for _, f := range fields {
		e.field(f, pathBytes+maxSegmentBytes(f.name))
	}
}

// blocks encodes the children of f as blocks. It copies the blocks that are still packed.
func (e *mapEncoder) blocks(f *mapField, pathBytes int) {
	blocks := make([]block, 0, len(f.packed)+len(f.children)/MaxBlockFields+1)
	start := 0
	for _, b := range f.packed {
		end, _ := f.search(b.first)
		blocks = append(e.pack(blocks, f.children[start:end], pathBytes), b)
		start = end
	}
	blocks = e.pack(blocks, f.children[start:], pathBytes)

	e.length(2*len(blocks) + 1)
	for _, b := range blocks {
		e.text(b.first)
		e.time(b.oldest)
		for _, n := range b.maxSize {
			e.length(n)
		}
		e.uvarint(flagIf(b.needsUpkeep, 1))
		e.text(b.encoded)
	}
}

// pack divides fields evenly among as few blocks as possible, and appends those to blocks.
func (e *mapEncoder) pack(blocks []block, fields []*mapField, pathBytes int) []block {
	start, previous, listed := len(e.out), e.previous, e.listed

	for left := (len(fields) + MaxBlockFields - 1) / MaxBlockFields; left > 0; left-- {
		part := fields[:len(fields)/left]
		fields = fields[len(part):]

		b := block{first: part[0].name, summary: e.state.summarize(part, pathBytes)}
		e.previous, e.listed = deltaBase{time: b.oldest}, nil
		e.fields(part, pathBytes)
		b.encoded, e.out = string(e.out[start:]), e.out[:start]
		blocks = append(blocks, b)
	}

	e.previous, e.listed = previous, listed
	return blocks
}

// formOfWrite returns the flags that say how the write of x is encoded, and its index if it is
// listed. It lists the write if necessary.
func (e *mapEncoder) formOfWrite(x *mapEntry) (form uint64, index int) {
	switch {
	case x.mapWrite == e.previous.write:
		return entrySameWrite, 0
	case x.op == 0 || x.kind.fieldKind() != entrySet:
		return flagIf(x.op != 0, entryKeyed), 0
	}

	if index, ok := e.listed[x.mapWrite]; ok {
		return entryListedWrite, index
	}

	if e.listed == nil {
		e.listed = map[mapWrite]int{}
	}
	e.listed[x.mapWrite] = len(e.listed)
	return entryKeyed, 0
}

func (e *mapEncoder) entry(x *mapEntry, hasSameText bool) {
	form, index := e.formOfWrite(x)
	e.previous.write = x.mapWrite

	e.uvarint(uint64(x.kind) | form |
		flagIf(x.replaced != 0, entryReplaces) | flagIf(x.spelling != "", entrySpelled) |
		flagIf(x.backdatedBy != 0, entryBackdated) | flagIf(hasSameText, entrySameText) |
		flagIf(x.hasAbsorbed, entryAbsorbed) | flagIf(x.isCancelled, entryCancelled))

	switch form {
	case entrySameWrite:
	case entryListedWrite:
		e.length(index)
	default:
		e.dot(x.dot)
		e.time(x.time)
		if x.op != 0 {
			e.fixed(uint64(x.op))
		}
	}

	if x.replaced != 0 {
		e.varint(int64(x.time - x.replaced))
	}
	if x.backdatedBy != 0 {
		e.varint(int64(x.backdatedBy))
	}
	if !hasSameText {
		e.text(x.json())
	}
}

// tally encodes t, all of whose sequence numbers are greater than seq.
func (e *mapEncoder) tally(t *tally, seq uint64) {
	e.uvarint(max(seq, t.foldedSeq) - seq)
	if t.foldedSeq != 0 {
		seq = t.foldedSeq
		e.varint(t.foldedSum.high)
		e.varint(int64(t.foldedSum.low))
		e.uvarint(t.foldedCount)
	}

	e.length(len(t.recent))
	for _, inc := range t.recent {
		e.uvarint(flagIf(inc.op != 0, incrementKeyed) | flagIf(inc.isLost, incrementLost))
		e.uvarint(inc.seq - seq)
		e.varint(inc.delta)
		if inc.op != 0 {
			e.fixed(uint64(inc.op))
		}
		seq = inc.seq
	}
}

// The minimum encoded sizes. They limit how much memory a length prefix can make the decoder
// allocate.
const (
	minDotBytes       = 8 + 1
	minNoteBytes      = 4
	minPeriodBytes    = 6
	minDefeatBytes    = 4
	minFieldBytes     = 4
	minEntryBytes     = 1
	minShareBytes     = 8
	minIncrementBytes = 3
)

var errMalformedMap = errors.New("datatype: malformed counter or map")

// decodeMap is the inverse of [mapState.encode]. The result does not share memory with b.
func decodeMap(b []byte) (mapState, error) {
	s, err := decodePackedMap(b)
	if err != nil {
		return s, err
	}

	s.unpackAll()
	return s, s.unpackErr
}

// decodePackedMap is like decodeMap, but unpacks only the blocks that need upkeep.
func decodePackedMap(b []byte) (mapState, error) {
	d := mapDecoder{Reader: varint.NewReader(b), input: string(b)}
	s := d.header()
	s.encodedBytes = len(b)
	s.clock = d.time()
	s.metaTime = timestamp(d.Varint())

	s.periods = make([]period, d.Length(minPeriodBytes))
	for i := range s.periods {
		s.periods[i] = d.period()
		d.require(i == 0 || comparePeriods(s.periods[i-1], s.periods[i]) < 0, "periods out of order")
	}

	for i := range d.Length(minDefeatBytes) {
		s.defeats = append(s.defeats, defeat{firstLoser: d.dot(), lastWinner: d.dot()})
		d.require(i == 0 || compareDefeats(s.defeats[i-1], s.defeats[i]) < 0, "defeats out of order")
	}

	d.field(&s.root, 0)
	if err := d.Finish(); err != nil {
		return mapState{}, fmt.Errorf("%w: %w", errMalformedMap, err)
	}

	if d.hasBlocks {
		s.packedSeen = d.seen
		s.unpackIf(&s.root, func(b *block) bool { return b.needsUpkeep })
	}
	return s, s.unpackErr
}

// decodeBlock adds the fields in b to the children of f. seen is the vector of the encoded state.
func decodeBlock(f *mapField, b *block, seen version.Vector) error {
	d := mapDecoder{Reader: varint.NewReader([]byte(b.encoded)), input: b.encoded, seen: seen}
	d.previous.time = b.oldest

	var part mapField
	d.children(&part, b.depth)
	fields := part.children

	i, _ := f.search(b.first)
	d.require(len(fields) > 0 && fields[0].name == b.first &&
		(i == len(f.children) || fields[len(fields)-1].name < f.children[i].name), "fields out of order")
	if err := d.Finish(); err != nil {
		return fmt.Errorf("%w: %w", errMalformedMap, err)
	}

	f.children = slices.Insert(f.children, i, fields...)
	return nil
}

// readHeaders returns the join of the states in o, with only their vectors and logs.
func readHeaders(o object.Object) (joined mapState) {
	for i := range o.Siblings {
		if !o.Siblings[i].HoldsState() {
			continue
		}

		d := mapDecoder{Reader: varint.NewReader(o.Siblings[i].Value)}
		switch s := d.header(); {
		case d.Err() != nil: // Reads skip a malformed state too.
		case len(joined.seen) == 0:
			joined = s
		default:
			joined = joinMaps(joined, s)
		}
	}

	return joined
}

// readVectors is like readHeaders, but omits the log. The state has also seen the object's vector,
// from which retired actors may have been pruned.
func readVectors(o object.Object) (joined mapState) {
	joined.seen = o.Vector
	for i := range o.Siblings {
		if !o.Siblings[i].HoldsState() {
			continue
		}

		d := mapDecoder{Reader: varint.NewReader(o.Siblings[i].Value)}
		if s := d.vectors(); d.Err() == nil {
			joined.seen = version.Merge(joined.seen, s.seen)
			joined.forgotten = version.Merge(joined.forgotten, s.forgotten)
		}
	}

	return joined
}

func appendHashes(dst []byte, hashes []uint64) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(hashes)))
	for _, h := range hashes {
		dst = binary.BigEndian.AppendUint64(dst, h)
	}
	return dst
}

func readHashes(d *varint.Reader) (hashes []uint64) {
	for range d.Length(8) {
		hashes = append(hashes, d.Fixed64())
	}
	return hashes
}

func readDot(d *varint.Reader) version.Dot {
	return version.Dot{Actor: version.Actor(d.Fixed64()), Seq: d.Uvarint()}
}

type mapDecoder struct {
	varint.Reader
	input     string // a copy of the whole input, of which all texts are substrings
	seen      version.Vector
	previous  deltaBase
	listed    []mapWrite // see entryListedWrite
	hasBlocks bool
}

func (d *mapDecoder) require(ok bool, reason string) {
	if !ok {
		d.Fail(reason)
	}
}

// vectors reads a state up to the end of its version vectors.
func (d *mapDecoder) vectors() mapState {
	flags := d.Uvarint()

	d.seen = make(version.Vector, d.Length(minDotBytes))
	for i := range d.seen {
		d.seen[i] = readDot(&d.Reader)
		d.require(d.seen[i].Seq != 0 && (i == 0 || d.seen[i-1].Compare(d.seen[i]) < 0), "dots out of order")
	}

	forgotten := make(version.Vector, d.Length(2))
	for i := range forgotten {
		forgotten[i] = d.dot()
		d.require(i == 0 || forgotten[i-1].Actor < forgotten[i].Actor, "dots out of order")
	}

	return mapState{seen: d.seen, forgotten: forgotten, isPartial: flags&statePartial != 0}
}

// header reads a state up to the end of its log.
func (d *mapDecoder) header() mapState {
	s := d.vectors()

	n := d.Length(minNoteBytes)
	s.log = make([]note, n, n+1) // A write adds a note.
	for i := range s.log {
		d.note(&s.log[i], &s.log[max(0, i-1)])
		d.require(i == 0 || compareWrites(&s.log[i-1].mapWrite, &s.log[i].mapWrite) < 0, "notes out of order")
	}

	return s
}

func (d *mapDecoder) note(n, previous *note) {
	flags := d.Uvarint()
	n.dot, n.time = d.dot(), d.time()
	n.isReference, n.skips.any = flags&noteReference != 0, flags&noteSkipped != 0

	if flags&noteKeyed != 0 {
		n.tag, n.request = Tag(d.Fixed64()), d.Fixed64()
		n.op = opKeyOf(n.tag, n.request)
	}

	if flags&noteNewSite != 0 {
		d.previous.site = Site(d.Fixed64())
	}
	n.site = d.previous.site

	switch {
	case !n.isReference:
	case flags&noteSameRetracted != 0:
		n.retracted = previous.retracted
	default:
		n.retracted = readHashes(&d.Reader)
	}

	if n.skips.any {
		n.skips.written = readHashes(&d.Reader)
	}
}

func (d *mapDecoder) period() period {
	p := period{dot: d.dot(), from: d.time(), untilMS: d.Varint(), inheritsAt: timestamp(d.Varint())}

	flags := d.Uvarint()
	p.isDeleted, p.isDefault = flags&periodDeleted != 0, flags&periodDefault != 0
	return p
}

func (d *mapDecoder) text() string {
	n := d.Length(1)
	start := len(d.input) - len(d.Rest())
	d.Bytes(n)
	return d.input[start : start+n]
}

func (d *mapDecoder) time() timestamp {
	d.previous.time += timestamp(d.Varint())
	return d.previous.time
}

func (d *mapDecoder) dot() (dot version.Dot) {
	if i := d.Uvarint(); i < uint64(len(d.seen)) {
		dot.Actor = d.seen[i].Actor
	} else {
		d.Fail("unknown actor")
	}

	d.previous.seq += uint64(d.Varint())
	dot.Seq = d.previous.seq
	d.require(dot.Seq != 0, "invalid dot")
	return dot
}

func (d *mapDecoder) field(f *mapField, depth int) {
	d.require(depth <= MaxMapDepth, "nested too deeply")
	f.name = d.text()

	if n := d.Length(minEntryBytes); n > 0 {
		f.entries = make([]mapEntry, n, n+min(1, n/4)) // A write should not have to copy a long list.
	}
	for i := range f.entries {
		d.entry(&f.entries[i], &f.entries[max(0, i-1)])
		d.require(i == 0 || f.entries[i-1].compare(&f.entries[i]) < 0, "entries out of order")
	}

	f.shares = make([]share, d.Length(minShareBytes))
	for i := range f.shares {
		s := &f.shares[i]
		s.dot, s.created = d.dot(), d.time()
		s.changed = s.created + timestamp(d.Varint())
		d.tally(&s.added, s.dot.Seq-1)
		d.tally(&s.removed, s.dot.Seq-1)
		d.require(i == 0 || f.shares[i-1].dot.Compare(s.dot) < 0, "shares out of order")
	}

	d.children(f, depth)
}

func (d *mapDecoder) children(f *mapField, depth int) {
	switch n := d.Length(minFieldBytes / 2); {
	case n%2 == 1:
		d.blocks(f, n/2, depth)
	case n > 0:
		d.fields(f, n/2, depth)
	}
}

func (d *mapDecoder) blocks(f *mapField, n, depth int) {
	d.hasBlocks = true
	f.packed = make([]block, n)

	for i := range f.packed {
		b := &f.packed[i]
		b.depth = depth
		b.first = d.text()
		b.oldest = d.time()
		for measure := range b.maxSize {
			b.maxSize[measure] = int(d.Uvarint())
		}
		b.needsUpkeep = d.Uvarint() != 0
		b.encoded = d.text()
		d.require(i == 0 || f.packed[i-1].first < b.first, "blocks out of order")
	}
}

func (d *mapDecoder) fields(f *mapField, n, depth int) {
	children := make([]mapField, n)
	f.children = make([]*mapField, len(children))
	for i := range children {
		f.children[i] = &children[i]
		d.field(f.children[i], depth+1)
		d.require(i == 0 || children[i-1].name < children[i].name, "fields out of order")
	}
}

// write reads the write of an entry of the given kind. See [mapEncoder.formOfWrite].
func (d *mapDecoder) write(form uint64, kind entryKind) (w mapWrite) {
	switch form {
	case entrySameWrite:
		return d.previous.write
	case entryListedWrite:
		if i := d.Uvarint(); i < uint64(len(d.listed)) {
			return d.listed[i]
		}
		d.Fail("unknown write")
		return w
	}

	w = mapWrite{dot: d.dot(), time: d.time()}
	if form == entryKeyed {
		w.op = opKey(d.Fixed64())
		if kind.fieldKind() == entrySet {
			d.listed = append(d.listed, w)
		}
	}
	return w
}

func (d *mapDecoder) entry(e, previous *mapEntry) {
	flags := d.Uvarint()
	e.kind = entryKind(flags & entryKindMask)
	e.mapWrite = d.write(flags&entryWriteMask, e.kind)
	d.previous.write = e.mapWrite

	e.hasAbsorbed = flags&entryAbsorbed != 0
	e.isCancelled = flags&entryCancelled != 0

	if flags&entryReplaces != 0 {
		e.replaced = e.time - timestamp(d.Varint())
	}
	if flags&entryBackdated != 0 {
		e.backdatedBy = timestamp(d.Varint())
	}

	switch {
	case flags&entrySameText != 0:
		e.jsonText = previous.jsonText
	case flags&entrySpelled != 0:
		e.jsonText = newJSONText(d.text())
	default:
		e.text = d.text()
	}

	hasNoText := e.isMarker() && e.text != emptyMarker.text || e.kind == entryOverwritten
	d.require(e.kind != entryNone && e.dot.Seq != 0 && hasNoText == (e.text == ""), "invalid entry")
	d.require(e.kind != entryRestored || len(e.text) > sourceBytes, "invalid restored count")
}

func (d *mapDecoder) tally(t *tally, seq uint64) {
	if step := d.Uvarint(); step != 0 {
		d.require(seq+step > seq, "invalid tally")
		seq += step
		t.foldedSeq = seq
		t.foldedSum = sum{high: d.Varint(), low: uint64(d.Varint())}
		t.foldedCount = d.Uvarint()
	}

	if n := d.Length(minIncrementBytes); n > 0 {
		t.recent = make([]increment, n)
	}
	for i := range t.recent {
		flags := d.Uvarint()
		inc := increment{seq: seq + d.Uvarint(), delta: d.Varint(), isLost: flags&incrementLost != 0}
		if flags&incrementKeyed != 0 {
			inc.op = opKey(d.Fixed64())
		}

		d.require(inc.seq > seq, "increments out of order")
		t.recent[i], seq = inc, inc.seq
	}
}
