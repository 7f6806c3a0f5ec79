//go:build !linux

package uring

import (
	"errors"
	"time"
)

// Writer exists on Linux only.
type Writer struct{}

// NewWriter returns [errors.ErrUnsupported].
func NewWriter(uintptr, func(time.Duration)) (*Writer, error) { return nil, errors.ErrUnsupported }

// BypassCache returns [errors.ErrUnsupported].
func (*Writer) BypassCache(string) error { return errors.ErrUnsupported }

// WriteAt returns [errors.ErrUnsupported].
func (*Writer) WriteAt([]byte, int64) (int, error) { return 0, errors.ErrUnsupported }

// Close does nothing.
func (*Writer) Close() error { return nil }
