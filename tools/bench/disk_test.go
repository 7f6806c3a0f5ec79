package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestDiskWritesAreCountedInSectors(t *testing.T) {
	path := filepath.Join(t.TempDir(), "stat")
	for text, want := range map[string]float64{
		"  1  2  3  4  5  6  70  8  0  10  11\n": 70 * 512,
		"1 2 3 4 5 6\n":                          0,
		"1 2 3 4 5 6 many\n":                     0,
	} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := blockDevice(path).bytesWritten(); got != want || (err != nil) != (want == 0) {
			t.Errorf("%q: got %v, %v; want %v", text, got, err, want)
		}
	}
}

func TestDiskWritesWithoutADeviceAreUnknown(t *testing.T) {
	written, err := blockDevice(filepath.Join(t.TempDir(), "absent")).bytesWritten()
	if err != nil {
		t.Fatal(err)
	}

	rows := []overviewRow{{diskKiB: written}}
	for _, text := range []string{overviewTable(rows), overviewChart(rows)} {
		if strings.Count(text, "unknown") != 1 || strings.Contains(text, "NaN") {
			t.Errorf("want one unknown figure in:\n%s", text)
		}
	}
}
