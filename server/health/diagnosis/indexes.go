package diagnosis

import "cmp"

// A PausedIndex is an index whose build lacks room, in its bucket's quota or else on the disk.
type PausedIndex struct {
	// Bucket and Name are empty if they are confidential.
	Bucket, Name string
	ExceedsQuota bool
}

// checkIndexes reports each paused index once, with the first node that has paused it.
func (ev *evaluation) checkIndexes() {
	isReported := map[string]bool{}
	for _, n := range ev.reporters {
		p := n.report.PausedIndex
		if p == nil {
			continue
		}

		subject := "an index"
		if p.Name != "" {
			subject = "the index " + p.Name + " of bucket " + p.Bucket
		}
		if isReported[subject] {
			continue
		}
		isReported[subject] = true

		cause, remedy := "the disk of "+n.Name+" has too little room", "Free disk space"
		if p.ExceedsQuota {
			cause, remedy = "it would fill the bucket's quota", "Raise the quota with --max-bytes"
		}

		ev.addFinding(indexBuildPaused, subject, "The build of %s has paused, because %s.", subject, cause).
			withImpact("Its queries fail until enough nodes have built it. Writes continue.").
			withStep(remedy+", and the build resumes. Or drop the index:",
				"starling bucket update "+cmp.Or(p.Bucket, "BUCKET")+" --drop-index "+cmp.Or(p.Name, "INDEX"))
	}
}
