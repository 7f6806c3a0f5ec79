package coordinator

import "starling/ring"

// A short pipeline has only a few writes for each node. Small batches therefore put their small
// writes into the queues of one node-wide batch, which has no operations of its own. Its round
// starts once the batches that use it are all waiting, and at the latest after batchLinger.
//
// A message has a single response, so requests that may be slow stay in their own batch: a
// forwarded write waits for its quorum, a read may return a large value, and an edit may decode a
// large map. A shared message has the latest deadline of its entries, and cannot be canceled. Each
// operation still stops waiting at its own deadline.
//
// The mutex of a batch is locked before the mutex of the shared batch.

const (
	// maxSharingOps is the size of the largest batch that shares queues. A larger batch fills its
	// own messages.
	maxSharingOps = 32
	// maxSharedEntryBytes is the size of the largest write in a shared queue.
	maxSharedEntryBytes = 8 << 10
)

// enqueueShared adds e, a request of b, to the shared queue for the node to. It returns nil if e
// must use the queue of b instead. b.mu must be held.
func (k *requestKind[Q, A]) enqueueShared(b *batch, to ring.NodeID, e *entry[Q, A]) *queue[Q, A] {
	if !k.isShareable || b.shared == nil || e.bytes > maxSharedEntryBytes {
		return nil
	}

	b.shared.mu.Lock()
	defer b.shared.mu.Unlock()

	q := k.queueOf(b.shared, to)
	if k.windowBytes > 0 && q.bytes+q.inFlightBytes >= k.windowBytes {
		return nil // A batch must not wait for a window that other batches have filled.
	}

	b.hasShared = true
	if b.running > 0 {
		b.shared.busy[b] = struct{}{}
	}

	q.add(e)
	return q
}

// setBusy records in the shared batch b whether member has running operations.
func (b *batch) setBusy(member *batch, isBusy bool) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if isBusy {
		b.busy[member] = struct{}{}
		return
	}

	delete(b.busy, member)
	if len(b.busy) == 0 {
		b.flush(false)
	}
}
