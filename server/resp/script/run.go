package script

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	lua "github.com/yuin/gopher-lua"
)

// The limits of one run.
const (
	// MaxReplyBytes limits the encoded reply.
	MaxReplyBytes = 8 << 20
	// MaxTime is the longest that callers should let a script run; see [Env].Deadline.
	MaxTime = time.Second

	maxSteps      = 1_000_000
	maxBytes      = 32 << 20
	maxCallDepth  = 200
	maxStackSlots = 16 << 10
	maxPcallDepth = 16
	maxTableDepth = 100
)

const (
	// stepsPerClockCheck is the number of steps after which the deadline is checked. Once a run has
	// allocated slowStepBytes, a single comparison or lookup can be slow, so every step checks it.
	stepsPerClockCheck = 64
	slowStepBytes      = 1 << 20
	// These are estimates of what gopher-lua allocates. A table reserves room for 32 entries.
	slotBytes    = 32
	entryBytes   = 256
	tableBytes   = 3 << 10
	upvalueBytes = 64
	stateBytes   = 32<<10 + 16*maxStackSlots
	// holdBytes is the granularity of the calls of Env.Hold.
	holdBytes = 16 << 10
)

func init() {
	// Assigning to an index below MaxArrayIndex allocates all lower slots. A script cannot fill
	// this many slots within maxSteps.
	lua.MaxArrayIndex = 1 << 18
	// The implicit table "arg" of Lua 5.0 would be allocated without a charge.
	lua.CompatVarArg = false
}

// A LimitError names the limit that a compilation or a run has exceeded.
type LimitError string

// Error implements error.
func (e LimitError) Error() string { return "the script exceeded its limit of " + string(e) }

func limitError(format string, value any) LimitError { return LimitError(fmt.Sprintf(format, value)) }

// A MissingError names a library or function of Redis that a script has used, but this package
// lacks.
type MissingError string

// Error implements error.
func (e MissingError) Error() string {
	return "the script uses " + string(e) + ", which Starling does not provide"
}

// A Failure is an error that a script raised and did not catch, as the text of a Redis error reply.
type Failure string

// Error implements error.
func (f Failure) Error() string { return string(f) }

// Env holds everything that a run can observe or affect. All functions must be set. An error from
// one of them aborts the run.
type Env struct {
	Keys, Args [][]byte
	// RESP3 selects the protocol of the script's reply.
	RESP3 bool
	// Seed determines the results of math.random.
	Seed uint64
	// Deadline is the time at which the run is aborted, at most MaxTime from now.
	Deadline time.Time
	// Call executes a command, and returns one well-formed reply in the given protocol.
	Call func(args [][]byte, resp3 bool) ([]byte, error)
	// Hold reserves memory. The caller releases it after the run.
	Hold func(bytes int) error
}

// run is the state of one execution. It is the context of its interpreters, because the only hook
// that gopher-lua offers is a call of Done before each instruction.
type run struct {
	context.Context
	Env
	// states has one interpreter for each level of protected calls. The first depth of them are in
	// use.
	states       []*lua.LState
	depth        int
	keys, args   lua.LValue
	callsInRESP3 bool
	random       rand.PCG

	steps, nextClockCheck int
	bytes, heldBytes      int
	aborted               error
}

// Run executes the script and returns its reply in the Redis protocol. If the error is a [Failure],
// the script has ended as it would in Redis. After any other error, such as a [LimitError] or an
// error from env, the caller must discard the effects of the script's commands.
func (s *Script) Run(env Env) (reply []byte, err error) {
	r := &run{Context: context.Background(), Env: env}
	r.random.Seed(env.Seed, 0)
	defer func() {
		switch v := recover(); {
		case r.aborted != nil: // See abort.
			reply, err = nil, r.aborted
		case v != nil: // A protected call does not recover from a panic in its own error handling.
			reply = nil
			err = fmt.Errorf("the Lua interpreter failed: %.256v", v)
		}
	}()

	r.keys, r.args = r.newList(env.Keys), r.newList(env.Args)
	results, thrown := r.protectedCall(&lua.LFunction{
		Proto: s.proto,
		Env:   &lua.LTable{Metatable: globals.Metatable},
	})
	if thrown != nil {
		text, ok := stringField(thrown, "err")
		if !ok {
			text = "ERR " + describe(thrown)
		}
		return nil, Failure(fmt.Sprintf("%.4096s script: %s", text, s.SHA))
	}

	return r.appendReply(nil, append(results, lua.LNil)[0], 0), nil
}

