package adminapi

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"slices"
	"strings"

	dto "github.com/prometheus/client_model/go"

	"starling/client/admin"
	"starling/server/auth/registry"
	"starling/server/health/top"
	"starling/store/bucket"
)

// bucketNames hides the names of the buckets on which a caller has no rights. It replaces them with
// aliases, so that an operator can still tell the buckets apart, and an admin can identify them.
type bucketNames struct {
	grants registry.Grants
	secret []byte
}

func (api *API) bucketNamesFor(r *http.Request) bucketNames {
	grants, _ := api.node.Guard.Grants(&requestOf(r).Caller) // Without grants, all names are hidden.
	secret := api.node.Cluster.Map().Settings.Secret
	return bucketNames{grants: grants, secret: secret[:]}
}

// aliasOf returns the same alias on all nodes. The hash is keyed, because names are easy to guess.
func (n bucketNames) aliasOf(bucket string) string {
	mac := hmac.New(sha256.New, n.secret)
	mac.Write([]byte("bucket alias " + bucket))
	return "#" + hex.EncodeToString(mac.Sum(nil)[:4])
}

// redact returns the name of a bucket if the caller may see it, and otherwise its alias.
func (n bucketNames) redact(bucket string) string {
	if n.grants.AllowsAny(bucket) {
		return bucket
	}
	return n.aliasOf(bucket)
}

// nameInFindings returns a copy of findings whose summaries name their buckets. The observer leaves
// the names out, because its summaries also become events, which every operator can read.
func (n bucketNames) nameInFindings(findings []admin.Finding) []admin.Finding {
	findings = slices.Clone(findings)
	for i := range findings {
		if f := &findings[i]; f.Bucket != "" {
			f.Bucket = n.redact(f.Bucket)
			f.Summary += " The heaviest bucket is " + f.Bucket + "."
		}
	}
	return findings
}

// redactMetrics redacts the bucket labels in a family of gathered metrics.
func (n bucketNames) redactMetrics(family *dto.MetricFamily) {
	at := -1
	for _, m := range family.Metric {
		at = slices.IndexFunc(m.Label, func(l *dto.LabelPair) bool { return l.GetName() == top.BucketLabel })
		if at < 0 {
			return // All metrics of a family have the same labels.
		}

		if label := m.Label[at]; bucket.ValidName(label.GetValue()) { // Other values name groups of buckets.
			m.Label = slices.Clone(m.Label) // All scrapes share the original.
			m.Label[at] = &dto.LabelPair{Name: label.Name, Value: new(n.redact(label.GetValue()))}
		}
	}

	// The original order would reveal how the hidden names are sorted.
	slices.SortStableFunc(family.Metric, func(a, b *dto.Metric) int {
		return strings.Compare(a.Label[at].GetValue(), b.Label[at].GetValue())
	})
}
