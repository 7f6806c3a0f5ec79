//go:build !linux

package memory

import "errors"

func disableHugePages() {}

// UseHugePages is supported only on Linux.
func UseHugePages(int64) error { return errors.ErrUnsupported }
