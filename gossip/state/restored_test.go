package state

import (
	"fmt"
	"testing"
)

func TestRestoredBucketsAreNeverForgotten(t *testing.T) {
	var r Member
	for n := range 1000 {
		name := fmt.Sprint("b", n)
		r.MarkRestored([]string{name, name})
		removed := r
		removed.State = Removed
		m := Map{Members: []Member{{}, mergeMember(r, removed)}}
		if !m.WasRestored("b0") || !m.WasRestored(name) ||
			n < 100 && m.WasRestored("b") || len(r.Restored) > maxRestoredBytes {
			t.Fatalf("after %d buckets, the list is %q", n+1, r.Restored)
		}
	}
}
