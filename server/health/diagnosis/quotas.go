package diagnosis

import (
	"cmp"
	"slices"
	"strings"

	"starling/internal/words"
)

// MaxQuotas limits [Sample].Quotas.
const MaxQuotas = 16

// quotaWarningShare is the share of a quota at which it is reported.
const quotaWarningShare = 0.8

// Quota describes the use of one quota in the whole cluster.
type Quota struct {
	// Bucket is empty if the name is confidential, or if IsUndeclared is true. The quota then
	// applies to all undeclared buckets together.
	Bucket       string
	IsUndeclared bool
	// Bytes is the use, and MaxBytes is the quota. If IsBookkeeping is true, they describe the
	// bucket's tombstones and records of retries instead.
	Bytes, MaxBytes int64
	IsBookkeeping   bool
}

func (q Quota) share() float64 { return float64(q.Bytes) / float64(max(1, q.MaxBytes)) }

func compareFullestFirst(a, b Quota) int { return cmp.Compare(b.share(), a.share()) }

// FullestQuotas returns the quotas that belong in a [Sample]. It modifies its argument.
func FullestQuotas(all []Quota) []Quota {
	all = slices.DeleteFunc(all, func(q Quota) bool { return q.share() < quotaWarningShare })
	slices.SortStableFunc(all, compareFullestFirst)
	return all[:min(len(all), MaxQuotas)]
}

// checkQuotas reports each quota that is nearly used up once, with the highest of the nodes'
// estimates. Of the buckets whose names are confidential, it reports the fullest.
func (ev *evaluation) checkQuotas() {
	var quotas []Quota
	for _, n := range ev.reporters {
		quotas = append(quotas, n.report.Quotas...)
	}
	slices.SortStableFunc(quotas, compareFullestFirst)

	isReported := map[string]bool{}
	for _, q := range quotas {
		subject, text, remedy := q.describe()
		if isReported[subject] {
			continue
		}
		isReported[subject] = true

		use, impact := percent(q.Bytes, q.MaxBytes), "At the quota, writes that would add data fail."
		if q.Bytes >= q.MaxBytes {
			use = "all"
			impact = "Writes that would add data fail. Reads and deletes still work."
		}

		first := "Delete data, or "
		if q.IsBookkeeping {
			text = strings.NewReplacer("its quota", "its limit", "their quota", "their limit").
				Replace(strings.TrimSuffix(text, ".")) + " for tombstones, expired values and records of retries."
			first = "Let the purge run, which needs all members and linked sites, or "
		}

		ev.addFinding(quotaSpaceLow, subject, text, use, words.Bytes(q.MaxBytes)).
			withImpact(impact).
			withStep(first+remedy+" if the disks have room. To see the use of each bucket:",
				"starling bucket ls")
	}
}

// describe returns the subject of the quota's finding, the format of its summary, and the change
// that would give the quota more room.
func (q Quota) describe() (subject, format, remedy string) {
	raise := `raise the quota with "starling bucket update ` + cmp.Or(q.Bucket, "BUCKET") + ` --max-bytes SIZE"`

	switch {
	case q.IsUndeclared:
		return "the undeclared buckets", "The undeclared buckets together use %s of their quota of %s.",
			"raise undeclared_max_bytes"
	case q.Bucket == "":
		return "a bucket", "A bucket uses %s of its quota of %s.", raise
	}
	return "bucket " + q.Bucket, "Bucket " + q.Bucket + " uses %s of its quota of %s.", raise
}
