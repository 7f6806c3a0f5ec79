package coordinator

import (
	"errors"

	"starling/internal/trace"
	"starling/store"
)

// endSpan ends a span with one word for err. The text of an error may quote a key,
// so it never enters a span.
func endSpan(s *trace.Span, err error) {
	if s == nil {
		return
	}
	var q *QuorumError
	switch result := resultOf(err); {
	case errors.As(err, &q): // first, because it wraps the errors of other nodes
		s.End("no_quorum", true)
	case errors.Is(err, errDown):
		s.End("down", true)
	case errors.Is(err, store.ErrDiskFull):
		s.End("disk_full", true)
	case errors.Is(err, store.ErrHintsFull):
		s.End("hints_full", true)
	case errors.Is(err, store.ErrCorrupt):
		s.End("damaged", true)
	default: // a call is canceled when its answer is no longer needed
		s.End(resultNames[result], result != resultOK && result != resultCanceled)
	}
}
