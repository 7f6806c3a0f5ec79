package link

import (
	"slices"
	"sync"
)

// maxQueuedFrames limits the frames that a puller has received and not started to merge.
const maxQueuedFrames = 8

// A frameQueue passes the frames of a stream from one goroutine to another. It joins small frames,
// so that one round trip can serve several of them. They would otherwise also wait in the buffers
// of the connection, where their changes cannot be counted.
type frameQueue struct {
	mu       sync.Mutex
	changed  sync.Cond
	frames   []changesFrame
	isClosed bool
}

func newFrameQueue() *frameQueue {
	q := &frameQueue{}
	q.changed.L = &q.mu
	return q
}

// push adds a frame, and then waits while the queue is full. It returns false once the queue is
// closed.
func (q *frameQueue) push(f changesFrame) bool {
	q.mu.Lock()
	defer q.mu.Unlock()

	if last := len(q.frames) - 1; last >= 0 && len(q.frames[last].Changes)+len(f.Changes) <= maxFetchKeys {
		q.frames[last] = joinFrames(q.frames[last], f)
	} else {
		q.frames = append(q.frames, f)
	}
	q.changed.Broadcast()

	for len(q.frames) >= maxQueuedFrames && !q.isClosed {
		q.changed.Wait()
	}
	return !q.isClosed
}

// pop waits for the next frame. It returns false once the queue is closed and empty.
func (q *frameQueue) pop() (changesFrame, bool) {
	q.mu.Lock()
	defer q.mu.Unlock()

	for len(q.frames) == 0 {
		if q.isClosed {
			return changesFrame{}, false
		}
		q.changed.Wait()
	}

	f := q.frames[0]
	q.frames = slices.Delete(q.frames, 0, 1)
	q.changed.Broadcast()
	return f, true
}

func (q *frameQueue) close() {
	q.mu.Lock()
	defer q.mu.Unlock()

	q.isClosed = true
	q.changed.Broadcast()
}
