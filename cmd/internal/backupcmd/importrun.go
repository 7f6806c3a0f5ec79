package backupcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"starling/client"
	"starling/tools/importer"
)

const (
	// importDrawInterval is how often the progress bar is redrawn, and importSaveInterval is how
	// often the progress is saved to disk.
	importDrawInterval = 200 * time.Millisecond
	importSaveInterval = time.Second
	// These limit how far an import can run ahead of its oldest unacknowledged window, and thus its
	// memory: by maxSortedWindows, or by windowFactor times the concurrency if each is one batch.
	maxSortedWindows = 2
	windowFactor     = 4
)

// lineImporter sends the lines of an input in concurrent batches, and tracks the offset up to which
// all lines have been acknowledged. It reads one window of lines at a time; see importwindow.go.
//
// If two lines have the same key, the second is sent only after the first has been acknowledged and
// that progress has been saved to disk. The two lines are therefore never in flight together, and a
// resumed import never resends the first line on top of the second. Each line replaces the key's
// current value, whatever the bucket's conflict mode. The lines of a key's siblings count as one
// line in this respect: they are always in the same batch.
type lineImporter struct {
	opts importOptions
	file *os.File // the input if the import is resumable, otherwise nil
	// maybeSent is the number of records at the start of this run that an earlier run may have
	// sent.
	maybeSent int64
	// send has the contract of [importer.Replacer.Replace].
	send func(ctx context.Context, ops []client.Op, first bool) ([]importer.Result, error)
	// position is [importer.Replacer.Position]. If it is nil, each window is one batch.
	position func(key string) uint64
	// progress receives the number and the size of the lines that this run has imported.
	progress func(lines, bytes int64)
	review   *importReview

	state importState // acknowledged progress; guarded by mu while batches are in flight

	inFlight sync.WaitGroup
	// Semaphores for the elements of windows, the window whose batches are being started, and the
	// batches in flight.
	windowSlots, startSlot, batchSlots chan struct{}

	mu          sync.Mutex
	windows     []*importWindow     // started windows in input order; removed from the front when done
	unsavedKeys map[string]struct{} // keys of the lines that the saved state does not cover yet
	acked       []string            // keys to remove from unsavedKeys at the next save
	lastDrawn   time.Time
	lastSaved   time.Time
	failure     error // error of the failed line that comes first in the input
	failedLine  int64 // number of that line
	// written and unchanged count the lines of this run by whether their key had to be written.
	written, unchanged int64
	// ackedLines and ackedBytes measure the batches of this run that have succeeded.
	ackedLines, ackedBytes int64
}

// run imports lines until the input ends, ctx is done, or a line cannot be written. After a failure
// it sends only the lines that precede the failed line.
func (i *lineImporter) run(ctx context.Context, input io.Reader) error {
	stop, cancel := context.WithCancel(ctx)
	defer cancel()

	i.unsavedKeys = map[string]struct{}{}
	if err := i.saveState(); err != nil { // persist the import ID before any idempotency key uses it
		return err
	}

	i.startSlot = make(chan struct{}, 1)
	i.batchSlots = make(chan struct{}, i.opts.concurrency)
	i.windowSlots = make(chan struct{}, maxSortedWindows)
	if i.position == nil {
		i.windowSlots = make(chan struct{}, windowFactor*i.opts.concurrency)
	}

	err := i.readWindows(stop, input, func(w *importWindow) {
		if len(w.lines) == 0 {
			return
		}

		select {
		case i.windowSlots <- struct{}{}:
			i.startWindow(ctx, w, cancel)
		case <-stop.Done():
		}
	})

	i.inFlight.Wait()
	switch {
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case i.failure != nil:
		err = i.failure
	}

	return errors.Join(err, i.finish(err == nil))
}

// startWindow sends the batches of w in the background, so that the next window can be read in the
// meantime. It calls onFailure if a batch fails.
func (i *lineImporter) startWindow(ctx context.Context, w *importWindow, onFailure func()) {
	batches := w.split(i.position)
	w.pending = len(batches)

	i.startSlot <- struct{}{} // cannot block forever: batches end when ctx is done
	i.mu.Lock()
	i.windows = append(i.windows, w)
	i.mu.Unlock()

	i.inFlight.Go(func() {
		defer func() { <-i.startSlot }()
		for _, b := range batches {
			i.batchSlots <- struct{}{}
			i.inFlight.Go(func() {
				defer func() { <-i.batchSlots }()
				if line, err := i.sendBatch(ctx, w, b); err != nil {
					i.recordFailure(line, err)
					onFailure()
				}
			})
		}
	})
}

// recordFailure records the error of a line, unless an earlier line has also failed.
func (i *lineImporter) recordFailure(line int64, err error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.failure == nil || line < i.failedLine {
		i.failure, i.failedLine = err, line
	}
}

