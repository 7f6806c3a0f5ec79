//go:build !linux

package main

import "errors"

func withoutUring(func() error) error {
	return errors.New("this scenario measures the effect of io_uring, so it needs Linux")
}
