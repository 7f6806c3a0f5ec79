//go:build !linux

package lab

import "errors"

// WithoutUring returns an error, because only Linux has io_uring.
func WithoutUring(func() error) error {
	return errors.New("comparing nodes with and without io_uring needs Linux")
}
