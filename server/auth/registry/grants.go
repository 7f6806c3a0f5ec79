package registry

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"starling/client"
	"starling/client/admin"
)

var rights = []admin.Right{
	admin.RightRead, admin.RightWrite, admin.RightDelete, admin.RightList,
	admin.RightScript, admin.RightOperate, admin.RightBackup, admin.RightAdmin,
}

// Grants is the set of one user's grants. Any operation that no grant covers is denied.
type Grants []admin.Grant

// Grants returns the grants of a user, sorted by scope. The caller must not modify the result.
func (r *Registry) Grants(user string) Grants { return r.grants[user] }

// Allows reports whether a right is granted on a key. For operate, backup and admin, bucket and key
// are empty.
func (gs Grants) Allows(right admin.Right, bucket, key string) bool {
	return slices.ContainsFunc(gs, func(g admin.Grant) bool {
		return covers(g, right, bucket) && strings.HasPrefix(key, g.Prefix)
	})
}

// AllowsAny reports whether any right is granted on any key of a bucket.
func (gs Grants) AllowsAny(bucket string) bool {
	return slices.ContainsFunc(gs, func(g admin.Grant) bool { return covers(g, g.Right, bucket) })
}

// WholeBuckets returns the buckets in which right is granted on all keys. Each entry is a bucket
// name, or a name prefix followed by "*".
func (gs Grants) WholeBuckets(right admin.Right) (patterns []string) {
	for _, g := range gs {
		switch {
		case g.Right == admin.RightAdmin:
			return []string{"*"}
		case g.Right == right && g.Prefix == "":
			patterns = append(patterns, g.Bucket)
		}
	}

	return patterns
}

// Narrow intersects the given key prefixes with the prefixes on which right is granted in a bucket.
// The result is sorted, and its prefixes do not overlap.
func (gs Grants) Narrow(right admin.Right, bucket string, prefixes []string) (narrowed []string) {
	var parts []string
	for _, g := range gs {
		for _, prefix := range prefixes {
			if covers(g, right, bucket) &&
				(strings.HasPrefix(prefix, g.Prefix) || strings.HasPrefix(g.Prefix, prefix)) {
				parts = append(parts, max(prefix, g.Prefix)) // One is a prefix of the other, so max selects the longer.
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
func covers(g admin.Grant, right admin.Right, bucket string) bool {
	if g.Right != right || right == admin.RightAdmin {
		return g.Right == admin.RightAdmin
	}
	start, isPrefix := strings.CutSuffix(g.Bucket, "*")
	return g.Bucket == bucket || isPrefix && strings.HasPrefix(bucket, start)
}

// maxPrefixBytes limits the key prefix of a grant, which in turn bounds the size of a registry.
const maxPrefixBytes = 256

var validBuckets = regexp.MustCompile(fmt.Sprintf(`^[A-Za-z0-9._-]{0,%d}\*?$`, client.MaxBucketBytes))

func checkGrant(g admin.Grant) error {
	global := g.Right == admin.RightOperate || g.Right == admin.RightBackup || g.Right == admin.RightAdmin
	switch {
	case !slices.Contains(rights, g.Right):
		return newChangeError(ErrInvalid,
			"unknown right %.20q; must be read, write, delete, list, script, operate, backup or admin",
			g.Right)
	case global && g.Scope() != "":
		return newChangeError(ErrInvalid, "%s applies to the whole cluster, so it takes no bucket or prefix", g.Right)
	case !global && g.Bucket == "":
		return newChangeError(ErrInvalid,
			"the %s right requires a bucket: a name, a name prefix followed by *, or * for all buckets",
			g.Right)
	case !validBuckets.MatchString(g.Bucket):
		return newChangeError(ErrInvalid,
			"invalid bucket %.80q; use up to %d characters from A-Z a-z 0-9 . _ - with an optional * at the end",
			g.Bucket, client.MaxBucketBytes)
	case len(g.Prefix) > maxPrefixBytes:
		return newChangeError(ErrInvalid, "the prefix is %d bytes long; the limit is %d", len(g.Prefix), maxPrefixBytes)
	case strings.HasSuffix(g.Prefix, "*"):
		return newChangeError(ErrInvalid,
			"the prefix must not end in *, because a prefix already covers every key that starts with it")
	}

	return nil
}
