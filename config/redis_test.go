package config

import (
	"slices"
	"strings"
	"testing"
)

func TestRedisSettingsAreChecked(t *testing.T) {
	for setting, want := range map[string]string{
		"STARLING_REDIS=:6379":              "redis listens on :6379 without TLS",
		"STARLING_REDIS=127.0.0.1:4700":     "a different port from http",
		"STARLING_REDIS_DATABASES=a,,b":     "bucket names",
		"STARLING_REDIS_PREFIXES=a/":        "BUCKET/PREFIX",
		"STARLING_REDIS_PREFIXES=-1=a/x":    "BUCKET/PREFIX",
		"STARLING_REDIS_PREFIXES=a/x,0=b/x": "must be unique",
		"STARLING_REDIS_PREFIXES=1=a/x":     "from 0 to 0",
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

func TestRedisPrefixesInAFile(t *testing.T) {
	path := file(t, "c.yaml", `{redis_databases: [a, b], redis_prefixes: ["c/x=/y:", "1=d/x=/y:"]}`)
	c := mustLoad(t, flags(t, "--config", path))
	if want := []RedisPrefix{{0, "c", "x=/y:"}, {1, "d", "x=/y:"}}; !slices.Equal(c.RedisPrefixes, want) {
		t.Errorf("got %v, want %v", c.RedisPrefixes, want)
	}

	// YAML parses this as a map, which must not be mistaken for the prefix without its colon.
	path = file(t, "c.yaml", "redis_prefixes:\n- c/x:\n")
	if p := problems(t, flags(t, "--config", path)); len(p) != 1 || !strings.Contains(p[0].Want, "quoted") {
		t.Errorf("got %v, want advice to quote it", p)
	}
}
