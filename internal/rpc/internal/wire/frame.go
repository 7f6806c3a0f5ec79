package wire

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"sync/atomic"
	"time"
)

const (
	// HeaderBytes is the size of a frame's header.
	HeaderBytes = 32
	// MaxPayload is the largest payload of a frame, in bytes.
	MaxPayload = 64<<20 - HeaderBytes

	// firstChunkBytes is the maximum amount of memory allocated for a payload before any of it has
	// arrived.
	firstChunkBytes = 256 << 10
	readBufferBytes = 32 << 10
)

type kind uint8

const (
	kindRequest kind = 1 + iota
	kindResponse
	kindError
	kindCancel
	kindPing
	kindPong
	kindGoAway
)

// header holds the fields of a frame header, except for the checksum.
type header struct {
	length     uint32 // payload bytes
	id         uint64
	kind       kind
	method     uint8
	congestion uint16 // the congestion level of a request's sender
	budget     uint32 // microseconds; 0 = no deadline
	clock      uint64 // microseconds on the connection's clock; see [clock]
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// seal writes the header and checksum into the first HeaderBytes of frame. The rest of frame must
// already hold the payload.
func (h header) seal(frame []byte) {
	le := binary.LittleEndian
	le.PutUint32(frame[4:], uint32(len(frame)-HeaderBytes))
	le.PutUint64(frame[8:], h.id)
	frame[16] = byte(h.kind)
	frame[17] = h.method
	le.PutUint16(frame[18:], h.congestion)
	le.PutUint32(frame[20:], h.budget)
	le.PutUint64(frame[24:], h.clock)
	le.PutUint32(frame, crc32.Checksum(frame[4:], castagnoli))
}

func parseHeader(b []byte) header {
	le := binary.LittleEndian
	return header{
		length:     le.Uint32(b[4:]),
		id:         le.Uint64(b[8:]),
		kind:       kind(b[16]),
		method:     b[17],
		congestion: le.Uint16(b[18:]),
		budget:     le.Uint32(b[20:]),
		clock:      le.Uint64(b[24:]),
	}
}

// budget converts a deadline to the header's budget field, the number of microseconds remaining.
// The result is 0 if there is no deadline. Otherwise it is at most about 71 minutes and at least 1,
// so that an expired request is not mistaken for one without a deadline.
func budget(deadline, now time.Time) uint32 {
	if deadline.IsZero() {
		return 0
	}
	us := deadline.Sub(now).Microseconds()
	return uint32(min(max(us, 1), 1<<32-1))
}

// countingReader counts the reads that returned data, and reports their sizes to the bytes
// callback.
type countingReader struct {
	r     io.Reader
	reads atomic.Uint64
	bytes func(n int)
}

func (c *countingReader) Read(p []byte) (int, error) {
	n, err := c.r.Read(p)
	if n > 0 {
		c.reads.Add(1)
		c.bytes(n)
	}
	return n, err
}

// frameReader reads frames from a stream.
type frameReader struct {
	br         *bufio.Reader
	maxPayload int
}

func newFrameReader(r io.Reader, maxPayload int) *frameReader {
	return &frameReader{br: bufio.NewReaderSize(r, readBufferBytes), maxPayload: maxPayload}
}

// next returns the next frame's header and payload. The caller owns the payload. It returns io.EOF
// if the stream ends between frames, and io.ErrUnexpectedEOF if it ends inside a frame. It returns
// ErrCorrupt for an oversized frame or a checksum mismatch, after which the stream is unusable.
func (r *frameReader) next() (header, []byte, error) {
	raw, err := r.br.Peek(HeaderBytes)
	if err != nil {
		if errors.Is(err, io.EOF) && len(raw) > 0 {
			err = io.ErrUnexpectedEOF
		}
		return header{}, nil, err
	}

	h := parseHeader(raw)
	want := binary.LittleEndian.Uint32(raw)
	sum := crc32.Checksum(raw[4:], castagnoli)
	if _, err := r.br.Discard(HeaderBytes); err != nil {
		return header{}, nil, err
	}
	if int64(h.length) > int64(r.maxPayload) {
		return header{}, nil, fmt.Errorf("%w: declared length is %d bytes, limit is %d",
			ErrCorrupt, h.length, r.maxPayload)
	}

	payload, err := r.readPayload(int(h.length))
	if err != nil {
		return header{}, nil, err
	}
	if crc32.Update(sum, castagnoli, payload) != want {
		return header{}, nil, fmt.Errorf("%w: checksum mismatch", ErrCorrupt)
	}
	return h, payload, nil
}

// readPayload reads n bytes. The buffer for a large frame grows as data arrives, to at most eight
// times the number of bytes received. A smaller growth factor would allocate and copy a large value
// several times.
func (r *frameReader) readPayload(n int) ([]byte, error) {
	if n == 0 {
		return nil, nil
	}

	// Choose the first size so that the last step is a full one, which wastes the least memory.
	first := n
	for first > firstChunkBytes {
		first = (first + 7) / 8
	}

	p := make([]byte, first)
	have := 0
	for {
		got, err := io.ReadFull(r.br, p[have:])
		have += got
		if errors.Is(err, io.EOF) {
			err = io.ErrUnexpectedEOF
		}
		if err != nil {
			return nil, err
		}
		if have == n {
			return p, nil
		}

		grown := make([]byte, min(n, 8*have))
		copy(grown, p)
		p = grown
	}
}
