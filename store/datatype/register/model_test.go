package register

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"starling/store/object"
)

// This file explores every interleaving of the steps of a few transactions on three registers. The
// registers run the real code, and each change of one is atomic. A value is the list of the calls
// that have written it.
//
// Any step may come arbitrarily late, which also covers a coordinator that has crashed. In each
// run, one step has a late copy, another node resolves one intent, the search for due keys finishes
// one commit, one key receives enough plain writes to forget its history, and one key is purged.

// A shortcut is a rule of the design that a run of the model omits.
type shortcut string

const (
	unrecordedAbort shortcut = "an inquiry does not bar the attempt"
	anyVersion      shortcut = "a resolver applies any intent of a committed attempt"
	earlyCleanup    shortcut = "a commit record is removed while an intent remains"
	anyEpoch        shortcut = "a commit is valid after its barrier has been purged"
	otherAnchor     shortcut = "a retry chooses another anchor"
	anchorUnlocked  shortcut = "a commit ignores the intent on its anchor"
	unmarkedCopy    shortcut = "a commit does not say that it has a copy"
	localRefusal    shortcut = "a retry whose condition fails does not go to the anchor"
	alwaysWait      shortcut = "a younger attempt waits for an older one"
)

// A plan describes one attempt. Keys are 0, 1 and 2.
type plan struct {
	call   byte
	anchor int
	others []int
	// isConditional makes the first of the others require a key without a value. isCheck makes the
	// anchor write nothing.
	isRetry, isConditional, isCheck bool
}

var modelScenarios = map[string][]plan{
	"three keys":      {{call: 'x', anchor: 0, others: []int{1, 2}}},
	"a check":         {{call: 'x', anchor: 0, others: []int{1}, isCheck: true}},
	"crossed anchors": {{call: 'x', anchor: 0, others: []int{1}}, {call: 'y', anchor: 1, others: []int{0}}},
	"one anchor":      {{call: 'x', anchor: 0, others: []int{1}}, {call: 'y', anchor: 0, others: []int{1}}},
	"a retry": {
		{call: 'x', anchor: 0, others: []int{1}},
		{call: 'x', anchor: 0, others: []int{1}, isRetry: true},
	},
	"a retry with a condition": {
		{call: 'x', anchor: 0, others: []int{1}, isConditional: true},
		{call: 'x', anchor: 0, others: []int{1}, isConditional: true, isRetry: true},
	},
}

type phase uint8

const (
	locking phase = iota
	applying
	releasing
	ended
)

// A modelAttempt is what the coordinator of an attempt knows.
type modelAttempt struct {
	phase                 phase
	intents               [3]Ballot
	isDone                [3]bool // in the current phase
	hasFailed, isRepeated bool
}

// A lateStep is a step that is on its way. Its zero value is none.
type lateStep struct {
	action       Action
	attempt, key int
	version      Ballot
}

type world struct {
	// stored holds the encoded sibling of each register.
	stored   [3]storedRegister
	versions [3]Ballot
	epoch    uint64
	attempts [2]modelAttempt
	// truth has the calls that have taken effect on each key, and refused the calls whose retry was
	// told that they never will.
	truth   [3]string
	refused string

	copy, verdict                                    lateStep
	hasCopied, hasResolved, hasSwept, hasOverwritten bool
}

type storedRegister struct {
	value, contentType string
	isTombstone        bool
}

func (s storedRegister) object() object.Object {
	if s.value == "" {
		return object.Object{}
	}

	o := (&state{}).object(1)
	o.Siblings[0] = object.Sibling{
		Dot:         Ballot(1).Dot(),
		Value:       []byte(s.value),
		ContentType: s.contentType,
		Tombstone:   s.isTombstone,
	}
	return o
}

func (w *world) state(key int) state {
	s, _ := stateOf(w.stored[key].object())
	return s
}

// appender appends its input to the value.
type appender struct{ *Program }

func (appender) Evaluate(input object.Sibling, d Draft) (object.Sibling, Report, error) {
	return object.Sibling{Value: slices.Concat(d.Sibling().Value, input.Value)}, Report{}, nil
}

