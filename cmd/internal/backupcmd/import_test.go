package backupcmd

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"starling/client"
	"starling/cmd/internal/clitest"
	"starling/tools/importer"
)

// The state file keeps the increments of exactly the lines that a resumed import will read again.
func TestImportSavesIncrements(t *testing.T) {
	path := clitest.WriteFile(t, clitest.LinesOf(maxImportLines+1))
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	imp := &lineImporter{
		file:     f,
		state:    newImportState("b"),
		progress: func(_, _ int64) {},
		review:   &importReview{keys: newKeyLog(keyLogLimit)},
		opts:     importOptions{bucket: "b", concurrency: 1, statePath: path + ".state"},
	}

	imp.send = func(_ context.Context, ops []client.Op, _ bool) ([]importer.Result, error) {
		increments := map[string]importer.Increment{ops[0].IdempotencyKey: {Delta: int64(len(ops))}}
		err := imp.Record(increments)
		s, loadErr := loadImportState(path+".state", "b", f)
		if loadErr != nil || !maps.Equal(s.Increments, increments) {
			t.Errorf("the state has %v, want %v: %v", s.Increments, increments, loadErr)
		}
		return make([]importer.Result, len(ops)), err
	}

	if err := imp.run(t.Context(), f); err != nil {
		t.Error(err)
	}
}

// A key's first line is never resent after its second line, because the state file records the
// first acknowledgment before the second line is sent.
func TestImportSavesStateBetweenDuplicateKeys(t *testing.T) {
	path := clitest.WriteFile(t, clitest.LinesOf(1)+`{"key":"k0000","value":"second"}`+"\n")
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	seconds := 0
	imp := &lineImporter{
		file:     f,
		state:    newImportState("b"),
		progress: func(_, _ int64) {},
		review:   &importReview{keys: newKeyLog(keyLogLimit)},
		opts:     importOptions{bucket: "b", concurrency: 4, statePath: path + ".state"},
	}

	imp.send = func(_ context.Context, ops []client.Op, _ bool) ([]importer.Result, error) {
		for _, op := range ops {
			if string(op.Data) != "second" {
				continue
			}
			seconds++
			s, err := loadImportState(path+".state", "b", f)
			if err != nil || s.Lines != 1 || s.ID != imp.state.ID {
				t.Errorf("before the second line: %+v, %v", s, err)
			}
		}

		return make([]importer.Result, len(ops)), nil
	}

	if err := imp.run(t.Context(), f); err != nil || imp.state.Lines != 2 || seconds != 1 {
		t.Errorf("%v after %d lines, %d second ones", err, imp.state.Lines, seconds)
	}
}

// An import that cannot save its position fails, regardless of its progress.
func TestImportFailsIfStateCannotBeSaved(t *testing.T) {
	path := clitest.WriteFile(t, clitest.LinesOf(3*maxImportLines))
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	dir := filepath.Join(t.TempDir(), "gone")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}

	imp := &lineImporter{
		file:     f,
		state:    newImportState("b"),
		progress: func(_, _ int64) {},
		review:   &importReview{keys: newKeyLog(keyLogLimit)},
		opts:     importOptions{bucket: "b", concurrency: 1, statePath: filepath.Join(dir, "state")},
	}

	imp.send = func(_ context.Context, ops []client.Op, _ bool) ([]importer.Result, error) {
		imp.mu.Lock()
		defer imp.mu.Unlock()
		imp.lastSaved = time.Time{}
		return make([]importer.Result, len(ops)), os.RemoveAll(dir)
	}

	if err := imp.run(t.Context(), f); !errors.Is(err, os.ErrNotExist) || imp.state.Lines == 3*maxImportLines {
		t.Errorf("%v after %d lines", err, imp.state.Lines)
	}
}

func TestWindowIsSplitByPosition(t *testing.T) {
	// The last key of the first batch has a sibling. Positions descend as the input proceeds.
	var w importWindow
	for n := range maxImportLines + 3 {
		key := strconv.Itoa(maxImportLines + 2 - n)
		if n == 2 {
			key = strconv.Itoa(maxImportLines - 1)
		}
		w.lines = append(w.lines, importLine{op: client.Op{Key: key}, number: int64(n)})
	}

	batches := w.split(func(key string) uint64 {
		n, _ := strconv.ParseUint(key, 10, 64)
		return n
	})
	if len(batches) != 2 || len(batches[1]) != 2 {
		t.Fatalf("got %d batches, of which the first has %d lines", len(batches), len(batches[0]))
	}

	for n, line := range slices.Concat(batches[1], batches[0]) {
		if line.number != int64(n) {
			t.Fatalf("line %d is in the place of line %d", line.number, n)
		}
	}
}

func TestExportedLineKeepsOpaqueValue(t *testing.T) {
	for _, data := range []string{`{"a":"\udce9","a":2}`, "caf\xe9", "\xed\xb3\xa9", "\ufffd\x00\u2028"} {
		doc := recordDoc{ContentType: "application/json"}
		doc.Key, doc.KeyBase64 = encodeField([]byte(data))
		doc.Value, doc.ValueBase64 = encodeField([]byte(data))
		line, err := json.Marshal(doc)
		if err != nil {
			t.Fatal(err)
		}

		if op, _, err := parseRecord(line); err != nil || op.Key != data || string(op.Data) != data {
			t.Errorf("parseRecord(%s) = %+v, %v", line, op, err)
		}
	}
}

func TestParseRecordExplainsWrongFormats(t *testing.T) {
	for line, want := range map[string]string{
		`key,value`:                 "each line must be one JSON object",
		`[{"key":"k","value":"v"}]`: "each line must be one JSON object",
		`{"key":"k","value":{}}`:    `expected a string, but found an object at "/value"`,
		`{"key":"caf\udce9"}`:       `at "/key" (offset 11)`,
		"{\"key\":\"caf\xe9\"}":     `at "/key" (offset 11)`,
		`{"key":"a","key":"b"}`:     `more than once at "/key"`,
		"\x1f\x8b\x08\x00":          "compressed with gzip",
	} {
		if _, _, err := parseRecord([]byte(line)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("parseRecord(%q) = %v, want %q", line, err, want)
		}
	}
}

// A partial file is resumed only by the export that wrote it.
func TestExportsHaveSeparatePartialFiles(t *testing.T) {
	for _, other := range []string{
		partialExportSuffix("c", ""),
		partialExportSuffix("b", "a"),
		partialExportSuffix("b", "b"),
	} {
		if other == partialExportSuffix("b", "") {
			t.Errorf("several exports share the suffix %s", other)
		}
	}
}
