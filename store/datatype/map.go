package datatype

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"starling/store/datatype/jsontree"
	"starling/store/object"
	"starling/store/version"
)

// Limits on a map. A merge of concurrent writes may exceed the limits on size. The map then remains
// readable, and still accepts writes that do not make it larger.
const (
	// MaxMapElements is the maximum number of fields and set members, including nested ones.
	MaxMapElements = 10_000
	// MaxMapBytes is the maximum length of the map's JSON text, which a bucket's max_value_bytes
	// may lower. It also limits the total length of the paths of the map's sets and counters.
	MaxMapBytes = 1 << 20
	// MaxPathBytes is the maximum length of the JSON Pointer of a field.
	MaxPathBytes = 1024
	// MaxMapDepth is how deeply objects and arrays may be nested, counting the map itself.
	MaxMapDepth = 32
	// MaxPatchOps is the maximum number of operations in a [Patch].
	MaxPatchOps = 1000
)

// TypedMapType is the content type of a map's typed form, which names the fields that are sets and
// counters by their JSON Pointers (RFC 6901):
//
//	{"value":{"n":3,"tags":["a"]},"sets":["/tags"],"counters":["/n"]}
//
// A put of this form gives the fields exactly these types.
const TypedMapType = "application/vnd.starling.map+json"

// IsTypedMap reports whether a content type is [TypedMapType], with or without parameters.
func IsTypedMap(contentType string) bool {
	essence, _, _ := strings.Cut(contentType, ";")
	return strings.EqualFold(strings.TrimSpace(essence), TypedMapType)
}

// Errors returned by writes to a map. A write that fails with one of them stores nothing.
var (
	// ErrMapFull means that the write would make the map exceed a limit on its size.
	ErrMapFull = errors.New("datatype: map too large")
	// ErrKeyReused means that a different request has been applied under the same idempotency key.
	ErrKeyReused = errors.New("datatype: idempotency key was used for a different request")
	// ErrMapChanged means that a put cannot be merged with the changes that others have made since
	// its client's read, because the document has more than [MaxFingerprint] elements.
	ErrMapChanged = errors.New("datatype: large map has changed since it was read")
)

// mapType implements [Type] for mode [Map]. Each sibling holds a whole [mapState]. A write joins
// (merges) the states of all siblings, applies its change, and replaces the siblings with the
// result. See docs/design/maps.md.
type mapType struct{ Base }

// A storedMap is the merged state of an object's siblings, as of the time passed to [readMap].
type storedMap struct {
	mapState
	// newest is the newest sibling that contributes to the map. Its expiry is set to the latest
	// expiry of any contributing sibling.
	newest object.Sibling
	// mismatched is the newest live value that is not a map, because it predates the bucket's mode.
	mismatched *object.Sibling
}

func (s *storedMap) exists() bool { return s.root.kind() != entryNone }

// readMap joins the siblings of o. The state does not share memory with o.
func readMap(o object.Object, nowMS int64) (s storedMap) {
	parts, _ := partsOf(o, nowMS, func([]byte) (struct{}, error) { return struct{}{}, nil })
	var foreign []object.Sibling
	var dead []mapState
	live := make([]mapState, 0, 2)

	for _, sib := range o.Siblings {
		isLive := slices.ContainsFunc(parts, func(p part[struct{}]) bool { return p.Dot == sib.Dot })
		if isLive && s.newest.Dot.Seq == 0 {
			s.newest = sib
		} else if isLive {
			s.newest = newerSibling(s.newest, sib)
		}

		if sib.ContentType != mapStateType {
			if isLive {
				foreign = append(foreign, sib)
			}
			continue
		}

		switch state, err := decodeMap(sib.Value); {
		case err != nil:
		case isLive:
			live = append(live, state)
		default:
			dead = append(dead, state)
		}
	}

	for _, state := range appendDeadMaps(live, dead) {
		if len(s.seen) > 0 {
			state = joinMaps(s.mapState, state)
		}
		s.mapState = state
	}

	if len(o.Siblings) > 1 {
		s.dropRetracted()
		s.root.walk((*mapField).adoptRestored)
	}

	slices.SortFunc(foreign, func(a, b object.Sibling) int { return byAge(&a, &b) })
	for _, sib := range foreign {
		s.include(sib)
	}

	return s
}