type model struct {
	plans    []plan
	shortcut shortcut
}

func modelKey(key int) Key { return Key{Name: fmt.Sprint(key)} }

// apply makes one change of a register.
func (m *model) apply(w *world, key int, c *Call) Result {
	p, _ := NewProposal(w.stored[key].object(), w.versions[key]+1, 1000)
	p.HistoryLimit, p.Epoch = 1, w.epoch
	if m.shortcut == anyEpoch {
		p.Epoch = 0
	}

	held := p.state.intent
	if m.shortcut == anchorUnlocked && c.Step != nil && c.Step.Action == Commit {
		p.state.intent = nil
		defer func() { p.state.intent = held; w.store(key, p) }()
	}

	r := p.Apply(c)
	w.store(key, p)
	return r
}

func (w *world) store(key int, p *Proposal) {
	if p.ChangesState() {
		s := p.finish().object(1).Siblings[0]
		w.stored[key] = storedRegister{string(s.Value), s.ContentType, s.Tombstone}
		w.versions[key] = p.nextVersion() - 1
	}
}

// send executes a step of attempt a, and records the effect of a commit.
func (m *model) send(w *world, s lateStep, hasCopies bool, window Window) Result {
	p := m.plans[s.attempt]
	c := &Call{Window: window, Evaluator: appender{}, StampMS: 1}
	c.Value = object.Sibling{Op: object.OpID{p.call}, Value: []byte{p.call}, Attempt: object.AttemptFirst}
	if p.isRetry || hasCopies {
		c.Value.Attempt = object.AttemptRetry
	}

	id := uint64(s.attempt + 1)
	c.Step = &Step{Action: s.action, Version: s.version, HasCopies: hasCopies && m.shortcut != unmarkedCopy}
	c.Step.Attempt = Attempt{ID: id, Anchor: modelKey(p.anchor), StampMS: int64(id), Call: uint64(p.call)}
	c.Step.HoldsNothing = m.shortcut == alwaysWait || s.action == Lock && len(p.others) == 1
	c.Step.IsCheck = p.isCheck && s.key == p.anchor

	switch s.action {
	case Lock:
		if p.isConditional && s.key == p.others[0] {
			c.If = Unchanged(0)
		}
	case Forget:
		c.Step.Finished = []uint64{id}
	case Commit:
		for _, key := range p.others {
			c.Step.Intents = append(c.Step.Intents, IntentRef{modelKey(key), w.attempts[s.attempt].intents[key]})
		}
	}

	r := m.apply(w, s.key, c)
	if r.Wrote {
		for _, key := range p.others {
			w.truth[key] += string(p.call)
		}
		if !p.isCheck {
			w.truth[p.anchor] += string(p.call)
		}
	}
	return r
}

// coordinate yields the next steps of the coordinator of attempt a.
func (m *model) coordinate(from world, a int, yield func(string, world)) {
	p, known := m.plans[a], from.attempts[a]
	pending := slices.DeleteFunc(slices.Clone(p.others), func(key int) bool { return known.isDone[key] })

	for _, key := range pending {
		switch known.phase {
		case locking:
			m.withCopy(from, lateStep{Lock, a, key, 0}, yield, func(own *modelAttempt, r Result) {
				own.intents[key], own.isDone[key] = r.Progress.Intent, true
				own.hasFailed = own.hasFailed || r.Rejected
				own.isRepeated = own.isRepeated || r.Progress.Status == Repeated
				if r.Progress.Status == Yielded {
					own.phase, own.isDone = releasing, [3]bool{}
				}
			})
		case applying, releasing:
			w, step := from, lateStep{Resolve, a, key, 0}
			if known.phase == applying {
				step.version = known.intents[key]
			}
			m.send(&w, step, false, NoWindow)
			w.attempts[a].isDone[key] = true
			yield(fmt.Sprint(a, " resolves ", key), w)
		}
	}

	switch {
	case known.phase == applying && (len(pending) == 0 || m.shortcut == earlyCleanup):
		m.send(&from, lateStep{Forget, a, p.anchor, 0}, false, NoWindow)
		from.attempts[a].phase = ended
		yield(fmt.Sprint(a, " removes its record"), from)
	case known.phase == releasing && len(pending) == 0:
		from.attempts[a].phase = ended
		yield(fmt.Sprint(a, " ends"), from)
	case known.phase == locking && len(pending) == 0:
		m.conclude(from, a, yield)
	}
}