// protectedCall calls fn, and returns either its results or the value that it has thrown.
//
// The call runs in a separate interpreter, because an error makes gopher-lua close the upvalues of
// all frames. Closures outside the protected call would then stop sharing their variables.
func (r *run) protectedCall(fn lua.LValue, args ...lua.LValue) (results []lua.LValue, thrown lua.LValue) {
	if r.depth > maxPcallDepth {
		r.exceed("%d nested protected calls", maxPcallDepth)
	}

	if r.depth == len(r.states) {
		r.allocate(stateBytes)
		state := lua.NewState(lua.Options{
			SkipOpenLibs:     true,
			CallStackSize:    maxCallDepth,
			RegistrySize:     128,
			RegistryGrowStep: 1024,
			RegistryMaxSize:  maxStackSlots,
		})

		state.SetMetatable(lua.LString(""), stringMetatable)
		state.SetContext(r)
		r.states = append(r.states, state)
	}

	state := r.states[r.depth]
	r.depth++
	err := state.CallByParam(lua.P{Fn: fn, NRet: lua.MultRet, Protect: true}, args...)
	r.depth--
	r.step(1)

	failure, failed := errors.AsType[*lua.ApiError](err)
	if !failed {
		defer state.SetTop(0)
		return call{state, r}.argsFrom(1), nil
	}

	switch text := lua.LVAsString(failure.Object); {
	case strings.HasSuffix(text, "stack overflow"):
		r.exceed("%d nested calls", maxCallDepth)
	case strings.HasSuffix(text, "registry overflow"):
		r.exceed("%d values on the stack", maxStackSlots)
	case failure.Type == lua.ApiErrorPanic:
		r.abort(fmt.Errorf("the Lua interpreter failed: %.256s", text))
	default:
		r.allocate(len(text))
	}

	return nil, failure.Object
}

// Done charges one instruction. It returns a channel that is never closed, or panics to abort the
// run.
func (r *run) Done() <-chan struct{} {
	r.step(1)
	return nil
}

// abort ends the run by panicking. The interpreter recovers the panic, so protectedCall repeats it.
func (r *run) abort(err error) {
	r.aborted = err
	panic(err)
}

func (r *run) exceed(limit string, value any) { r.abort(limitError(limit, value)) }

// step charges n steps.
func (r *run) step(n int) {
	r.steps += n
	switch {
	case r.aborted != nil:
		r.abort(r.aborted)
	case r.steps > maxSteps:
		r.exceed("%d instructions", maxSteps)
	case r.steps >= r.nextClockCheck || r.bytes >= slowStepBytes:
		r.nextClockCheck = r.steps + stepsPerClockCheck
		if time.Until(r.Env.Deadline) < 0 {
			r.exceed("%v", MaxTime)
		}
	}
}

// visit charges for converting one value that is nested in depth tables.
func (r *run) visit(depth int) {
	r.step(1)
	if depth > maxTableDepth {
		r.exceed("%d nested tables", maxTableDepth)
	}
}

// Deadline implements context.Context.
func (r *run) Deadline() (time.Time, bool) { return r.Env.Deadline, true }

// allocate charges n bytes.
func (r *run) allocate(n int) {
	if n > maxBytes-r.bytes {
		r.exceed("%d bytes of allocated memory", maxBytes)
	}

	r.bytes += n
	if r.bytes > r.heldBytes {
		more := max(r.bytes-r.heldBytes, holdBytes)
		if err := r.Hold(more); err != nil {
			r.abort(err)
		}
		r.heldBytes += more
	}
}

func (r *run) newString(b []byte) lua.LValue {
	r.allocate(len(b))
	return lua.LString(b)
}

// newTable returns an empty table, and charges for the given number of list elements.
func (r *run) newTable(slots int) *lua.LTable {
	r.allocate(tableBytes + slots*slotBytes)
	return &lua.LTable{Metatable: lua.LNil}
}

func (r *run) newList(items [][]byte) lua.LValue {
	t := r.newTable(len(items))
	for _, item := range items {
		t.Append(r.newString(item))
	}
	return t
}

// newRecord returns a table with one field.
func (r *run) newRecord(name string, value lua.LValue) lua.LValue {
	t := r.newTable(0)
	t.RawSetString(name, value)
	return t
}

// write charges for s and appends it to b.
func (r *run) write(b *strings.Builder, s string) {
	r.allocate(len(s))
	b.WriteString(s)
}