// appendDeadMaps appends the states of deleted and expired siblings to the live states.
//
// An expired state normally loses its entries, and so acts as a delete of everything that it has
// seen. However, if a live state still has an entry that the expired state has seen, then a
// concurrent write has renewed the map, and both states keep their entries. [partsOf] cannot always
// detect this, because a sibling has only the time of its last write, which may be later than the
// other sibling's expiry.
func appendDeadMaps(live, dead []mapState) []mapState {
	for i := 0; i < len(live); i++ { // The loop also visits the states that it appends.
		dead = slices.DeleteFunc(dead, func(state mapState) bool {
			isRenewed := state.root.kind() != entryNone && live[i].root.hasEntryIn(state.seen)
			if isRenewed {
				live = append(live, state)
			}
			return isRenewed
		})
	}

	for _, state := range dead {
		state.root = mapField{}
		live = append(live, state)
	}
	return live
}

// hasEntryIn reports whether seen covers an entry of f or of its descendants.
func (f *mapField) hasEntryIn(seen version.Vector) bool {
	return slices.ContainsFunc(f.entries, func(e mapEntry) bool { return seen.Covers(e.dot) }) ||
		slices.ContainsFunc(f.children, func(c *mapField) bool { return c.hasEntryIn(seen) })
}

// include merges a value that was stored before the bucket became a map bucket. The value is
// treated as a put with an empty context.
func (s *storedMap) include(sib object.Sibling) {
	doc, err := parseMapDocument(sib.ContentType, sib.Value)
	if err != nil {
		s.mismatched = &sib
		return
	}

	m := newMapEditor(&s.mapState, mapWrite{dot: sib.Dot, ms: sib.ModifiedMS}, nil)
	m.put(doc)
	m.finish()
}

// put replaces the document.
func (m *mapEditor) put(doc mapDocument) {
	m.types = doc.types
	// A put normally skips fields that already have the right value. That is unsafe if the put has
	// no base and another node may have applied it too, because the equal values may come from that
	// other attempt. A later removal retracts only the entries that this attempt wrote, so this
	// attempt must write every field.
	m.assign(m.root(), doc.value, !m.inDoubt || len(m.base) > 0)
}

// context returns a vector that covers o's vector and all entries of s. The object's vector is not
// enough, because retired actors may have been pruned from it while their entries are still in the
// map.
func (s *mapState) context(o object.Object) version.Vector {
	context := o.Vector
	s.root.walk(func(f *mapField) {
		for _, e := range f.entries {
			if !context.Covers(e.dot) {
				context = version.Merge(context, s.seen.ForActor(e.dot.Actor))
			}
		}
	})

	return context
}

func (s *storedMap) view(o object.Object, typed bool) View {
	v := View{Context: s.context(o)}
	switch visible := s.newest; {
	case s.exists():
		visible.ContentType, visible.Value = jsonType, s.root.appendJSON(nil)
		v.Context = s.root.fingerprint().addTo(v.Context)
		if typed {
			visible.ContentType, visible.Value = TypedMapType, s.root.appendTypedJSON(nil)
		}
		v.Live = []object.Sibling{visible}
	case s.mismatched != nil:
		v.Live = []object.Sibling{*s.mismatched}
	}

	return v
}

// Read returns the map as plain JSON. It never returns more than one value.
func (mapType) Read(o object.Object, nowMS int64) View {
	s := readMap(o, nowMS)
	return s.view(o, false)
}

// ReadTypedMap is like [Read] in mode [Map], but returns the typed form. See [TypedMapType].
func ReadTypedMap(o object.Object, nowMS int64) View {
	s := readMap(o, nowMS)
	return s.view(o, true)
}

// Unseen implements [HistoryTracker].
func (mapType) Unseen(o object.Object, context version.Vector) (unseen version.Vector) {
	seen := o.Vector
	for _, sib := range o.Siblings {
		if sib.ContentType == mapStateType {
			// Ignore a decoding error here. readMap skips a malformed state, so a write cannot
			// remove any of its entries.
			state, _ := decodeMap(sib.Value)
			seen = version.Merge(seen, state.seen)
		}
	}

	for len(context) > 0 {
		dots := context.ForActor(context[0].Actor)
		if dots[0].Actor != version.DigestActor && !seen.Descends(dots) {
			unseen = append(unseen, dots...)
		}
		context = context[len(dots):]
	}

	return unseen
}