func (m *model) conclude(from world, a int, yield func(string, world)) {
	p, known := m.plans[a], from.attempts[a]
	action := Commit
	switch {
	case known.isRepeated:
		action = Peek
	case known.hasFailed && p.isRetry && m.shortcut == localRefusal:
		from.refused = string(p.call)
		yield(fmt.Sprint(a, " reports its failed condition"), from)
		return
	case known.hasFailed:
		action = Refuse
	}

	var isRefused bool
	m.withCopy(from, lateStep{action, a, p.anchor, 0}, func(name string, w world) {
		if isRefused && p.isRetry {
			w.refused += string(p.call)
		}
		yield(name, w)
	}, func(own *modelAttempt, r Result) {
		isRefused = known.hasFailed && !known.isRepeated && r.Progress.Status == Evaluated && r.Err == nil
		if own.phase, own.isDone = releasing, [3]bool{}; r.Progress.Status == Committed {
			own.phase = applying
		}
	})
}

// withCopy yields the world after a step, and also after a step that has a copy on its way.
func (m *model) withCopy(from world, s lateStep, yield func(string, world), learn func(*modelAttempt, Result)) {
	for _, hasCopy := range []bool{false, true} {
		w, name := from, fmt.Sprintf("%d takes action %d at %d", s.attempt, s.action, s.key)
		if hasCopy && w.hasCopied {
			return
		} else if hasCopy {
			w.copy, w.hasCopied, name = s, true, name+", with a copy"
		}

		if r := m.send(&w, s, hasCopy, WindowEnded); r.Holder == nil {
			learn(&w.attempts[s.attempt], r)
			yield(name, w)
		}
	}
}

// interfere yields the steps of other nodes and of the network.
func (m *model) interfere(from world, yield func(string, world)) {
	if w := from; w.copy.action != 0 {
		// The copy passes every check of its age, as one does that has only an estimated stamp.
		window := WindowOpen
		if len(m.plans) > 1 && m.plans[1].isRetry {
			window = WindowEnded
		}
		m.send(&w, w.copy, false, window)
		w.copy = lateStep{}
		yield("the copy arrives", w)
	}
	if w := from; w.verdict.action != 0 {
		m.send(&w, w.verdict, false, NoWindow)
		w.verdict = lateStep{}
		yield("the resolver ends the intent", w)
	}

	for key := range from.stored {
		s := from.state(key)
		if w := from; s.intent != nil && !w.hasResolved {
			m.inquire(&w, key, s.intent)
			yield(fmt.Sprint("a resolver asks about ", key), w)
		}
		if w := from; len(s.records) > 0 && !w.hasSwept {
			m.sweep(&w, key, int(s.records[0].attempt.ID-1))
			yield(fmt.Sprint("the search for due keys finishes a commit at ", key), w)
		}
		if w := from; s.intent == nil && !w.hasOverwritten && key < 2 {
			for n := range byte(2) {
				c := &Call{Window: WindowOpen, Evaluator: appender{}, StampMS: 2}
				c.Value = object.Sibling{Op: object.OpID{'p' + n}, Value: []byte{'p' + n}}
				m.apply(&w, key, c)
			}
			w.truth[key], w.hasOverwritten = w.truth[key]+"pq", true
			yield(fmt.Sprint("plain writes reach ", key), w)
		}

		// A purge waits until the history of a key no longer matters.
		if w := from; w.stored[key].isTombstone && w.epoch == 0 && len(s.noWrites) == 0 {
			w.stored[key], w.epoch = storedRegister{}, 1
			yield(fmt.Sprint("a purge removes ", key), w)
		}
	}
}

