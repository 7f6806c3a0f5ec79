package bucket

import (
	"errors"
	"strings"
	"testing"
	"time"

	"starling/store/datatype"
)

func TestPropertiesValidate(t *testing.T) {
	for _, tc := range []struct {
		p    Properties
		says string // empty if the properties are valid
	}{
		{Properties{}, ""},
		{
			Properties{
				datatype.Counter, "all", MaxReplicas, MaxReplicas, MaxTTL,
				MaxSiblings, MaxValueBytes, MaxQuotaBytes, SloppyFalse, MaxChanges, true, "12345678", `{"a":["/a"]}`,
				"",
			},
			"",
		},
		{Properties{Changes: MinChanges - 1}, "changes"},
		{Properties{Changes: MaxChanges + 1}, "changes"},
		{Properties{Level: "one", TTL: MinTTL}, ""},
		{Properties{PartitionDelimiter: "123456789"}, "at most 8 bytes"},
		{Properties{Level: "two"}, ""},
		{Properties{Level: "three"}, ""},
		{Properties{Level: "quorum"}, ""},
		{Properties{Mode: datatype.Mode(99)}, "conflicts mode(99)"},
		{Properties{Level: "any"}, `consistency "any": must be one,`},
		{Properties{R: MaxReplicas + 1}, "r 256, w 0: each must be at most 255"},
		{Properties{W: MaxReplicas + 1}, "r 0, w 256: each must be at most 255"},
		{Properties{TTL: MinTTL - 1}, "ttl 999.999999ms: must be from 1s to"},
		{Properties{TTL: MaxTTL + 1}, "to 876000h0m0s"},
		{Properties{TTL: -time.Hour}, "ttl -1h0m0s"},
		{Properties{MaxSiblings: MaxSiblings + 1}, "max_siblings 10001: must be at most 10000"},
		{Properties{MaxValueBytes: MaxValueBytes + 1}, "max_value_bytes 1073741825: must be at most 1073741824"},
		{Properties{MaxBytes: MaxQuotaBytes + 1}, "max_bytes 1125899906842625: must be at most 1125899906842624"},
	} {
		err := tc.p.Validate()
		if tc.says == "" && err != nil ||
			tc.says != "" && (!errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), tc.says)) {
			t.Errorf("%+v: %v, want %q", tc.p, err, tc.says)
		}
	}
}

func TestOnlyAChangeOfDelimiterStartsAnIncarnation(t *testing.T) {
	var g Registry
	for _, delimiter := range []string{"/", "/", "::", ""} {
		old := g.Find("b")
		g = Merge(g, Registry{g.Declare("b", Properties{PartitionDelimiter: delimiter}, [16]byte{1})})

		isChange := old.Properties.PartitionDelimiter != delimiter
		if r := g.Find("b"); g.IsDropped(old.StoredName()) != isChange || g.IsDropped(r.StoredName()) {
			t.Errorf("the delimiter %q turned %s into %s", delimiter, old.StoredName(), r.StoredName())
		}
		if decoded, err := Decode(g.Append(nil)); err != nil || decoded[0] != g[0] {
			t.Errorf("decoded %+v with the error %v, want %+v", decoded, err, g)
		}
	}
}
