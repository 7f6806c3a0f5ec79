package resp

import (
	"errors"
	"os"
	"time"

	"starling/coordinator/admit"
)

// Many clients send a whole pipeline before they read a reply. If the node stopped reading while
// its replies fill the socket, both would wait for each other. A write that blocks therefore moves
// the client's input into a backlog.
//
// If the backlog is full and the client still does not read, the node drops the backlog and all
// further input. It counts the dropped commands, and gives each of them an error. Closing the
// connection instead would make clients repeat the commands that have succeeded.

const (
	// readAheadDelay is how long a write blocks before the backlog starts to fill.
	readAheadDelay = 10 * time.Millisecond
	// deadlockTime is how long a write blocks, while the backlog is full, before input is dropped.
	// A client that reads while it sends only has to wait.
	deadlockTime = time.Second
	// backlogPoll is the interval between attempts to enlarge a full backlog.
	backlogPoll = 50 * time.Millisecond
)

var errBacklogFull = reject("OOM the command was not executed, because the client has sent more commands than " +
	"fit in its share of max_inflight_bytes without reading the replies; send smaller pipelines").
	remediedBy("Send smaller pipelines, or raise max_inflight_bytes, and memory_limit if it is set.")

// backlog holds input that has been received, but not parsed. During a write, it belongs to
// [socket.readAhead], and otherwise to the connection's goroutine.
type backlog struct {
	budget admit.Backlog
	// user returns the user to charge, and false if the connection may not use the budget.
	user func() (string, bool)

	// chunks have a capacity of bufferBytes each. The first is free, and the backlog grows only
	// while all others are charged to the budget.
	chunks  [][]byte
	charged int
	offset  int // The number of bytes of the first chunk that have been read.
	// counter has seen all input that has left the backlog, or has bypassed it.
	counter commandCounter
	// isDropping is never unset. dropped is the number of dropped commands without a reply.
	isDropping bool
	dropped    int

	timer *time.Timer // It starts readAhead.
	// A value in written tells readAhead to return, and readAhead then sends to ended.
	written, ended chan struct{}
}

func (b *backlog) isEmpty() bool { return len(b.chunks) == 0 && b.dropped == 0 }

// read moves input from the backlog to p. It returns 0 and no error if the backlog is empty.
func (b *backlog) read(p []byte) (int, error) {
	if b.dropped > 0 {
		return 0, errBacklogFull
	}
	if len(b.chunks) == 0 {
		return 0, nil
	}

	n := copy(p, b.chunks[0][b.offset:])
	if b.offset += n; b.offset == len(b.chunks[0]) {
		b.pop()
	}
	return b.pass(p[:n]), nil
}

// pass counts the commands in p, which is the next input, and returns the number of its bytes that
// the parser may see.
func (b *backlog) pass(p []byte) int {
	if commands := b.counter.count(p); b.isDropping {
		b.dropped += commands
		return 0
	}
	return len(p)
}

// push appends p, which has at most bufferBytes.
func (b *backlog) push(p []byte) {
	if b.isDropping {
		b.pass(p)
		return
	}

	if last := len(b.chunks) - 1; last >= 0 {
		n := min(len(p), bufferBytes-len(b.chunks[last]))
		b.chunks[last], p = append(b.chunks[last], p[:n]...), p[n:]
	}
	if len(p) > 0 {
		b.chunks = append(b.chunks, append(make([]byte, 0, bufferBytes), p...))
	}
}

func (b *backlog) isCharged() bool { return b.charged >= len(b.chunks)-1 }

// charge reserves the memory of one more chunk, and reports whether it was available.
func (b *backlog) charge() bool {
	if user, ok := b.user(); !ok || !b.budget.Reserve(user, bufferBytes) {
		return false
	}
	b.charged++
	return true
}

func (b *backlog) pop() {
	b.chunks[0] = nil
	b.chunks, b.offset = b.chunks[1:], 0
	if b.charged > 0 && b.charged >= len(b.chunks) {
		b.charged--
		b.budget.Release(bufferBytes)
	}
}

// drop discards the backlog and all later input, and frees its memory.
func (b *backlog) drop() {
	b.isDropping = true
	for len(b.chunks) > 0 {
		b.pass(b.chunks[0][b.offset:])
		b.pop()
	}
}

// writeWhileReading writes p to the connection, and runs readAhead if that takes long.
func (s *socket) writeWhileReading(p []byte) (int, error) {
	b := &s.backlog
	if b.timer == nil {
		b.written, b.ended = make(chan struct{}, 1), make(chan struct{})
		b.timer = time.AfterFunc(readAheadDelay, s.readAhead)
	} else {
		b.timer.Reset(readAheadDelay)
	}

	n, err := s.Conn.Write(p)
	if b.timer.Stop() {
		return n, err
	}

	b.written <- struct{}{}
	_ = s.raw.SetReadDeadline(time.Now()) // This fails only if the connection is closed.
	<-b.ended

	select {
	case <-b.written:
	default:
	}
	return n, err
}

// readAhead moves input to the backlog until the current write ends, or the connection fails. The
// next read of the connection returns that error again.
func (s *socket) readAhead() {
	b := &s.backlog
	defer func() { b.ended <- struct{}{} }()

	buf := make([]byte, bufferBytes)
	for s.awaitRoom() {
		// Check these last, because SetReadDeadline may overwrite the deadline that announces them.
		if s.raw.SetReadDeadline(time.Time{}) != nil || len(b.written) > 0 || s.isEvicted.Load() {
			return
		}

		n, err := s.Conn.Read(buf)
		b.push(buf[:n])
		if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			return
		}
	}
}

// awaitRoom waits until the backlog can take more input, which it drops after deadlockTime. It
// returns false if the current write ends first.
func (s *socket) awaitRoom() bool {
	b := &s.backlog
	for start := time.Now(); !b.isCharged(); {
		switch {
		case b.charge():
			_ = s.extendWrite() // The client is making progress. The write returns any error.
		case time.Since(start) >= deadlockTime:
			b.drop()
			s.stop(transferTimeout) // A dropped SELECT or MULTI would change the meaning of later commands.
		default:
			select {
			case <-b.written:
				return false
			case <-time.After(backlogPoll):
			}
		}
	}

	return true
}
