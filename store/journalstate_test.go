package store

import (
	"encoding/hex"
	"math"
	"reflect"
	"testing"
)

func TestJournalsRecordFormat(t *testing.T) {
	saved := savedJournals{Uptime: 1, LogLossBoot: 2, Journals: map[string]journalState{
		"a": {JournalConfig{3, 4, 5}, Position{6, 7}, 8, true, false, 9},
		"b": {TrimmedMS: math.MaxInt64, NeedsTimers: true},
	}}

	const want = "010202" + "01610304050607080901" + "01620000000000ffffffffffffffff7f0002"
	record := saved.encode()
	if got := hex.EncodeToString(record); got != want {
		t.Errorf("the record is %s, want %s", got, want)
	}
	if got, err := decodeJournals(record); err != nil || !reflect.DeepEqual(got, saved) {
		t.Errorf("decoded %+v, want %+v (error: %v)", got, saved, err)
	}

	for n := range record {
		if _, err := decodeJournals(record[:n]); err == nil {
			t.Errorf("the first %d bytes were accepted as a record", n)
		}
	}
}
