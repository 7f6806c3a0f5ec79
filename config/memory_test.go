package config

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

func loadInGroup(limit int64, environ ...string) (Config, error) {
	m := host("n1")
	m.memoryLimit = func() int64 { return limit }
	return load(nil, environ, m)
}

func budgetOf(c Config) string {
	return fmt.Sprintf("cache %s, requests %s, peers %s, %d in flight, %d connections",
		formatSize(c.CacheBytes), formatSize(c.MaxInflightBytes),
		formatSize(c.PeerBytes), c.MaxInflight, c.MaxConnections)
}

func TestMemoryBudget(t *testing.T) {
	const defaults = "cache 256MiB, requests 256MiB, peers 256MiB, 1024 in flight, 8192 connections"
	const small = "cache 31MiB, requests 17MiB, peers 18MiB, 184 in flight, 444 connections"
	for name, tt := range map[string]struct {
		group   int64
		environ []string
		want    string
	}{
		"no limit":                     {want: defaults},
		"a large limit raises nothing": {group: 64 * gib, want: defaults},
		"the control group's limit":    {group: 256 * mib, want: small},
		"the setting overrides the group": {
			group:   64 * gib,
			environ: []string{"STARLING_MEMORY_LIMIT=256MiB"},
			want:    small,
		},
		"zero ignores the group": {
			group:   256 * mib,
			environ: []string{"STARLING_MEMORY_LIMIT=0"},
			want:    defaults,
		},
		"a given value is kept": {
			group:   256 * mib,
			environ: []string{"STARLING_CACHE_BYTES=64MiB"},
			want:    "cache 64MiB, requests 12MiB, peers 5MiB, 51 in flight, 112 connections",
		},
	} {
		if c, err := loadInGroup(tt.group, tt.environ...); err != nil || budgetOf(c) != tt.want {
			t.Errorf("%s: got %s and error %v, want %s", name, budgetOf(c), err, tt.want)
		}
	}
}

func TestLowMemoryLimitErrorReportsMinimum(t *testing.T) {
	for hint, environ := range map[string][]string{
		"at least 122MiB":       nil,
		"unset cache_bytes":     {"STARLING_CACHE_BYTES=256MiB"},
		"unset max_value_bytes": {"STARLING_MAX_VALUE_BYTES=4MiB"},
		"unset max_connections": {"STARLING_MAX_CONNECTIONS=8192"},
	} {
		_, err := loadInGroup(64*mib, environ...)
		named := regexp.MustCompile(`at least (\w+),`).FindStringSubmatch(fmt.Sprint(err))
		if named == nil || !strings.Contains(err.Error(), hint) || !strings.Contains(err.Error(), "control group") {
			t.Fatalf("%v: the error is %v, want a limit and %q", environ, err, hint)
		}

		smallest, _ := ParseSize(named[1])
		if _, err := loadInGroup(smallest, environ...); err != nil {
			t.Errorf("%v: the named limit does not work: %v", environ, err)
		}
		if _, err := loadInGroup(smallest-mib, environ...); err == nil {
			t.Errorf("%v: a smaller limit than %s works", environ, named[1])
		}
	}
}
