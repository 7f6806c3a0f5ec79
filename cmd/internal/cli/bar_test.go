package cli

import (
	"bytes"
	"strings"
	"testing"
	"time"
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
		t.Errorf("the progress bar wrote %q, want four carriage returns, with one at the end", got)
	}
}

func TestFormatRate(t *testing.T) {
	for _, tt := range []struct {
		fraction float64
		elapsed  time.Duration
		want     string
	}{
		{0.25, 999 * time.Millisecond, ""},
		{0.25, 10 * time.Second, ", 300 keys/s, about 30 s left"},
		{0.9999, 10 * time.Second, ", 300 keys/s, about 1 s left"},
		{1e-30, 10 * time.Second, ", 300 keys/s, about 24855 days left"},
		{0, 10 * time.Second, ", 300 keys/s"},
		{1, 10 * time.Second, ", 300 keys/s"},
	} {
		if got := FormatRate(3000, "key", tt.fraction, tt.elapsed); got != tt.want {
			t.Errorf("%v done after %v: got %q, want %q", tt.fraction, tt.elapsed, got, tt.want)
		}
	}
}

func TestListProgressLine(t *testing.T) {
	got := ListProgressLine(3, "é\x1b"+strings.Repeat("x", 50))
	if got != "3 keys, up to é\uFFFD"+strings.Repeat("x", 38)+"…" {
		t.Errorf("ListProgressLine returned %q, want the key without its escape and cut to 40 characters", got)
	}
}
