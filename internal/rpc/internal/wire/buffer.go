package wire

import (
	"slices"
	"sync"
	"time"
)

const (
	// maxPooledBytes is the capacity of the largest buffer that is reused for any message. Larger
	// buffers, up to maxLargeBytes, are reused only for messages that fill at least half of them.
	// Queues count the length of a message, so a small message must not hold on to a large buffer.
	maxPooledBytes = 64 << 10
	maxLargeBytes  = 4 << 20
)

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

// largeBuffers holds values of type *[]byte whose capacity exceeds maxPooledBytes.
var largeBuffers sync.Pool

// Grow is like [slices.Grow], but reuses the memory of a released [Buffer] if the result is large.
func Grow(b []byte, n int) []byte {
	need := len(b) + n
	if need <= cap(b) || need <= maxPooledBytes {
		return slices.Grow(b, n)
	}
	if large, _ := largeBuffers.Get().(*[]byte); large != nil && need <= cap(*large) && cap(*large) <= 2*need {
		return append((*large)[:0], b...)
	}
	return slices.Grow(b, n)
}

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
	if large := b.B; cap(large) > maxPooledBytes {
		if cap(large) <= maxLargeBytes {
			largeBuffers.Put(new(large))
		}
		b.B = nil
	}
	buffers.Put(b)
}

// reset clears the payload and all metadata.
func (b *Buffer) reset() {
	b.B = b.B[:HeaderBytes]
	b.Hold = nil
	b.h = header{}
	b.deadline = time.Time{}
}

// payloadBytes returns the size of the message without the frame header.
func (b *Buffer) payloadBytes() int { return len(b.B) - HeaderBytes }

// seal writes the frame header, computing the remaining timeout relative to now.
func (b *Buffer) seal(now time.Time, clock uint64) {
	b.h.budget = budget(b.deadline, now)
	b.h.clock = clock
	b.h.seal(b.B)
}
