package rpc

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"

	"starling/internal/rpc/internal/wire"
)

// What became of a request to another node. Whatever asks nodes uses these too.
var (
	// ErrUnreachable: no connection to the peer. Nothing happened there.
	ErrUnreachable = errors.New("rpc: peer unreachable")
	// ErrUnknown: the request may have taken effect at the peer.
	ErrUnknown = errors.New("rpc: outcome unknown")
	// ErrOverloaded: a bounded queue is full. Nothing happened.
	ErrOverloaded = errors.New("rpc: overloaded")
	// ErrNotReady: the node has not joined, or is draining. Nothing happened.
	ErrNotReady = errors.New("rpc: node is not ready to serve")
	// ErrInvalid: the request itself is wrong; the wrapping error says where.
	ErrInvalid = errors.New("rpc: invalid request")
	// ErrMethod: the peer does not know the method; it may be older.
	ErrMethod = errors.New("rpc: unknown method")
	// ErrWrongNode: another node has the peer's address. It is an ErrUnreachable.
	ErrWrongNode = fmt.Errorf("%w", ErrUnreachable)
	// ErrWrongCluster: the peer belongs to another cluster. The error names both.
	ErrWrongCluster = wire.ErrWrongCluster
	// ErrRefused: this node does not accept the peer's certificate. ErrRejected: the peer does
	// not accept this node's. Both come with ErrUnreachable.
	ErrRefused, ErrRejected = wire.ErrRefused, wire.ErrRejected
)

// WrongClusterError is the type of every [ErrWrongCluster].
type WrongClusterError = wire.WrongClusterError

// Meaning is what an error says of the request that it answers.
type Meaning uint8

// An error that means none of these is a fault of the handler: the same request will
// fail again, and may have had an effect.
const (
	// Retryable: the request had no effect, and may succeed later, or elsewhere.
	Retryable Meaning = iota
	// Final: it had no effect, and never will.
	Final
	// Open: it may have had an effect. Another try may succeed.
	Open
)

// errorTable says which code an error of this side gets, and what it means for
// the request. An error has the codes of all rows that it matches.
var errorTable []errorRow

type errorRow struct {
	err     error
	code    uint64
	meaning Meaning
}

// sentinels are the errors that a code stands for on the far side.
var sentinels = map[uint64][]error{}

// RegisterErrors gives a package's errors their codes, so that errors.Is finds them
// on the far side. Codes are never given anew. Two packages may have an error each for
// one code: then both are found. It is for the initialization of packages.
func RegisterErrors(m Meaning, codes map[uint64]error) {
	for code, err := range codes {
		errorTable = append(errorTable, errorRow{err, code, m})
		sentinels[code] = append(sentinels[code], err)
	}
}

// SendAs has errors sent like another, which is registered and alone is found on the
// far side. It is for the initialization of packages.
func SendAs(as error, errs ...error) {
	i := slices.IndexFunc(errorTable, func(row errorRow) bool { return row.err == as })
	for _, err := range errs {
		errorTable = append(errorTable, errorRow{err, errorTable[i].code, errorTable[i].meaning})
	}
}

func init() {
	RegisterErrors(Retryable, map[uint64]error{2: ErrNotReady, 3: ErrOverloaded, 4: ErrUnreachable})
	RegisterErrors(Final, map[uint64]error{7: ErrInvalid, 16: ErrWrongCluster, 17: ErrMethod})
	RegisterErrors(Open, map[uint64]error{5: ErrUnknown, codeDeadline: context.DeadlineExceeded})
	SendAs(ErrNotReady, wire.ErrGoingAway, wire.ErrNotJoined)
	SendAs(ErrOverloaded, wire.ErrOverloaded)
	SendAs(ErrUnknown, wire.ErrReplyDropped)
	SendAs(ErrInvalid, ErrMalformed)
	errorTable = append(errorTable, errorRow{wire.ErrExpired, codeDeadline, Retryable}) // it did not run
}

const codeDeadline = 13

// Detail is an error that travels whole, beside the text and the codes. It knows better
// than the errors that it wraps whether the request may have had an effect.
type Detail interface {
	error
	Open() bool
}

// details are the kinds of them.
var details []detail

type detail struct {
	find func(error) Detail // nil: there is none
	code func(*Codec, *Detail)
}

