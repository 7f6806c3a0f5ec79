// Package op names the kinds of request of the HTTP API. The names appear in metrics, traces and
// the audit log, so they must not change.
package op

import "strings"

// Kind is the type of a request. It is used as the "op" label in metrics.
type Kind uint8

// The kinds of request, followed by their number.
const (
	Get Kind = iota
	Head
	Put
	Delete
	Add
	Patch
	Batch
	Transaction
	List
	Scan
	DeletePrefix
	Changes
	Query
	CountEntries // a count of the entries that a query selects
	Range        // a page of a listing within one partition key; only metrics tell it from a List
	Admin        // any request that does not access keys
	Count
)

// Names holds the name of each kind.
var Names = [Count]string{
	"get", "head", "put", "delete", "add", "patch", "batch", "transaction", "list", "scan", "delete_prefix",
	"changes", "query", "count", "range", "admin",
}

// String returns the op's metric label.
func (k Kind) String() string { return Names[k] }

// IsWrite reports whether the op can modify keys.
func (k Kind) IsWrite() bool {
	return k == Put || k == Delete || k == Add || k == Patch || k == Batch || k == Transaction || k == DeletePrefix
}

// IsPaged reports whether the op reads any number of keys, a page at a time.
func (k Kind) IsPaged() bool {
	return k == List || k == Scan || k == DeletePrefix || k == Changes || k.UsesIndex()
}

// UsesIndex reports whether the op reads a secondary index.
func (k Kind) UsesIndex() bool { return k == Query || k == CountEntries }

// Description returns the operation's name for use in messages, such as "a GET".
func (k Kind) Description() string {
	switch k {
	case Add:
		return "an increment"
	case List:
		return "a listing"
	case Scan:
		return "a scan"
	case DeletePrefix:
		return "a delete by prefix"
	case Changes:
		return "a change feed"
	case Query, CountEntries, Transaction:
		return "a " + k.String()
	}

	return "a " + strings.ToUpper(k.String())
}

// Set is a set of request types.
type Set uint32

// SetOf returns the set of ops.
func SetOf(ops ...Kind) (s Set) {
	for _, o := range ops {
		s |= 1 << o
	}
	return s
}

// Has reports whether o is in s.
func (s Set) Has(o Kind) bool { return s&(1<<o) != 0 }
