//go:build !linux

package main

import "errors"

func whileDroppingPackets(int, func() error) error { return errors.New("dropping packets needs Linux") }
