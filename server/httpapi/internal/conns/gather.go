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
	c.writing.Lock()
	defer c.writing.Unlock()

	if c.gathered == nil {
		return c.Conn.Write(b)
	}
	*c.gathered = append(*c.gathered, b...)
	return len(b), nil
}

// gather calls write, and then sends everything that it has written to c at once. After a failure,
// it closes c, because net/http has seen its own writes succeed.
func (c *servedConn) gather(write func() error) error {
	buffer := gatherBuffers.Get().(*[]byte)
	defer gatherBuffers.Put(buffer)

	c.writing.Lock()
	*buffer, c.gathered = (*buffer)[:0], buffer
	c.writing.Unlock()

	err := write()

	c.writing.Lock()
	defer c.writing.Unlock()

	c.gathered = nil
	if _, err := c.Conn.Write(*buffer); err != nil {
		_ = c.Close() // The first error is the cause.
		return err
	}
	return err
}

// shouldGather reports whether a part of the body should be sent with [Exchange.writeGathered].
func (e *Exchange) shouldGather(b []byte) bool {
	return len(b) > httpBufferBytes && len(b) <= maxGatheredBytes && e.conn != nil && !e.conn.multiplexed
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
