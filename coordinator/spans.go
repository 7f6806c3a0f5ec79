package coordinator

import (
	"errors"

	"starling/internal/trace"
	"starling/store"
)

// endSpan ends s with a one-word status for err. The error text is never recorded, because it may
// contain a key.
func endSpan(s *trace.Span, err error) {
	if s == nil {
		return
	}

	var q *QuorumError
	switch result := resultOf(err); {
	case errors.As(err, &q): // Check this first, because it wraps the errors of other nodes.
		s.End("no_quorum", true)
	case errors.Is(err, errDown):
		s.End("down", true)
	case errors.Is(err, store.ErrDiskFull):
		s.End("disk_full", true)
	case errors.Is(err, store.ErrHintsFull):
		s.End("hints_full", true)
	case errors.Is(err, store.ErrCorrupt):
		s.End("damaged", true)
	default: // Cancellation is not a failure: the response was no longer needed.
		s.End(resultNames[result], result != resultOK && result != resultCanceled)
	}
}
