package datatype

import (
	"testing"

	"starling/store/object"
	"starling/store/version"
)

func TestHasExpired(t *testing.T) {
	put := object.Sibling{Dot: version.Dot{Actor: 1, Seq: 1}, Value: []byte("v"), ModifiedMS: 10, ExpiresMS: 30}
	dropped := object.Sibling{Dot: put.Dot, Tombstone: true, ModifiedMS: 10, ExpiresMS: 30}
	deleted := object.Sibling{Dot: version.Dot{Actor: 2, Seq: 1}, Tombstone: true, ModifiedMS: 20}

	for _, tc := range []struct {
		name     string
		mode     Mode
		siblings []object.Sibling
		want     bool
	}{
		{"purged", Siblings, nil, false},
		{"content dropped", Siblings, []object.Sibling{dropped}, true},
		{"survived a concurrent delete", Siblings, []object.Sibling{put, deleted}, true},
		{"lost to a concurrent delete", LWW, []object.Sibling{put, deleted}, false},
		{"lost to a delete, and then dropped", LWW, []object.Sibling{dropped, deleted}, false},
	} {
		if got := HasExpired(tc.mode, object.Object{Siblings: tc.siblings}, 40); got != tc.want {
			t.Errorf("%s: got %v, want %v", tc.name, got, tc.want)
		}
	}
}
