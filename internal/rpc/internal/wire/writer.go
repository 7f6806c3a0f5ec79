package wire

import (
	"io"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"starling/internal/workers"
)

const (
	// scratchBytes is the maximum size of a write that coalesces small frames.
	scratchBytes = 64 << 10
	// maxCoalescedBytes is the size of the largest frame that is copied into a coalesced write.
	// Larger frames are written directly.
	maxCoalescedBytes = 16 << 10
	// maxWriteBytes is the maximum size of one write call. Large frames are split so that keepalive
	// can observe progress on a slow link.
	maxWriteBytes = 256 << 10
	// controlSlackBytes is the extra queue space, beyond the limit for messages, that pings,
	// cancellations and error frames may use.
	controlSlackBytes = 1 << 20
	// flushYields is the number of times that a flusher yields before writing. One yield is not
	// enough, because a request passes through several goroutines before it is queued. Use "make
	// bench NAME=versus" to compare values.
	flushYields = 4
	// maxSpareFrames is the capacity of the largest queue slice that is kept for reuse.
	maxSpareFrames = 4 << 10
)

// writer is the sending half of a connection. It has a queue of bounded size and at most one
// flusher goroutine, which runs only while there are frames to write.
type writer struct {
	out     io.Writer
	bound   int
	fail    func(error) // closes the connection
	metrics *Metrics
	onSent  func(bytes int) // may be nil
	wg      *sync.WaitGroup // the connection's WaitGroup; tracks the flusher
	// workers reuses flusher goroutines, because each new goroutine would have to grow its stack
	// before it could run the TLS code.
	workers workers.Pool
	clock   clock

	writes atomic.Uint64 // number of completed write calls

	mu       sync.Mutex
	queue    []*Buffer // withdrawn frames are nil
	spare    []*Buffer
	dequeued uint64 // total number of frames dequeued by flushers
	bytes    int    // size of the frames that are queued or being written
	flushing bool
	flushers uint64 // total number of flushers started
	closed   error
}

var scratchPool = sync.Pool{New: func() any {
	b := make([]byte, 0, scratchBytes)
	return &b
}}

// send queues a message and starts a flusher if needed. It does not wait for the socket. The
// returned sequence number can be passed to withdraw and wasDequeued. An empty queue accepts a
// frame of any size. Otherwise send returns ErrOverloaded if the frame would exceed the queue's
// limit.
func (w *writer) send(b *Buffer) (seq uint64, err error) {
	seq, startFlusher, err := w.push(b, w.bound)
	if startFlusher {
		w.workers.Go(w)
	}
	return seq, err
}

// sendControl queues a control frame. Control frames may exceed the queue's limit by
// controlSlackBytes.
func (w *writer) sendControl(h header) error {
	b := NewBuffer(0)
	b.h = h
	return w.sendControlBuffer(b)
}

func (w *writer) sendControlBuffer(b *Buffer) error {
	_, startFlusher, err := w.push(b, w.bound+controlSlackBytes)
	if startFlusher {
		go w.Run() // bypass the pool, so that pings do not keep an idle goroutine alive
	}
	return err
}

// push queues b. On error it releases b. If startFlusher is true, the caller must start the
// flusher.
func (w *writer) push(b *Buffer, bound int) (seq uint64, startFlusher bool, err error) {
	n := len(b.B)
	w.mu.Lock()
	switch {
	case w.closed != nil:
		err = w.closed
	case w.bytes > 0 && w.bytes+n > bound:
		err = ErrOverloaded
	default:
		w.queue = append(w.queue, b)
		w.bytes += n
		seq = w.dequeued + uint64(len(w.queue))
		if !w.flushing {
			w.flushing, startFlusher = true, true
			w.flushers++
			w.wg.Add(1)
		}
	}
	w.mu.Unlock()
	if err != nil {
		b.Release()
	}
	return seq, startFlusher, err
}

// withdraw removes a frame from the queue. It returns false if the flusher has already dequeued the
// frame.
func (w *writer) withdraw(seq uint64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	if seq <= w.dequeued {
		return false
	}

	i := int(seq - w.dequeued - 1)
	w.bytes -= len(w.queue[i].B)
	w.queue[i].Release()
	w.queue[i] = nil
	return true
}

// wasDequeued reports whether the flusher has dequeued the frame. If not, no part of the frame has
// reached the socket.
func (w *writer) wasDequeued(seq uint64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return seq <= w.dequeued
}

// close rejects further frames and abandons the queued ones. It does not advance w.taken, so
// wasDequeued remains false for the abandoned frames.
func (w *writer) close(err error) {
	w.workers.Close()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed == nil {
		w.closed = err
	}
}

// progress returns the number of completed writes, the number of flushers started, and whether a
// flusher is running. If a flusher is running and the number of writes does not increase, the
// writer is stalled.
func (w *writer) progress() (writes, flushers uint64, flushing bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.writes.Load(), w.flushers, w.flushing
}

// Run is the flusher: it writes until the queue is empty.
func (w *writer) Run() {
	defer w.wg.Done()
	// Yield so that goroutines that are about to queue a frame can join this write. Yielding
	// returns immediately if nothing else is runnable.
	for range flushYields {
		runtime.Gosched()
	}

	var done []*Buffer
	doneBytes := 0
	for {
		batch := w.nextBatch(done, doneBytes)
		if batch == nil {
			return
		}
		n, err := w.write(batch)
		if err != nil {
			w.fail(err)
		}
		done, doneBytes = batch, n
	}
}

// nextBatch releases the queue space of the batch that was just written and dequeues the next
// batch. It returns nil if the flusher should exit.
func (w *writer) nextBatch(done []*Buffer, doneBytes int) []*Buffer {
	clear(done)
	w.mu.Lock()
	defer w.mu.Unlock()

	w.bytes -= doneBytes
	if cap(done) > 0 && cap(done) <= maxSpareFrames {
		w.spare = done[:0]
	}
	if w.closed != nil || len(w.queue) == 0 {
		w.flushing = false
		return nil
	}

	batch := w.queue
	w.queue, w.spare = w.spare, nil
	w.dequeued += uint64(len(batch))
	return batch
}

// write seals and writes a batch of frames and releases their buffers. It returns the total size of
// the batch.
func (w *writer) write(batch []*Buffer) (n int, err error) {
	scratch := scratchPool.Get().(*[]byte)
	defer scratchPool.Put(scratch)

	pending := (*scratch)[:0]
	frames := 0
	writes := 0
	out := func(p []byte) {
		if err == nil && len(p) > 0 {
			err = w.writeOut(p)
			writes++
		}
	}

	now := time.Now()
	clock := w.clock.read(now)
	for _, b := range batch {
		if b == nil {
			continue
		}

		b.seal(now, clock)
		frames++
		n += len(b.B)
		if len(pending)+len(b.B) > scratchBytes || len(b.B) > maxCoalescedBytes {
			out(pending)
			pending = pending[:0]
		}

		if len(b.B) > maxCoalescedBytes {
			out(b.B)
		} else {
			pending = append(pending, b.B...)
		}
		b.Release()
	}

	out(pending)
	w.metrics.recordFlush(frames, n, writes)
	if w.onSent != nil {
		w.onSent(n)
	}

	return n, err
}

// writeOut writes p in chunks of at most maxWriteBytes.
func (w *writer) writeOut(p []byte) error {
	for len(p) > 0 {
		n, err := w.out.Write(p[:min(len(p), maxWriteBytes)])
		w.writes.Add(1)
		if err != nil {
			return err
		}
		p = p[n:]
	}

	return nil
}
