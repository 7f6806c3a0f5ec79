package conns

import (
	"net/http"
	"sync"
)

// net/http buffers httpBufferBytes of an HTTP/1 response, so a larger one takes at least two system
// calls, and wakes its client twice. A connection therefore gathers the writes of a body of up to
// maxGatheredBytes. Beyond that size, the copy would cost about as much as it saves.
const (
	httpBufferBytes  = 4 << 10
	maxGatheredBytes = 48 << 10
)

var gatherBuffers = sync.Pool{New: func() any { return new([]byte) }}

// Write implements [net.Conn].
func (c *servedConn) Write(b []byte) (int, error) {
	if c.gathered == nil {
		return c.Conn.Write(b)
	}
	*c.gathered = append(*c.gathered, b...)
	return len(b), nil
}

// gather calls write, and then sends everything that it has written to c at once. After a failure,
// it closes c, because net/http has seen its own writes succeed.
func (c *servedConn) gather(write func() error) error {
	c.gathered = gatherBuffers.Get().(*[]byte)
	defer func() {
		*c.gathered = (*c.gathered)[:0]
		gatherBuffers.Put(c.gathered)
		c.gathered = nil
	}()

	err := write()
	if err == nil {
		_, err = c.Conn.Write(*c.gathered)
	}
	if err != nil {
		_ = c.Close() // The first error is the cause.
	}
	return err
}

// shouldGather reports whether a part of the body should be sent with [Exchange.writeGathered].
// Closing a TLS connection would wait for a gathered write, which it cannot see.
func (e *Exchange) shouldGather(b []byte) bool {
	isPlain := e.conn != nil && !e.conn.isEncrypted && !e.conn.multiplexed
	return isPlain && len(b) > httpBufferBytes && len(b) <= maxGatheredBytes
}

// writeGathered sends b, and the part of the response that precedes it, in one system call.
func (e *Exchange) writeGathered(b []byte) (int, error) {
	err := e.conn.gather(func() error {
		if _, err := e.ResponseWriter.Write(b); err != nil {
			return err
		}
		return http.NewResponseController(e.ResponseWriter).Flush()
	})
	if err != nil {
		return 0, err
	}
	return len(b), nil
}
