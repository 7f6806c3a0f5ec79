package ring

import "testing"

func TestPartitionKey(t *testing.T) {
	for _, test := range []struct{ delimiter, key, want string }{
		{"", "ann/1", "ann/1"},
		{"/", "ann/1/2", "ann"},
		{"/", "ann", "ann"},
		{"/", "/1", ""},
		{"::", "a:b:::c", "a:b"},
		{"!", "ann!1", "ann"},
		{"\x00", "\xff\x00\xff", "\xff"},
	} {
		stored := WithDelimiter("orders~3", test.delimiter)
		if base, delimiter := CutDelimiter(stored); base != "orders~3" || delimiter != test.delimiter {
			t.Errorf("%q was cut into %q and %q", stored, base, delimiter)
		}

		got, isDelimited := PartitionKey(stored, test.key)
		if got != test.want || isDelimited != (got != test.key) {
			t.Errorf("%+v: got %q, %v", test, got, isDelimited)
		}
		if got, want := Partition(stored, test.key, 1024), int(Hash(stored, test.want)>>54); got != want {
			t.Errorf("%+v: got partition %d, want %d", test, got, want)
		}
	}
}

func TestMalformedDelimiterIsIgnored(t *testing.T) {
	for _, stored := range []string{"b!", "b!2", "b!2F", "b!zz", "b!2f!2f", "b!000102030405060708"} {
		if base, delimiter := CutDelimiter(stored); base != stored || delimiter != "" {
			t.Errorf("%q was cut into %q and %q", stored, base, delimiter)
		}
	}
}
