package words

import (
	"testing"
	"time"
)

func TestParseDuration(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"0": 0, "0d": 0, "750ms": 750 * time.Millisecond, "30d": 720 * time.Hour, "1d12h": 36 * time.Hour,
		"-1d12h": -36 * time.Hour, "-0d1s": -time.Second,
		"+1d1.5h": 1530 * time.Minute, "106751d": 106751 * 24 * time.Hour,
	} {
		if got, err := ParseDuration(text); got != want || err != nil {
			t.Errorf("ParseDuration(%q) = %v, %v; want %v", text, got, err, want)
		}
	}

	for _, text := range []string{
		"", "d", "-d", "30", "1.5d", "1d1d", "1h1d", "1d-1h", "1d0", "1d12", "30days", "106752d", "106751d24h",
	} {
		if got, err := ParseDuration(text); err == nil {
			t.Errorf("ParseDuration(%q) = %v; want an error", text, got)
		}
	}
}
