// Package base holds the errors that package store shares with its internal packages.
// It has no state.
package base

import (
	"errors"
	"fmt"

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
