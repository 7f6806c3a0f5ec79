package wire

import (
	"bytes"
	"net/http"
	"sync"
	"time"

	"starling/client"
)

const (
	// StallTimeout is how long a client may take to accept eventChunkBytes of a change feed before
	// it is disconnected.
	StallTimeout    = 30 * time.Second
	eventChunkBytes = 16 << 10
	// lastEventsTimeout is how long a client has to accept the rest of its feed once the node is
	// stopping.
	lastEventsTimeout = time.Second
)

// EventWriter writes the events of a change feed as NDJSON or as server-sent events. After a write
// has failed, it writes nothing more, so a checkpoint can never follow an event that was lost.
type EventWriter struct {
	out  http.ResponseWriter
	conn *http.ResponseController
	sse  bool
	buf  bytes.Buffer
	err  error

	mu sync.Mutex
	// deadlineFixed is true once the write deadline must not be changed any more.
	deadlineFixed bool
}

// NewEventWriter starts a response with status 200. The caller must call close before its handler
// returns.
func NewEventWriter(out http.ResponseWriter, sse bool) *EventWriter {
	contentType := NDJSONType
	if sse {
		contentType = "text/event-stream"
	}
	w := NewStreamWriter(out, contentType)
	w.sse = sse
	return w
}

// NewStreamWriter is like NewEventWriter for a stream in any format.
func NewStreamWriter(out http.ResponseWriter, contentType string) *EventWriter {
	w := &EventWriter{out: out, conn: http.NewResponseController(out)}
	BeginStream(out, contentType)
	_ = w.conn.SetReadDeadline(time.Time{}) // This fails only if the writer has no connection.
	return w
}

// BeginStream starts a response with status 200, whose parts a proxy should pass on as they arrive.
func BeginStream(w http.ResponseWriter, contentType string) {
	h := w.Header()
	h["Cache-Control"] = NoStore
	h.Set("X-Accel-Buffering", "no") // Otherwise nginx holds the parts back until its buffer is full.
	h.Set("Content-Type", contentType)
	w.WriteHeader(http.StatusOK)
}

// Send writes an event, or buffers it until the next flush.
func (w *EventWriter) Send(doc *client.FeedEventDocument) {
	if w.err != nil {
		return
	}

	// Server-sent events have no name here. An EventSource could not tell an event named "error"
	// from a lost connection, and would skip every type for which it has no listener.
	if w.sse {
		if doc.Checkpoint != nil {
			w.buf.WriteString("id: " + doc.Cursor + "\n")
		}
		w.buf.WriteString("data: ")
	}

	w.buf.Write(MustJSON(doc))
	w.buf.WriteByte('\n')
	if w.sse {
		w.buf.WriteByte('\n')
	}
	if w.buf.Len() >= eventChunkBytes {
		w.writeBuffer()
	}
}

// SendNow writes b unchanged and flushes it.
func (w *EventWriter) SendNow(b []byte) error {
	w.buf.Write(b)
	return w.Flush()
}

// writeBuffer writes the buffer in chunks that each have their own deadline, so that a slow client
// is not disconnected in the middle of a large value.
func (w *EventWriter) writeBuffer() {
	for w.err == nil && w.buf.Len() > 0 {
		w.setDeadline(time.Now().Add(StallTimeout), false)
		_, w.err = w.out.Write(w.buf.Next(eventChunkBytes))
	}
}

// Flush sends all events to the client. It returns an error if any write has failed.
func (w *EventWriter) Flush() error {
	w.writeBuffer()
	if w.err == nil {
		w.err = w.conn.Flush()
	}
	if w.err == nil {
		w.setDeadline(time.Time{}, false) // HTTP/2 resets a stream at its deadline even if it is idle.
	}
	if w.buf.Cap() > 4*eventChunkBytes {
		w.buf = bytes.Buffer{} // An idle stream must not retain the memory of a large value.
	}

	return w.err
}

// ShortenDeadline limits the time for all remaining writes, including one that is blocked. It may
// be called concurrently with the other methods.
func (w *EventWriter) ShortenDeadline() { w.setDeadline(time.Now().Add(lastEventsTimeout), true) }

// Close limits the time in which net/http ends the response. Afterwards, ShortenDeadline no longer
// touches the ResponseWriter, which is invalid once the handler has returned.
func (w *EventWriter) Close() {
	timeout := StallTimeout
	if w.err != nil {
		timeout = 0
	}
	w.setDeadline(time.Now().Add(timeout), true)
}

func (w *EventWriter) setDeadline(t time.Time, fix bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.deadlineFixed {
		_ = w.conn.SetWriteDeadline(t) // This fails only if the writer has no connection.
		w.deadlineFixed = fix
	}
}
