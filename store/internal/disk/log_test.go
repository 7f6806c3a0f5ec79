package disk

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestLogZeroFillConditions(t *testing.T) {
	for name, tt := range map[string]struct{ reused, syncs, each, want int }{
		"short":        {syncs: 7, each: ZeroStep / 8, want: ZeroStep / 8 * 7},
		"busy":         {syncs: 17, each: ZeroStep / 8, want: 3 * ZeroStep},
		"large writes": {syncs: 4, each: 2 * smallSync, want: 8 * smallSync},
		"reused":       {reused: ZeroStep + 1, syncs: 8, each: ZeroStep / 8, want: ZeroStep + 1},
	} {
		f, err := vfs.NewMem().Create("1.log", vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}

		_, err = f.WriteAt(make([]byte, tt.reused), 0)
		log := guardedLog{File: f}
		for range tt.syncs {
			_, writeErr := log.Write(make([]byte, tt.each))
			err = errors.Join(err, writeErr, log.SyncData())
		}

		info, statErr := f.Stat()
		if err := errors.Join(err, statErr); err != nil {
			t.Fatal(err)
		}
		if info.Size() != int64(tt.want) {
			t.Errorf("%s: the file has %d bytes, want %d", name, info.Size(), tt.want)
		}
	}
}
