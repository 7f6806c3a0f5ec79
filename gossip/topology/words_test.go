package topology

import (
	"testing"

	"starling/internal/words"
)

func TestWordFormatting(t *testing.T) {
	numbers := []int{1, 2, 3, 4, 5, 6, 7, 8, 9, 10}
	for _, tc := range []struct{ got, want string }{
		{words.List(numbers[:0]), ""},
		{words.List(numbers[:1]), "1"},
		{words.List(numbers[:2]), "1 and 2"},
		{words.List(numbers[:9]), "1, 2, 3, 4, 5, 6, 7, 8 and 9"},
		{words.List(numbers), "1, 2, 3, 4, 5, 6, 7, 8 and 2 more"},
		{listWithIs([]string{"n1"}), "n1 is"},
		{listWithIs([]string{"n1", "n2"}), "n1 and n2 are"},
		{listWithHas([]string{"n1", "n2"}), "n1 and n2 have"},
		{formatCount(0, "zone"), "no zone"},
		{formatCount(1, "zone"), "1 zone"},
	} {
		if tc.got != tc.want {
			t.Errorf("%q, want %q", tc.got, tc.want)
		}
	}
}
