// Package base holds the errors and helpers that package store shares with its internal packages.
// It has no state.
package base

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// These errors are exported and described by package store.
var (
	ErrDiskFull = errors.New("store: disk full")
	ErrCorrupt  = errors.New("store: corrupt data")
	ErrLocked   = errors.New("store: directory is in use")
	ErrFormat   = errors.New("store: unknown on-disk format")
)

// Wrap annotates err with the action that failed, and marks Pebble corruption errors as ErrCorrupt.
// It returns nil if err is nil.
func Wrap(action string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, ErrCorrupt):
		return fmt.Errorf("%s: %w", action, err)
	case pebble.IsCorruptionError(err):
		return fmt.Errorf("%w: %s: %w", ErrCorrupt, action, err)
	}

	return fmt.Errorf("store: %s: %w", action, err)
}

// Sleep waits for d. It returns false if ctx is done first.
func Sleep(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()

	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// Signal wakes the receiver of c, which must have a buffer of one. It never blocks.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
