package config

import (
	"strings"
	"testing"
)

func TestRedisSettingsAreChecked(t *testing.T) {
	for setting, want := range map[string]string{
		"STARLING_REDIS=:6379":          "redis listens on :6379 without TLS",
		"STARLING_REDIS=127.0.0.1:4700": "another port than http",
		"STARLING_REDIS_DATABASES=a,,b": "names of buckets",
	} {
		c, err := load(nil, []string{setting}, host("h", "10.0.0.7/24"))
		if err == nil {
			err = c.CheckExposure()
		}
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error %v, want %q", setting, err, want)
		}
	}
}
