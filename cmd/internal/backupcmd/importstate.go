package backupcmd

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strconv"

	"github.com/cespare/xxhash/v2"

	"starling/cmd/internal/cli"
	"starling/internal/safefile"
	"starling/tools/importer"
)

// importState is the progress of an import. It is saved to a file so that an interrupted import can
// resume.
type importState struct {
	Version int    `json:"version"`
	Bucket  string `json:"bucket"`
	// ID identifies the import. Each line's idempotency key is derived from it, so that a line that
	// is sent again counts as a retry of the same put.
	ID string `json:"import_id"`
	// Offset is the byte offset before which all lines are acknowledged. Lines is their number.
	Offset int64 `json:"offset"`
	Lines  int64 `json:"lines"`
	// PrefixDigest is a digest of the bytes just before Offset. It detects that the input has been
	// replaced or edited.
	PrefixDigest string `json:"before"`
	// Increments is the [importer.Journal] of an import of counters. It covers only lines after
	// Offset.
	Increments map[string]importer.Increment `json:"increments,omitempty"`
}

const (
	importStateVersion = 1
	// digestWindow is the number of bytes before the offset that the digest covers.
	digestWindow = 4 << 10
	// maxStateBytes is the maximum size of a state file. It fits the increments of all lines that
	// can be in progress.
	maxStateBytes = 64 << 20
)

func newImportState(bucket string) importState {
	var id [16]byte
	_, _ = rand.Read(id[:]) // never fails
	return importState{Version: importStateVersion, Bucket: bucket, ID: hex.EncodeToString(id[:])}
}

// idempotencyKey returns the idempotency key for the line that ends at offset end. The offset is
// part of the key because an identical line later in the input is a separate put: another line may
// have changed the value in between.
func (s *importState) idempotencyKey(end int64, line []byte) string {
	return "import-" + s.ID + "-" + strconv.FormatInt(end, 36) + "-" + strconv.FormatUint(xxhash.Sum64(line), 36)
}

// loadImportState reads the state file at path and checks that it matches bucket and input. If the
// file does not exist, it returns a new state.
func loadImportState(path, bucket string, input io.ReaderAt) (importState, error) {
	if info, err := os.Lstat(path); err == nil && !info.Mode().IsRegular() { // it would be removed at the end
		return importState{}, cli.Usagef("state file %s is not a regular file; use --state to choose another", path)
	}

	text, err := readBounded(path, maxStateBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return newImportState(bucket), nil
	}

	var s importState
	if err == nil {
		err = json.Unmarshal(text, &s)
	}

	switch {
	case err != nil:
		return s, fmt.Errorf("read state file %s: %w", path, err)
	case s.Version != importStateVersion || s.ID == "" || s.Offset < 0 || s.Lines < 0:
		return s, fmt.Errorf("state file %s was written by a different version of starling", path)
	case s.Bucket != bucket && s.Offset == 0: // the earlier import failed before its first line
		return newImportState(bucket), nil
	case s.Bucket != bucket:
		return s, cli.Usagef("state file %s belongs to an import into bucket %s; remove it to start over",
			path, s.Bucket)
	}

	before, err := digestBefore(input, s.Offset)
	if err != nil || before != s.PrefixDigest {
		return s, cli.Usagef(
			"state file %s belongs to a different or modified input file; remove it to start over", path)
	}
	return s, nil
}

func readBounded(path string, limit int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // the file is read-only
	return io.ReadAll(io.LimitReader(f, limit))
}

// digestBefore returns a digest of up to digestWindow bytes that precede offset.
func digestBefore(input io.ReaderAt, offset int64) (string, error) {
	b := make([]byte, min(offset, digestWindow))
	if _, err := input.ReadAt(b, offset-int64(len(b))); err != nil && !(err == io.EOF && len(b) == 0) {
		return "", err
	}
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:8]), nil
}

// save atomically replaces the state file at path.
func (s *importState) save(path string) error {
	text, err := json.Marshal(s)
	if err != nil {
		return err
	}
	if err := safefile.WriteFile(path, append(text, '\n'), 0o600); err != nil {
		return fmt.Errorf("save import progress (use --state to choose another file): %w", err)
	}
	return nil
}