// Visible implements [Type]. If there are several siblings, a positive result is not certain,
// because one sibling may have removed every field that the others contain.
func (t mapType) Visible(o object.Object, nowMS int64) (visible, certain bool) {
	visible, _ = t.Base.Visible(o, nowMS)
	return visible, !visible || len(o.Siblings) == 1
}

// Check implements [Type]. It accepts a JSON object, either plain or in the typed form. The typed
// form wraps the document, and so may be nested one level deeper.
func (mapType) Check(value []byte) error {
	_, err := parseMapDocument(jsonType, value)
	if err == nil {
		return nil
	}

	if _, typedErr := parseTypedMap(value); typedErr == nil {
		return nil
	}
	return err
}

// Plan implements [Type]. Quorums are strict, so that a removal observes every acknowledged write.
func (mapType) Plan(m Mutation) (Plan, error) {
	switch m.Op.(type) {
	case *Put, *Delete, *Patch:
		return Plan{
			FirstOwner:     true,
			Read:           ReadQuorum,
			MergeRead:      true,
			ObservedRemove: true,
			Strict:         true,
			UsesClock:      true,
			ClockUnderLock: true,
			Claim:          m.mayBeRetried(),
			Repeatable:     m.mayBeRetried(),
		}, nil
	}

	return Plan{}, unsupported(m.Op)
}

// Apply implements [Type].
func (mapType) Apply(m Mutation, at Target) (Update, error) {
	o := at.Object
	if at.Claim.Counted != nil {
		o = object.Merge(o, *at.Claim.Counted)
	}

	for _, c := range at.Claim.Replicas {
		o = object.Merge(o, c)
	}

	s := readMap(o, at.NowMS)
	// The object's vector also covers the values that have expired and were dropped.
	s.seen = version.Merge(s.seen, o.Vector)

	if at.Claim.IsLinked && len(at.Claim.Finished) > 0 {
		s.forgetLinked(at.Claim, at.NowMS)
	} else {
		s.forget(&at.Claim, at.NowMS)
	}

	write := mapWrite{dot: at.Dot, ms: at.NowMS}
	context := s.seen
	if m.mayBeRetried() {
		write.op = TagOf(m.ID)
	}
	if m.Scope == SupersedeSeen {
		context = m.Context
	}

	sib := object.Sibling{Dot: at.Dot, Op: m.ID, ModifiedMS: at.NowMS}
	if s.exists() {
		sib.Meta = slices.Clone(s.newest.Meta)
		sib.ExpiresMS = s.newest.ExpiresMS
	}

	editor := newMapEditor(&s.mapState, write, context)
	editor.inDoubt = at.Claim.InDoubt
	editor.isLinked = at.Claim.IsLinked
	if request := s.requestDigest(write.op); request != 0 && request != RequestOf(m.ID) {
		return Update{}, ErrKeyReused
	}

	// If this is a retry of a write that has already been applied, store the state again without
	// changing it. This ensures that a quorum has the write when the retry is acknowledged.
	if at.Claim.Counted == nil && !editor.tracked[write.op] {
		if err := s.edit(editor, m, at, &sib); err != nil {
			return Update{}, err
		}
	}

	sib = s.store(sib)
	if _, isPatch := m.Op.(*Patch); isPatch && sib.Tombstone && isNeverCreated(o) {
		sib.Meta = []object.Field{neverCreated}
	}
	return Update{Sibling: sib, Supersedes: o.Vector}, nil
}

// edit applies the operation of m, and sets the expiry and metadata of sib.
func (s *storedMap) edit(editor *mapEditor, m Mutation, at Target, sib *object.Sibling) error {
	if n := len(editor.tracked); editor.write.op != 0 && n >= MaxRecent {
		return fmt.Errorf("%w: %d, the limit is %d", ErrBusy, n, MaxRecent)
	}

	switch op := m.Op.(type) {
	case *Delete:
		editor.remove(editor.root())
	case *Put:
		doc, err := parseMapDocument(op.ContentType, op.Value)
		if err == nil {
			err = editor.findBase(doc)
		}
		if err != nil {
			return err
		}
		editor.put(doc)
		sib.Meta, sib.ExpiresMS = op.Meta, op.ExpiresMS
	case *Patch:
		if s.mismatched != nil && !s.exists() {
			return modeMismatchf(
				"the key holds a value that is not a JSON object; replace or delete it first")
		}

		patch, err := parsePatch(op.Body)
		if err == nil {
			err = editor.applyPatch(patch)
		}
		if err != nil {
			return err
		}
		if op.ExpiresMS != 0 {
			sib.ExpiresMS = op.ExpiresMS
		}
	}

	if editor.write.op != 0 {
		editor.recordApplied(m.ID)
	}

	editor.finish()
	return s.checkGrowth(at)
}

