package backupcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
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
	// windowFactor limits how far an import can run ahead of its oldest unacknowledged batch: by at
	// most windowFactor times the concurrency, in batches.
	windowFactor = 4
)

// lineImporter sends the lines of an input in concurrent batches, and tracks the offset up to which
// all lines have been acknowledged.
//
// If two lines have the same key, the second is sent only after the first has been acknowledged and
// that progress has been saved to disk. The two lines are therefore never in flight together, and a
// resumed import never resends the first line on top of the second. Each line replaces the key's
// current value, whatever the bucket's conflict mode. The lines of a key's siblings count as one
// line in this respect: they are always in the same batch.
type lineImporter struct {
	opts importOptions
	file *os.File // the input if the import is resumable, otherwise nil
	// lastMaybeSent is the number of the last line that an earlier run of this import may have
	// sent.
	lastMaybeSent int64
	// send has the contract of [importer.Replacer.Replace].
	send     func(ctx context.Context, ops []client.Op, first bool) ([]importer.Result, error)
	progress func(importState)

	state importState // acknowledged progress; guarded by mu while batches are in flight

	mu          sync.Mutex
	batches     []*importBatch      // started batches in input order; removed from the front when done
	unsavedKeys map[string]struct{} // keys of the lines that the saved state does not cover yet
	acked       []string            // keys to remove from unsavedKeys at the next save
	window      chan struct{}       // semaphore with one element for each entry in batches
	lastDrawn   time.Time
	lastSaved   time.Time
	failure     error // error of the failed batch that comes first in the input
	failedLine  int64 // number of the first line of that batch
	// written and unchanged count the lines of this run by whether their key had to be written.
	written, unchanged int64
}

// importBatch is a group of lines that are sent in one request.
type importBatch struct {
	ops   []client.Op
	lines []int64 // line number of each operation
	bytes int
	// endOffset and lastLine are the input position just past the last line of the batch.
	endOffset, lastLine int64
	done                bool
}

// run imports lines until the input ends, ctx is done, or a line cannot be written. After a failure
// it starts no new batches, but waits for those in flight.
func (i *lineImporter) run(ctx context.Context, input io.Reader) error {
	stop, cancel := context.WithCancel(ctx)
	defer cancel()

	i.unsavedKeys = map[string]struct{}{}
	if err := i.saveState(); err != nil { // persist the import ID before any idempotency key uses it
		return err
	}

	var inFlight sync.WaitGroup
	slots := make(chan struct{}, i.opts.concurrency)
	i.window = make(chan struct{}, windowFactor*i.opts.concurrency)
	startBatch := func(b *importBatch) {
		if len(b.ops) == 0 {
			return
		}

		select {
		case i.window <- struct{}{}:
		case <-stop.Done():
			return
		}

		slots <- struct{}{} // cannot block forever: batches end when ctx is done
		i.mu.Lock()
		i.batches = append(i.batches, b)
		i.mu.Unlock()

		inFlight.Go(func() {
			defer func() { <-slots }()
			if err := i.sendBatch(ctx, b); err != nil {
				i.recordFailure(b, err)
				cancel()
			}
		})
	}

	err := i.readBatches(stop, input, startBatch, &inFlight)
	inFlight.Wait()
	switch {
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case i.failure != nil:
		err = i.failure
	}

	return errors.Join(err, i.finish(err == nil))
}

// recordFailure records the error of a batch, unless an earlier batch in the input has also failed.
func (i *lineImporter) recordFailure(b *importBatch, err error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if first := b.lines[0]; i.failure == nil || first < i.failedLine {
		i.failure, i.failedLine = err, first
	}
}

// readBatches groups the input lines into batches and calls startBatch for each. It returns nil
// only if it reached the end of the input.
func (i *lineImporter) readBatches(
	ctx context.Context, input io.Reader, startBatch func(*importBatch), inFlight *sync.WaitGroup,
) error {
	lines := newLineReader(input, i.state.Offset, i.state.Lines)
	b := &importBatch{}

	// The siblings of a key must be written together. While some have yet to be read, missing is
	// their number, and complete is the batch without that key.
	missing := 0
	complete := importBatch{}
	for ctx.Err() == nil {
		op, siblings, line, err := lines.nextRecord()
		if errors.Is(err, io.EOF) {
			startBatch(b)
			return nil
		}

		if err != nil {
			if missing > 0 {
				b = &complete
			}
			startBatch(b)
			return err
		}

		op.IdempotencyKey = i.state.idempotencyKey(lines.offset, line)
		if missing > 0 && siblings > 1 && op.Key == b.ops[len(b.ops)-1].Key {
			missing--
			i.add(b, op, lines, len(line))
			continue
		}

		if i.hasUnsavedLine(op.Key) {
			startBatch(b)
			b = &importBatch{}
			inFlight.Wait()
			if err := errors.Join(i.saveState(), ctx.Err()); err != nil {
				return err
			}
		}

		if len(b.ops) >= maxImportLines || len(b.ops) > 0 && b.bytes+len(line) > maxImportBytes {
			startBatch(b)
			b = &importBatch{}
		}

		missing, complete = max(siblings-1, 0), *b
		i.add(b, op, lines, len(line))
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

func (i *lineImporter) add(b *importBatch, op client.Op, lines *lineReader, bytes int) {
	b.ops = append(b.ops, op)
	b.lines = append(b.lines, lines.lines)
	b.bytes += bytes
	b.endOffset = lines.offset
	b.lastLine = lines.lines

	i.mu.Lock()
	defer i.mu.Unlock()
	i.unsavedKeys[op.Key] = struct{}{}
}

// sendBatch sends b. It returns nil if all its lines were acknowledged.
func (i *lineImporter) sendBatch(ctx context.Context, b *importBatch) error {
	results, err := i.send(ctx, b.ops, b.lines[0] > i.lastMaybeSent)
	if err != nil {
		return fmt.Errorf("lines %d to %d: %w", b.lines[0], b.lines[len(b.lines)-1], err)
	}

	i.count(results)
	for k, r := range results {
		if r.Err != nil {
			return fmt.Errorf("line %d: %w", b.lines[k], r.Err)
		}
	}
	return i.acknowledge(b)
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

// acknowledge marks b as done and advances the import's position past all leading batches that are
// done.
func (i *lineImporter) acknowledge(b *importBatch) error {
	i.mu.Lock()
	defer i.mu.Unlock()

	b.done = true
	for len(i.batches) > 0 && i.batches[0].done {
		first := i.batches[0]
		i.state.Offset = first.endOffset
		i.state.Lines = first.lastLine
		for _, op := range first.ops {
			i.acked = append(i.acked, op.Key)
			delete(i.state.Increments, op.IdempotencyKey)
		}
		i.batches = i.batches[1:]
		<-i.window
	}

	now := time.Now()
	if now.Sub(i.lastDrawn) >= importDrawInterval {
		i.lastDrawn = now
		i.progress(i.state)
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