// RegisterDetail has errors.As find errors of type *T on the far side. field is that
// of the message of every error: 5 or higher, and never given anew. It is for the
// initialization of packages.
func RegisterDetail[T any, P interface {
	*T
	Detail
}](field protowire.Number, message func(*Codec, *T)) {
	details = append(details, detail{
		find: func(err error) Detail {
			if p := P(nil); errors.As(err, &p) {
				return p
			}
			return nil
		},
		code: func(c *Codec, d *Detail) {
			p, _ := (*d).(P)
			x := (*T)(p)
			if Pointer(c, field, &x, message); c.reading && x != nil {
				*d = P(x)
			}
		},
	})
}

// RemoteError is what a peer answered instead of a result. errors.Is and
// errors.As look through it at the sentinels, and the [Detail], that the peer's own
// error held.
type RemoteError struct {
	// Message is the peer's text.
	Message string
	// Retryable: the same request may succeed later, or at another node.
	Retryable bool
	// MaybeApplied: the request may have had an effect. The error then
	// wraps ErrUnknown.
	MaybeApplied bool

	codes  []uint64 // ascending
	detail Detail
}

// Error is the peer's text.
func (e *RemoteError) Error() string { return e.Message }

// Unwrap gives the sentinels.
func (e *RemoteError) Unwrap() []error {
	var errs []error
	if e.detail != nil {
		errs = append(errs, e.detail)
	}
	if e.MaybeApplied {
		errs = append(errs, ErrUnknown)
	}
	for _, c := range e.codes {
		errs = append(errs, sentinels[c]...)
	}
	return errs
}

// describe turns an error of this side into what is sent of it. One that came
// from a peer is passed on as it came.
func describe(err error) *RemoteError {
	if e, ok := err.(*RemoteError); ok {
		return e
	}
	e := &RemoteError{Message: err.Error(), Retryable: true}
	for _, row := range errorTable {
		if !errors.Is(err, row.err) {
			continue
		}
		e.codes = append(e.codes, row.code)
		e.Retryable = e.Retryable && row.meaning != Final
		e.MaybeApplied = e.MaybeApplied || row.meaning == Open
	}
	slices.Sort(e.codes)
	e.codes = slices.Compact(e.codes)
	for _, d := range details {
		if e.detail = d.find(err); e.detail != nil {
			e.Retryable, e.MaybeApplied = true, e.detail.Open()
			return e
		}
	}
	if len(e.codes) == 0 {
		e.Retryable, e.MaybeApplied = false, true
	}
	return e
}

const maxCodes = 64

// errorMessage is the payload of an error frame.
var errorMessage = Message((*Codec).remoteError)

func appendError(dst []byte, err error) []byte { return errorMessage.Append(dst, *describe(err)) }

func (c *Codec) remoteError(e *RemoteError) {
	c.codes(1, &e.codes)
	c.Short(2, &e.Message)
	c.Flag(3, &e.Retryable)
	c.Flag(4, &e.MaybeApplied)
	for _, d := range details {
		d.code(c, &e.detail)
	}
}

// Error is a field for an error, if there is one. On the far side it is a [RemoteError].
func (c *Codec) Error(num protowire.Number, x *error) {
	if !c.present(num, *x != nil) {
		return
	}
	e := &RemoteError{}
	if c.reading {
		*x = e
	} else {
		e = describe(*x)
	}
	One(c, num, e, (*Codec).remoteError)
}

// Cause are two fields for an error, num and the next, of which the codes and the text
// are sent alone. On the far side it is a [RemoteError].
func (c *Codec) Cause(num protowire.Number, x *error) {
	e := &RemoteError{}
	if c.reading {
		*x = e
	} else {
		e = describe(*x)
	}
	c.codes(num, &e.codes)
	c.Short(num+1, &e.Message)
}

// codes are ascending. One that this build does not know is kept: it matches no
// sentinel.
func (c *Codec) codes(num protowire.Number, x *[]uint64) {
	Varints(c, num, x, maxCodes)
	for i, n := range *x {
		if n == 0 || i > 0 && n <= (*x)[i-1] {
			c.Fail("code %d out of order", n)
		}
	}
}

// cut bounds a text, between two characters.
func cut(s string) string {
	if len(s) <= MaxShort {
		return s
	}
	n := MaxShort
	for n > 0 && !utf8.RuneStart(s[n]) {
		n--
	}
	return s[:n]
}