// readWindows groups the input lines into windows and calls start for each. It returns nil only if
// it reached the end of the input.
func (i *lineImporter) readWindows(ctx context.Context, input io.Reader, start func(*importWindow)) error {
	lines := newLineReader(input, i.state.Offset, i.state.Lines)
	w := &importWindow{maxBatches: 1}

	// The siblings of a key must be written together. While some have yet to be read, missing is
	// their number, and complete is the window without that key.
	missing := 0
	complete := importWindow{}
	for index := int64(0); ctx.Err() == nil; index++ {
		offset := lines.offset
		op, siblings, text, err := lines.nextRecord()
		if errors.Is(err, io.EOF) {
			start(w)
			return nil
		}

		if err != nil {
			if missing > 0 {
				w = &complete
			}
			start(w)
			return err
		}

		op.IdempotencyKey = i.state.idempotencyKey(lines.offset, text)
		line := importLine{op: op, number: lines.lines, index: index, bytes: int(lines.offset - offset)}
		isFurtherSibling := missing > 0 && siblings > 1 && op.Key == w.lines[len(w.lines)-1].op.Key
		if err := i.review.add(op, line.number, isFurtherSibling); err != nil {
			return err
		}

		if isFurtherSibling {
			missing--
			i.add(w, line, lines.offset)
			continue
		}

		if i.hasUnsavedLine(op.Key) {
			start(w)
			w = &importWindow{maxBatches: w.maxBatches}
			i.inFlight.Wait()
			if err := errors.Join(i.saveState(), ctx.Err()); err != nil {
				return err
			}
		}

		if !w.hasRoomFor(line) {
			start(w)
			w = &importWindow{lines: make([]importLine, 0, len(w.lines)), maxBatches: w.maxBatches}
			if i.position != nil {
				w.maxBatches = min(2*w.maxBatches, maxWindowBatches)
			}
		}

		missing, complete = max(siblings-1, 0), *w
		i.add(w, line, lines.offset)
	}

	return ctx.Err()
}

// hasUnsavedLine reports whether an earlier line with this key is not yet covered by the saved
// state.
func (i *lineImporter) hasUnsavedLine(key string) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	_, ok := i.unsavedKeys[key]
	return ok
}

// add appends to w a line that ends at the offset end.
func (i *lineImporter) add(w *importWindow, line importLine, end int64) {
	w.lines = append(w.lines, line)
	w.bytes += line.bytes
	w.endOffset = end

	i.mu.Lock()
	defer i.mu.Unlock()
	i.unsavedKeys[line.op.Key] = struct{}{}
}

// sendBatch sends a batch of w, except for the lines that follow a failed line. With an error, it
// returns the number of the first line that may not have been written.
func (i *lineImporter) sendBatch(ctx context.Context, w *importWindow, b []*importLine) (failedLine int64, _ error) {
	ops := i.opsBeforeFailure(b)
	if len(ops) == 0 {
		return 0, nil
	}

	first, last := b[0].number, b[len(ops)-1].number
	results, err := i.send(ctx, ops, b[0].index >= i.maybeSent)
	if err != nil {
		return first, fmt.Errorf("a batch from lines %d to %d: %w", first, last, err)
	}

	i.count(results)
	for k, r := range results {
		if r.Err != nil {
			return b[k].number, fmt.Errorf("line %d: %w", b[k].number, r.Err)
		}
	}

	if len(ops) < len(b) {
		return 0, nil
	}
	return last + 1, i.acknowledge(w, b)
}

// opsBeforeFailure returns the operations of a batch, up to the first line that has failed.
func (i *lineImporter) opsBeforeFailure(b []*importLine) []client.Op {
	i.mu.Lock()
	defer i.mu.Unlock()

	ops := make([]client.Op, 0, len(b))
	for _, line := range b {
		if i.failure == nil || line.number < i.failedLine {
			ops = append(ops, line.op)
		}
	}
	return ops
}

func (i *lineImporter) count(results []importer.Result) {
	i.mu.Lock()
	defer i.mu.Unlock()

	for _, r := range results {
		if r.Written {
			i.written++
		} else if r.Err == nil {
			i.unchanged++
		}
	}
}

// Increment implements [importer.Journal].
func (i *lineImporter) Increment(putID string) importer.Increment {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.state.Increments[putID]
}

// Record implements [importer.Journal].
func (i *lineImporter) Record(byPutID map[string]importer.Increment) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.state.Increments == nil {
		i.state.Increments = map[string]importer.Increment{}
	}
	maps.Copy(i.state.Increments, byPutID)
	return i.saveStateLocked()
}

// acknowledge marks the batch b of w as done, and advances the import's position past all leading
// windows that are done.
func (i *lineImporter) acknowledge(w *importWindow, b []*importLine) error {
	i.mu.Lock()
	defer i.mu.Unlock()

	w.pending--
	for _, line := range b {
		i.ackedLines++
		i.ackedBytes += int64(line.bytes)
	}

	for len(i.windows) > 0 && i.windows[0].pending == 0 {
		first := i.windows[0]
		i.state.Offset = first.endOffset
		for _, line := range first.lines {
			i.state.Lines = line.number
			i.acked = append(i.acked, line.op.Key)
			delete(i.state.Increments, line.op.IdempotencyKey)
		}
		if first.maxBatches > 1 {
			i.lastSaved = time.Time{} // save at once; see maxUnsavedLines
		}
		i.windows = slices.Delete(i.windows, 0, 1)
		<-i.windowSlots
	}

	now := time.Now()
	if now.Sub(i.lastDrawn) >= importDrawInterval {
		i.lastDrawn = now
		i.progress(i.ackedLines, i.ackedBytes)
	}
	if i.file != nil && now.Sub(i.lastSaved) < importSaveInterval {
		return nil
	}

	return i.saveStateLocked()
}

func (i *lineImporter) saveState() error {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.saveStateLocked()
}

// saveStateLocked saves the state to disk if the import is resumable. i.mu must be held.
func (i *lineImporter) saveStateLocked() (err error) {
	if i.file != nil {
		i.lastSaved = time.Now()
		if i.state.PrefixDigest, err = digestBefore(i.file, i.state.Offset); err == nil {
			err = i.state.save(i.opts.statePath)
		}
	}
	if err == nil {
		for _, key := range i.acked {
			delete(i.unsavedKeys, key)
		}
		i.acked = nil
	}

	return err
}

// finish saves the state of an interrupted import, or removes the state file of a complete one.
func (i *lineImporter) finish(complete bool) error {
	if i.file == nil || !complete {
		return i.saveState()
	}
	if err := os.Remove(i.opts.statePath); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}
