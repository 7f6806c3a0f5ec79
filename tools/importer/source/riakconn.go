package source

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"starling/internal/sleep"
)

// The codes of Riak's requests. That of an answer is one more, or riakError.
const (
	riakError       = 0
	riakPing        = 1
	riakGet         = 9
	riakListBuckets = 15
	riakListKeys    = 17
	riakGetCounter  = 52
	riakGetDatatype = 80
)

const (
	// maxRiakFrame bounds an answer. Riak's own default limit for an object is 50 MiB.
	maxRiakFrame    = 64 << 20
	riakDialTimeout = 10 * time.Second
	// riakReadTimeout is a little more than Riak's own.
	riakReadTimeout = 70 * time.Second
	// riakListTimeout is long, because Bitcask walks the keys of all buckets to list one.
	riakListTimeout = 6 * time.Hour
	riakAttempts    = 3
)

// refusal is an error that Riak answered.
type refusal string

func (e refusal) Error() string { return "it answered " + string(e) }

var errFrameSize = errors.New("the answer is too large")

// riakConn talks to one node, for one goroutine. It connects when it needs to.
type riakConn struct {
	address string
	conn    net.Conn
}

func (c *riakConn) close() {
	if c.conn != nil {
		_ = c.conn.Close() // nothing is left to send
		c.conn = nil
	}
}

// read sends a request that has one answer, several times if need be.
func (c *riakConn) read(ctx context.Context, code byte, req request) (answer message, err error) {
	for attempt := 1; ; attempt++ {
		err = c.exchange(ctx, frame(code, req), riakReadTimeout, func(m message) (bool, error) {
			answer = m
			return true, nil
		})
		if err == nil || attempt == riakAttempts || errors.Is(err, errOverflow) || errors.Is(err, errFrameSize) {
			return answer, err
		}
		// The first retry is immediate, because an idle connection may just have been closed.
		if sleep.For(ctx, time.Duration(attempt-1)*time.Second) != nil {
			return nil, err
		}
	}
}

// list adds the names of a listing of keys or buckets to a set.
func (c *riakConn) list(ctx context.Context, code byte, req request, set *keySet) error {
	// Riak's HTTP port says nothing to a frame, which would pass for a slow listing.
	if err := c.exchange(ctx, frame(riakPing, nil), riakDialTimeout, func(message) (bool, error) { return true, nil }); err != nil {
		return fmt.Errorf("%w (the port must be that of protocol buffers, 8087 by default)", err)
	}
	const names, done = 1, 2
	return c.exchange(ctx, frame(code, req), riakListTimeout, func(m message) (bool, error) {
		for _, name := range m[names] {
			if _, err := set.add(name); err != nil {
				return false, err
			}
		}
		return m.uint(done) != 0, nil
	})
}

// frame is a length of four bytes, a code, and a protocol buffer.
func frame(code byte, body []byte) []byte {
	return append(append(binary.BigEndian.AppendUint32(nil, uint32(1+len(body))), code), body...)
}

// exchange sends a frame, and passes the answers to take until that is done.
func (c *riakConn) exchange(ctx context.Context, frame []byte, timeout time.Duration, take func(message) (done bool, _ error)) (err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	defer func() {
		if err != nil {
			c.close() // more answers may be on their way
			err = fmt.Errorf("asking Riak at %s: %w", c.address, cmp.Or(context.Cause(ctx), err))
		}
	}()
	if c.conn == nil {
		if c.conn, err = (&net.Dialer{Timeout: riakDialTimeout}).DialContext(ctx, "tcp", c.address); err != nil {
			return err
		}
	}
	conn := c.conn
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	_, err = conn.Write(frame)
	for done := false; err == nil && !done; {
		var m message
		if m, err = readAnswer(conn, frame[4]+1); err == nil {
			done, err = take(m)
		}
	}
	return err
}

func readAnswer(r io.Reader, want byte) (message, error) {
	var head [5]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, err
	}
	size, code := binary.BigEndian.Uint32(head[:]), head[4]
	switch {
	case size == 0 || code != want && code != riakError:
		return nil, errors.New("the answer is not in Riak's protocol")
	case size > maxRiakFrame:
		return nil, errFrameSize
	}
	body := make([]byte, size-1)
	if _, err := io.ReadFull(r, body); err != nil {
		return nil, err
	}
	m, err := parseMessage(body)
	if err == nil && code == riakError {
		err = refusal(m.text(1))
	}
	return m, err
}
