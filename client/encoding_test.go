package client

import (
	"errors"
	"net"
	"testing"
	"time"
)

func TestValuesHaveOneEncoding(t *testing.T) {
	at := time.Date(2026, 3, 1, 12, 0, 0, 999_999, time.FixedZone("", 7200))
	const utc = `"2026-03-01T10:00:00.000Z"`

	for _, test := range []struct {
		value any
		want  string
	}{{at, utc}, {&at, utc}, {Time{at}, utc}, {(*time.Time)(nil), "null"}, {net.IPv4(10, 0, 0, 1), `"10.0.0.1"`}} {
		if got, err := encodeScalar("GT", test.value); string(got) != test.want {
			t.Errorf("%T as a bound = %s, %v; want %s", test.value, got, err, test.want)
		}

		want := `[{"op":"set","path":"/a","value":` + test.want + `}]`
		if got, err := EncodePatch(SetField("/a", test.value)); string(got) != want {
			t.Errorf("%T in an edit = %s, %v; want %s", test.value, got, err, want)
		}
	}

	nested := struct {
		At    time.Time `json:"at"`
		Unset time.Time `json:",omitzero"`
		Log   map[time.Time][]any
	}{At: at, Log: map[time.Time][]any{at: {at}}}
	want := `{"at":` + utc + `,"Log":{` + utc + `:[` + utc + `]}}`
	if got, err := EncodeJSON(nested); string(got) != want {
		t.Errorf("nested times = %s, %v; want %s", got, err, want)
	}

	if _, err := EncodeJSON(at.AddDate(8000, 0, 0)); !errors.Is(err, ErrInvalid) {
		t.Errorf("a year with five digits: err = %v, want ErrInvalid", err)
	}
}
