package registry

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"starling/client"
)

var rights = []client.Right{client.RightRead, client.RightWrite, client.RightDelete, client.RightList, client.RightOperate, client.RightAdmin}

// Grants are all that one user may do. Whatever none of them covers is refused.
type Grants []client.Grant

// Grants returns those of a user, sorted by scope. The caller must not modify them.
func (r *Registry) Grants(user string) Grants { return r.grants[user] }

// Allow reports whether a right is granted on a key. For operate and admin, bucket and key are empty.
func (gs Grants) Allow(right client.Right, bucket, key string) bool {
	return slices.ContainsFunc(gs, func(g client.Grant) bool { return covers(g, right, bucket) && strings.HasPrefix(key, g.Prefix) })
}

// Reveal reports whether any right is granted on any key of a bucket.
func (gs Grants) Reveal(bucket string) bool {
	return slices.ContainsFunc(gs, func(g client.Grant) bool { return covers(g, g.Right, bucket) })
}

// Whole returns the buckets in which a right is granted on all keys: names, or their
// beginnings followed by "*".
func (gs Grants) Whole(right client.Right) (patterns []string) {
	for _, g := range gs {
		switch {
		case g.Right == client.RightAdmin:
			return []string{"*"}
		case g.Right == right && g.Prefix == "":
			patterns = append(patterns, g.Bucket)
		}
	}
	return patterns
}

// Narrow reduces some prefixes of a bucket's keys to their parts on which a right is granted.
// The result is sorted, and none of its prefixes begins with another.
func (gs Grants) Narrow(right client.Right, bucket string, prefixes []string) (narrowed []string) {
	var parts []string
	for _, g := range gs {
		for _, prefix := range prefixes {
			if covers(g, right, bucket) && (strings.HasPrefix(prefix, g.Prefix) || strings.HasPrefix(g.Prefix, prefix)) {
				parts = append(parts, max(prefix, g.Prefix)) // the longer one
			}
		}
	}
	slices.Sort(parts)
	for _, part := range parts {
		if len(narrowed) == 0 || !strings.HasPrefix(part, narrowed[len(narrowed)-1]) {
			narrowed = append(narrowed, part)
		}
	}
	return narrowed
}

// covers reports whether a grant gives a right on at least some keys of a bucket.
func covers(g client.Grant, right client.Right, bucket string) bool {
	if g.Right != right || right == client.RightAdmin {
		return g.Right == client.RightAdmin
	}
	start, wild := strings.CutSuffix(g.Bucket, "*")
	return g.Bucket == bucket || wild && strings.HasPrefix(bucket, start)
}

// maxPrefixBytes bounds the prefix of a grant, and with it the size of a registry.
const maxPrefixBytes = 256

var validBuckets = regexp.MustCompile(fmt.Sprintf(`^[A-Za-z0-9._-]{0,%d}\*?$`, client.MaxBucketBytes))

func checkGrant(g client.Grant) error {
	global := g.Right == client.RightOperate || g.Right == client.RightAdmin
	switch {
	case !slices.Contains(rights, g.Right):
		return fail(ErrInvalid, "there is no right %.20q: the rights are read, write, delete, list, operate and admin", g.Right)
	case global && g.Scope() != "":
		return fail(ErrInvalid, "%s applies to the whole cluster, so it takes no bucket or prefix", g.Right)
	case !global && g.Bucket == "":
		return fail(ErrInvalid, "%s needs a bucket: a name, the beginning of names followed by *, or * for all", g.Right)
	case !validBuckets.MatchString(g.Bucket):
		return fail(ErrInvalid, "the bucket %.80q is not valid: use up to %d of A-Z a-z 0-9 . _ - and * only at the end", g.Bucket, client.MaxBucketBytes)
	case len(g.Prefix) > maxPrefixBytes:
		return fail(ErrInvalid, "the prefix has %d bytes, and the limit is %d", len(g.Prefix), maxPrefixBytes)
	case strings.HasSuffix(g.Prefix, "*"):
		return fail(ErrInvalid, "the prefix ends in *: leave that out, since a prefix already covers every key that begins with it")
	}
	return nil
}
