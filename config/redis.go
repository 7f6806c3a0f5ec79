package config

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// RedisPrefix is a rule that stores the keys of a Redis database that start with Prefix in Bucket.
type RedisPrefix struct {
	Database       int
	Bucket, Prefix string
}

// String formats p as it is written in the redis_prefixes setting.
func (p RedisPrefix) String() string {
	if p.Database == 0 {
		return p.Bucket + "/" + p.Prefix
	}
	return fmt.Sprintf("%d=%s/%s", p.Database, p.Bucket, p.Prefix)
}

func parseRedisPrefix(s string) (p RedisPrefix, ok bool) {
	bucket, prefix, _ := strings.Cut(s, "/")
	if number, rest, hasNumber := strings.Cut(bucket, "="); hasNumber {
		n, err := strconv.ParseUint(number, 10, 16)
		if err != nil {
			return p, false
		}
		p.Database = int(n)
		bucket = rest
	}

	p.Prefix = prefix
	p.Bucket, ok = label(false).parse(bucket)
	return p, ok && prefix != ""
}

func redisPrefixes() kind[[]RedisPrefix] {
	return kind[[]RedisPrefix]{
		label: "bucket/prefix,…",
		allowed: "BUCKET/PREFIX or DATABASE=BUCKET/PREFIX, separated by commas and quoted in YAML; " +
			"prefixes must be unique within a database",
		format: func(all []RedisPrefix) string {
			texts := make([]string, len(all))
			for i, p := range all {
				texts[i] = p.String()
			}
			return strings.Join(texts, ",")
		},
		parse: func(s string) (all []RedisPrefix, ok bool) {
			if s == "" {
				return nil, true
			}

			for part := range strings.SplitSeq(s, ",") {
				p, ok := parseRedisPrefix(strings.TrimSpace(part))
				isDuplicate := func(q RedisPrefix) bool {
					return q.Database == p.Database && q.Prefix == p.Prefix
				}
				if !ok || slices.ContainsFunc(all, isDuplicate) {
					return nil, false
				}
				all = append(all, p)
			}

			return all, true
		},
	}
}
