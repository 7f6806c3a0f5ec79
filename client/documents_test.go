package client

import (
	"encoding/json"
	"strings"
	"testing"
	"time"
)

// Times are encoded in one format, regardless of their zone and precision.
func TestTime(t *testing.T) {
	zone := time.FixedZone("", 2*3600)
	text, err := json.Marshal([]Time{
		{time.Date(2026, 3, 1, 14, 0, 0, 0, zone)},
		{time.Date(2026, 3, 1, 12, 0, 0, 120999999, time.UTC)},
	})
	if err != nil || string(text) != `["2026-03-01T12:00:00.000Z","2026-03-01T12:00:00.120Z"]` {
		t.Errorf("the times are encoded as %s, %v, want UTC with three decimal places", text, err)
	}

	var back []Time
	if err := json.Unmarshal(text, &back); err != nil || !back[0].Equal(time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)) ||
		!strings.HasSuffix(back[1].String(), ".120Z") {
		t.Errorf("the times are decoded as %v, %v, want 12:00:00.000 and 12:00:00.120 UTC", back, err)
	}
}
