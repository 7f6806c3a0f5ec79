package resp

import (
	"slices"
	"strings"
)

// Route stores the keys of a database that start with Prefix in a bucket other than the database's
// default bucket. The prefix is not stripped from the keys. If several prefixes match, the longest
// wins.
type Route struct {
	Database       int
	Bucket, Prefix string
}

// layout maps the keys of one database to buckets.
type layout struct {
	number int
	routes []Route // Sorted by prefix length, longest first.
	// buckets holds the default bucket followed by the others sorted by name. The fixed order gives
	// a SCAN cursor the same meaning on every node.
	buckets []string
}

func newLayout(number int, defaultBucket string, routes []Route) *layout {
	l := &layout{number: number, buckets: []string{defaultBucket}}
	for _, r := range routes {
		if r.Database != number {
			continue
		}
		l.routes = append(l.routes, r)
		if !slices.Contains(l.buckets, r.Bucket) {
			l.buckets = append(l.buckets, r.Bucket)
		}
	}

	slices.SortFunc(l.routes, func(a, b Route) int { return len(b.Prefix) - len(a.Prefix) })
	slices.Sort(l.buckets[1:])
	return l
}

func (l *layout) bucketOf(key string) string {
	for _, r := range l.routes {
		if strings.HasPrefix(key, r.Prefix) {
			return r.Bucket
		}
	}
	return l.buckets[0]
}

// mayHold reports whether any key that begins with prefix belongs in a bucket.
func (l *layout) mayHold(bucket, prefix string) bool {
	return l.bucketOf(prefix) == bucket || slices.ContainsFunc(l.routes, func(r Route) bool {
		return r.Bucket == bucket && strings.HasPrefix(r.Prefix, prefix)
	})
}