func (m *model) inquire(w *world, key int, seen *intent) {
	a, before := int(seen.attempt.ID-1), w.stored
	r := m.send(w, lateStep{Inquire, a, m.plans[a].anchor, 0}, false, NoWindow)
	if m.shortcut == unrecordedAbort {
		w.stored = before
	}

	w.verdict, w.hasResolved = lateStep{Resolve, a, key, 0}, true
	for _, listed := range r.Progress.Intents {
		if listed.Key == modelKey(key) {
			if w.verdict.version = listed.Version; m.shortcut == anyVersion {
				w.verdict.version = seen.entry.version
			}
		}
	}
}

func (m *model) sweep(w *world, anchor, a int) {
	for _, listed := range m.send(w, lateStep{Inquire, a, anchor, 0}, false, NoWindow).Progress.Intents {
		m.send(w, lateStep{Resolve, a, int(listed.Key.Name[0] - '0'), listed.Version}, false, NoWindow)
	}
	m.send(w, lateStep{Forget, a, anchor, 0}, false, NoWindow)
	w.hasSwept = true
}

func (w *world) violation() string {
	for key, truth := range w.truth {
		s := w.state(key)
		switch {
		case strings.Count(truth, "x") > 1:
			return fmt.Sprint("a call was applied twice to ", key)
		case strings.ContainsAny(truth, w.refused):
			return "a call was refused and applied"
		case s.intent != nil && s.writes.last.version > s.intent.entry.version:
			return fmt.Sprint(key, " has changed while an intent depends on it")
		case s.intent == nil && string(s.value.Value) != truth:
			return fmt.Sprintf("%d is %q, but the committed calls are %q", key, s.value.Value, truth)
		}
	}
	return ""
}

// explore returns the number of states, and the shortest run that breaks a guarantee, if any does.
func (m *model) explore() (states int, run string) {
	type origin struct {
		parent int
		step   string
	}
	worlds, origins, seen := []world{{}}, []origin{{}}, map[world]bool{{}: true}
	hasCommitted := false

	for i := 0; i < len(worlds); i++ {
		w, numSteps := worlds[i], 0
		add := func(step string, next world) {
			if numSteps++; !seen[next] {
				seen[next] = true
				worlds, origins = append(worlds, next), append(origins, origin{i, step})
			}
		}

		isRunning := false
		for a := range m.plans {
			isRunning = isRunning || w.attempts[a].phase != ended
			m.coordinate(w, a, add)
		}

		// Without a late copy, no intent is orphaned, so the coordinators must not need any help.
		why := w.violation()
		if isRunning && numSteps == 0 && !w.hasCopied {
			why = "all attempts wait for each other"
		}
		if why != "" {
			for ; i > 0; i = origins[i].parent {
				why = origins[i].step + "; " + why
			}
			return len(worlds), why
		}

		hasCommitted = hasCommitted || strings.Contains(w.truth[1], "x")
		m.interfere(w, add)
	}

	if !hasCommitted {
		return len(worlds), "no run commits"
	}
	return len(worlds), ""
}

func TestTransactionsAreAtomicInEveryInterleaving(t *testing.T) {
	for name, plans := range modelScenarios {
		states, run := (&model{plans: plans}).explore()
		if t.Logf("%s: %d states", name, states); run != "" {
			t.Errorf("%s: this run is not atomic: %s", name, run)
		}
	}
}

func TestEachRuleOfTransactionsIsNeeded(t *testing.T) {
	for s, scenario := range map[shortcut]string{
		unrecordedAbort: "three keys",
		anyVersion:      "three keys",
		earlyCleanup:    "three keys",
		anyEpoch:        "three keys",
		otherAnchor:     "a retry",
		anchorUnlocked:  "crossed anchors",
		unmarkedCopy:    "three keys",
		localRefusal:    "a retry with a condition",
		alwaysWait:      "crossed anchors",
	} {
		m := &model{plans: slices.Clone(modelScenarios[scenario]), shortcut: s}
		if s == otherAnchor {
			m.plans[1].anchor, m.plans[1].others = 2, []int{1}
		}

		_, run := m.explore()
		if t.Logf("%s: %s", s, run); run == "" {
			t.Errorf("the model finds no fault although %s", s)
		}
	}
}
