package problem

import (
	"errors"
	"io"
	"strings"
	"testing"
)

// Error texts are truncated for display.
func TestErrorText(t *testing.T) {
	for _, tt := range [][2]string{
		{"coordinator: peer unreachable: dial", "peer unreachable: dial"},
		{"rpc: coordinator: outcome unknown: a: b", "outcome unknown: a: b"},
		{"node: one\ntwo\xff", "one; two "},
		{
			"no address answers: gossip: a: refused\ngossip: b: refused\n\n",
			"no address answers: a: refused; b: refused",
		},
		{strings.Repeat("é", 200), strings.Repeat("é", 100) + "…"},
		{"x" + strings.Repeat("é", 200), "x" + strings.Repeat("é", 99) + "…"},
	} {
		if got := ErrorText(errors.New(tt[0])); got != tt[1] {
			t.Errorf("%q: %q, want %q", tt[0], got, tt[1])
		}
	}

	if got := CauseText(io.ErrUnexpectedEOF); got != "internal error" {
		t.Errorf("an unknown cause is exposed: %q", got)
	}
}
