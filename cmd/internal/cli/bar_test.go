package cli

import (
	"bytes"
	"strings"
	"testing"
)

func TestProgressBarClearsLine(t *testing.T) {
	var err bytes.Buffer
	a := &App{Err: &err}
	b := a.NewProgressBar()
	b.Draw("x")
	b.Clear()
	if err.Len() != 0 {
		t.Errorf("a progress bar was drawn without a terminal: %q", err.String())
	}

	b.Enabled = true
	b.Draw("a long part")
	long := err.Len()
	b.Draw("x")
	if got := err.Len() - long; got != long {
		t.Errorf("a shorter line covers %d of %d bytes", got, long)
	}

	b.Clear()
	b.Clear()
	if got := err.String(); !strings.HasSuffix(got, "\r") || strings.Count(got, "\r") != 4 {
		t.Errorf("%q", got)
	}
}

func TestListProgressLine(t *testing.T) {
	got := ListProgressLine(3, "é\x1b"+strings.Repeat("x", 50))
	if got != "3 keys, up to é\uFFFD"+strings.Repeat("x", 38)+"…" {
		t.Errorf("%q", got)
	}
}
