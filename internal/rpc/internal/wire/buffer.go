package wire

import (
	"sync"
	"time"
)

// keptBytes is the largest buffer that goes back to the pool.
const keptBytes = 64 << 10

// Buffer is an outgoing message. Its first HeaderBytes are the frame's header;
// append the payload to B. Whoever is given a Buffer owns it: a call or reply
// takes it over.
type Buffer struct {
	B []byte
	// Hold, if a handler sets it, keeps its reply back until it calls release, once. An error
	// is sent in place of the reply. The request counts as running until then.
	Hold func(release func(error))

	h        header
	deadline time.Time
}

var buffers = sync.Pool{New: func() any { return new(Buffer) }}

// NewBuffer is an empty message with room for a payload of size bytes; size is
// a hint.
func NewBuffer(size int) *Buffer {
	b := buffers.Get().(*Buffer)
	if need := HeaderBytes + size; cap(b.B) < need {
		b.B = make([]byte, HeaderBytes, max(need, 1<<10))
	}
	b.reset()
	return b
}

// Release gives up a Buffer that was not handed on.
func (b *Buffer) Release() {
	if cap(b.B) > keptBytes {
		b.B = nil
	}
	buffers.Put(b)
}

// reset drops the payload, and everything that was said of it.
func (b *Buffer) reset() {
	b.B = b.B[:HeaderBytes]
	b.Hold, b.h = nil, header{}
	b.deadline = time.Time{}
}

// payloadBytes is the size of the message.
func (b *Buffer) payloadBytes() int { return len(b.B) - HeaderBytes }

// seal completes the frame as of now.
func (b *Buffer) seal(now time.Time, clock uint64) {
	b.h.budget, b.h.clock = budget(b.deadline, now), clock
	b.h.seal(b.B)
}
