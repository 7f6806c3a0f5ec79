//go:build !linux

package main

import "errors"

func useHugePages(int64) error { return errors.ErrUnsupported }
