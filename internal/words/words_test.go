package words

import "testing"

func TestCount(t *testing.T) {
	for _, tc := range []struct {
		n    int
		noun string
		want string
	}{
		{0, "hint", "0 hints"}, {1, "hint", "1 hint"}, {2, "hint", "2 hints"},
		{1, "copy", "1 copy"}, {2, "copy", "2 copies"}, {1, "key", "1 key"},
		{3, "complete copy", "3 complete copies"}, {12, "key", "12 keys"},
	} {
		if got := Count(tc.n, tc.noun); got != tc.want {
			t.Errorf("%d of %q: %q, want %q", tc.n, tc.noun, got, tc.want)
		}
	}

	if ChooseForm(uint64(1), "is", "are") != "is" || ChooseForm(0, "is", "are") != "are" {
		t.Error("wrong singular or plural form")
	}
}
