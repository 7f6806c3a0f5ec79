package bucket

import (
	"cmp"
	"time"

	"starling/store/datatype"
	"starling/store/table"
)

// A Handle is a bucket as a client's request finds it. Every API resolves the bucket's name to a
// handle once, and then applies the bucket's rules through the handle.
//
// A handle does not keep its bucket from being dropped. Replicas check for that when they write,
// and the API may then resolve the name again.
type Handle struct {
	// Name is the name that clients use. Stored is the [Record.StoredName], which lower layers use.
	Name, Stored string
	Properties
	// Declared and RefusesWrites are described at [Record].
	Declared, RefusesWrites bool
}

// Resolve returns the handle of the named bucket, which need not have been declared.
func (reg Registry) Resolve(name string) Handle { return reg.Find(name).Handle() }

// Handle returns the handle of the current incarnation.
func (r Record) Handle() Handle {
	return Handle{
		Name:          r.Name,
		Stored:        r.StoredName(),
		Properties:    r.Properties,
		Declared:      r.Declared,
		RefusesWrites: r.RefusesWrites,
	}
}

// CheckWritable returns an error wrapping [ErrDropped] if the bucket [Record.RefusesWrites].
func (h *Handle) CheckWritable() error {
	if !h.RefusesWrites {
		return nil
	}
	return DroppedError(h.Name)
}

// IsLinearizable reports whether the bucket's keys are registers.
func (h *Handle) IsLinearizable() bool { return h.Mode == datatype.Linearizable }

// ValueLimit returns the maximum size of a value in bytes, which is the smaller of the node's limit
// and the bucket's limit. A table has its own limit in place of the node's, so that any item that
// it exports can be imported.
func (h *Handle) ValueLimit(nodeLimit int) int {
	if h.IsTable() {
		nodeLimit = table.MaxJSONBytes
	}
	return min(nodeLimit, cmp.Or(int(h.MaxValueBytes), nodeLimit))
}

// Expiry returns the Unix time in milliseconds at which a value expires that is written at start,
// or 0 for never. If the client has chosen no ttl, the bucket's TTL applies, and isDefault is true.
func (h *Handle) Expiry(start time.Time, ttl time.Duration) (ms int64, isDefault bool) {
	if ttl == 0 && h.TTL == 0 {
		return 0, false
	}
	return start.Add(cmp.Or(ttl, h.TTL)).UnixMilli(), ttl == 0
}
