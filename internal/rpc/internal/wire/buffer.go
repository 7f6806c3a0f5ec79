package wire

import (
	"sync"
	"time"
)

// maxPooledBytes is the capacity of the largest buffer that is kept for reuse.
const maxPooledBytes = 64 << 10

// Buffer holds an outgoing message. The first HeaderBytes of B are reserved for the frame header,
// and the payload is appended after them. Passing a Buffer to a call or a reply transfers ownership
// of it.
type Buffer struct {
	B []byte
	// Hold may be set by a handler to defer its reply. The reply is sent when Hold calls release,
	// which it must do exactly once. If release is passed an error, that error is sent instead. The
	// request counts as running until then.
	Hold func(release func(error))

	h        header
	deadline time.Time
}

var buffers = sync.Pool{New: func() any { return new(Buffer) }}

// NewBuffer returns an empty message. size is a hint for the payload size in bytes.
func NewBuffer(size int) *Buffer {
	b := buffers.Get().(*Buffer)
	if need := HeaderBytes + size; cap(b.B) < need {
		b.B = make([]byte, HeaderBytes, max(need, 1<<10))
	}
	b.reset()
	return b
}

// Release returns b to the pool. It must only be called by the owner of b.
func (b *Buffer) Release() {
	if cap(b.B) > maxPooledBytes {
		b.B = nil
	}
	buffers.Put(b)
}

// reset clears the payload and all metadata.
func (b *Buffer) reset() {
	b.B = b.B[:HeaderBytes]
	b.Hold, b.h = nil, header{}
	b.deadline = time.Time{}
}

// payloadBytes returns the size of the message without the frame header.
func (b *Buffer) payloadBytes() int { return len(b.B) - HeaderBytes }

// seal writes the frame header, computing the remaining timeout relative to now.
func (b *Buffer) seal(now time.Time, clock uint64) {
	b.h.budget, b.h.clock = budget(b.deadline, now), clock
	b.h.seal(b.B)
}
