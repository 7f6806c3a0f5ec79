package server

import (
	"testing"
	"time"
)

// An operator can recover any user (docs/operate/security.md), but a leftover request cannot.
func TestRecoveryAfterTheUserWasRemoved(t *testing.T) {
	now := time.Now()
	started := now.Add(-time.Hour)

	for name, c := range map[string]struct {
		written, removed time.Duration
		want             bool
	}{
		"removed before the request":     {-time.Second, -time.Minute, true},
		"removed after the request":      {-time.Minute, -time.Second, false},
		"removed by a fast clock":        {-time.Second, time.Hour, true},
		"left over, with a fast clock":   {-2 * time.Hour, time.Hour, false},
		"written more than a day before": {-25 * time.Hour, -48 * time.Hour, false},
	} {
		r := recovery{Expires: now.Add(c.written + recoveryLifetime)}
		if got := r.isValid(started, now.Add(c.removed), now); got != c.want {
			t.Errorf("%s: isValid is %v, want %v", name, got, c.want)
		}
	}
}
