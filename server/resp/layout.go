package resp

import (
	"slices"
	"strings"
)

// Route sends the keys of a database that begin with Prefix to a bucket other than the
// database's own. They keep their whole name there. Of several prefixes the longest counts.
type Route struct {
	Database       int
	Bucket, Prefix string
}

// layout says which bucket holds each key of one database.
type layout struct {
	number int
	routes []Route // the longest prefix first
	// buckets has the database's own first and the others by name, so that a cursor means the
	// same at every node.
	buckets []string
}

func newLayout(number int, own string, routes []Route) *layout {
	l := &layout{number: number, buckets: []string{own}}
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
