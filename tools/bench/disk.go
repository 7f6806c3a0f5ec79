package main

import (
	"fmt"
	"math"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// A blockDevice is the path of the file in which Linux publishes the counters of a device.
//
// The counter write_bytes in /proc/PID/io is no substitute. It charges a whole folio of the page
// cache for each small synced write, although only the dirty blocks reach the device.
type blockDevice string

// findBlockDevice returns the device that holds dir.
func findBlockDevice(dir string) (blockDevice, error) {
	var stat unix.Stat_t
	if err := unix.Stat(dir, &stat); err != nil {
		return "", fmt.Errorf("find the device of %s: %w", dir, err)
	}

	id := uint64(stat.Dev)
	return blockDevice(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(id), unix.Minor(id))), nil
}

// bytesWritten returns the bytes that all processes have written to the device. It returns NaN if
// the file system does not report a block device, as with tmpfs, overlayfs and btrfs.
func (d blockDevice) bytesWritten() (float64, error) {
	// Linux counts sectors of 512 bytes, whatever the sector size of the device.
	const sectorsField, sectorBytes = 6, 512

	text, err := os.ReadFile(string(d))
	if os.IsNotExist(err) {
		return math.NaN(), nil
	} else if err != nil {
		return 0, err
	}

	fields := strings.Fields(string(text))
	if len(fields) <= sectorsField {
		return 0, fmt.Errorf("parse %s: got %d fields, want at least %d", d, len(fields), sectorsField+1)
	}

	sectors, err := strconv.ParseUint(fields[sectorsField], 10, 64)
	if err != nil {
		return 0, fmt.Errorf("parse %s: %w", d, err)
	}
	return float64(sectors) * sectorBytes, nil
}
