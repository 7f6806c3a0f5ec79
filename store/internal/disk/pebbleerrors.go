package disk

// This file has all the code that depends on the text of Pebble's errors, for conditions that
// Pebble reports in no other way. Check each text against Pebble's source after an update.

import (
	"bytes"
	"fmt"
	"regexp"
	"runtime/debug"
	"strings"
)

// These patterns match Pebble's errors for sstables that are missing or have the wrong size. Pebble
// checks the sstables against the manifest before it modifies any file, but reports the details
// only in the error text.
var (
	missingTable   = regexp.MustCompile(`L\d: (\d+): file \d+ \(type sstable\) unknown to the objstorage provider`)
	wrongSizeTable = regexp.MustCompile(
		`L\d: (\d+): object size mismatch \(.*?\): (\d+) \(disk\) != (\d+) \(MANIFEST\)`)
)

// missingTables returns the file numbers of the sstables that err reports as missing.
func missingTables(err error) (numbers []string) {
	for _, m := range missingTable.FindAllStringSubmatch(err.Error(), -1) {
		numbers = append(numbers, m[1])
	}
	return numbers
}

// sizeMismatch holds the file number of an sstable, and its size on disk and in the manifest. All
// are decimal numbers.
type sizeMismatch struct{ number, found, want string }

// wrongSizeTables returns the sstables that err reports as having the wrong size.
func wrongSizeTables(err error) (tables []sizeMismatch) {
	for _, m := range wrongSizeTable.FindAllStringSubmatch(err.Error(), -1) {
		tables = append(tables, sizeMismatch{number: m[1], found: m[2], want: m[3]})
	}
	return tables
}

// checksumMismatch matches Pebble's error for a block whose checksum does not match.
var checksumMismatch = regexp.MustCompile(`block \d+/\d+: crc32c checksum mismatch [0-9a-f]+ != [0-9a-f]+`)

// parseMismatch returns the block whose checksum does not match according to err, which may be nil.
func parseMismatch(err error) (h blockHandle, sums checksums, ok bool) {
	if err == nil {
		return h, sums, false
	}

	_, err = fmt.Sscanf(checksumMismatch.FindString(err.Error()), "block %d/%d: crc32c checksum mismatch %x != %x",
		&h.offset, &h.length, &sums.stored, &sums.computed)
	return h, sums, err == nil
}

// IsLogReplayError reports whether Pebble failed to replay a write-ahead log.
func IsLogReplayError(err error) bool { return strings.Contains(err.Error(), "replaying WAL") }

// isEngineFormatError reports whether the database's format is too new or too old for Pebble.
func isEngineFormatError(err error) bool {
	text := err.Error()
	return strings.Contains(text, "unknown format major version") || strings.Contains(text, "no longer supported")
}

// isMarkerError reports whether the name of one of Pebble's marker files is garbled.
func isMarkerError(err error) bool { return strings.Contains(err.Error(), "invalid marker filename") }

// IsLoadingTableStats reports whether the caller runs within Pebble's initial scan for the
// statistics of all tables. The error does not show that, because any block of a table can fail.
func IsLoadingTableStats() bool {
	return bytes.Contains(debug.Stack(), []byte(").scanReadStateTableStats"))
}
