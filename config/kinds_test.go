package config

import (
	"testing"
	"time"
)

func TestEveryDurationSettingAcceptsDays(t *testing.T) {
	for _, f := range fields {
		// One second is in range for every setting except scrub_interval, and a day is in range for
		// that.
		if f.label == "duration" && !f.set(new(Config), "0d1s") && !f.set(new(Config), "1d") {
			t.Errorf("%s does not accept days", f.name)
		}
	}
}

func TestDaysAreAcceptedFromEverySource(t *testing.T) {
	path := file(t, "starling.yaml", "scrub_interval: 30d\n")
	c := mustLoad(t, flags(t, "--config", path, "--tombstones-min-age", "1d12h"), "STARLING_BACKUP_KEEP_FOR=90d")
	if c.ScrubInterval != 30*day || c.TombstonesMinAge != 36*time.Hour || c.BackupKeepFor != 90*day {
		t.Errorf("got %v from the file, %v from the flag and %v from the environment",
			c.ScrubInterval, c.TombstonesMinAge, c.BackupKeepFor)
	}
}