// checkGrowth returns an error if the write has grown the map beyond a size limit. at.Object holds
// the map from before the write. The limits ensure that a client can write back what it has read,
// in either form.
func (s *mapState) checkGrowth(at Target) error {
	maxBytes := MaxMapBytes
	if at.MaxValueBytes > 0 {
		maxBytes = int(min(at.MaxValueBytes, MaxMapBytes))
	}

	limits := mapSize{MaxMapElements, maxBytes, jsontree.MaxValues, MaxMapBytes}
	for measure, n := range s.root.size() {
		if n <= limits[measure] {
			continue
		}
		if before := readMap(at.Object, at.NowMS); n > before.root.size()[measure] {
			return fmt.Errorf("%w: it would have %d %s, but the limit is %d",
				ErrMapFull, n, measureNames[measure], limits[measure])
		}
	}

	return nil
}

// store returns sib with the state as its value. If the map is absent, the sibling becomes a
// tombstone that still holds the state. The tombstone has no expiry, so the state is kept until the
// key is purged. A tombstone without the state would let a concurrent write bring back every field.
func (s *mapState) store(sib object.Sibling) object.Sibling {
	sib.ContentType, sib.Value = mapStateType, s.encode()
	if s.root.kind() == entryNone {
		sib.Tombstone = true
		sib.ExpiresMS = 0
		sib.Meta = nil
	}
	return sib
}

// mapResult implements [Mutation.Result] for an object in which a map has been stored.
func mapResult(m Mutation, o object.Object, dot version.Dot, nowMS int64) Result {
	s := readMap(o, nowMS)
	if patch, ok := m.Op.(*Patch); ok {
		v := s.view(o, patch.Typed)
		if len(v.Live) > 0 {
			return Result{Context: v.Context, Document: v.Live[0].Value}
		}
		if patch.Typed {
			return Result{Context: v.Context, Document: new(mapField).appendTypedJSON(nil)}
		}
		return Result{Context: v.Context, Document: []byte("{}")}
	}

	// The response to a put or delete contains no document, so the client has not seen concurrent
	// writes. The returned context must not cover their entries, or the client's next write would
	// remove them.
	isFirstAttempt := !m.mayBeRetried() ||
		slices.ContainsFunc(s.log, func(e mapEntry) bool { return e.kind == entryApplied && e.dot == dot })

	var written fingerprint
	if put, ok := m.Op.(*Put); ok {
		doc, _ := parseMapDocument(put.ContentType, put.Value) // Apply has validated it.
		editor := mapEditor{state: &s.mapState, base: m.Context.Digests()}
		written = editor.fingerprintOf(doc)
	}

	var unseen []version.Dot
	var visit func(p pathHash, f *mapField)
	visit = func(p pathHash, f *mapField) {
		for _, e := range f.entries {
			isOwn := e.dot == dot || e.op != 0 && e.op == TagOf(m.ID)
			// A put without a context does not rewrite values that are already equal, so their
			// entries keep the dots of earlier writes. These values are still part of the client's
			// document. The returned context must cover them, or the client's next put could not
			// remove them.
			isKept := m.Scope != SupersedeSeen && written.describes(p, f, e)
			if !isOwn && !isKept && !m.Context.Covers(e.dot) {
				unseen = append(unseen, e.dot)
			}
		}

		for _, child := range f.children {
			visit(p.child(child.name), child)
		}
	}

	if m.Scope == SupersedeSeen || !isFirstAttempt {
		visit(0, &s.root)
	}

	slices.SortFunc(unseen, version.Dot.Compare)
	context := s.context(o).Without(slices.Compact(unseen)...)
	return Result{Context: written.addTo(context)} // The client's next put is based on the written document.
}

// holdsMap reports whether a sibling of o holds the state of a map.
func holdsMap(o object.Object) bool {
	return slices.ContainsFunc(o.Siblings, func(s object.Sibling) bool { return s.ContentType == mapStateType })
}
