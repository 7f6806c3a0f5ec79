package httpapi

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"starling/client"
	"starling/coordinator"
	"starling/internal/words"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/version"
)

// The problems of linearizable buckets.
var (
	kindCondition = kind{412, "condition-failed", "The condition does not hold", false}
	kindForgotten = kind{409, "outcome-forgotten", "The outcome of an earlier try is no longer known", false}
	kindInDoubt   = kind{503, "in-doubt", "The latest write may have been lost", true}
	kindContended = kind{503, "contended", "Too many requests compete for the key", true}
)

func (b *inBucket) linearizable() bool { return b.record.Properties.Mode == datatype.Linearizable }

// readCondition reads If-Match and If-None-Match, but for the latter on a read, which asks for a 304.
func (q *keyRequest) readCondition() (p *problem) {
	if q.condition.Match, p = q.readMatch(hIfMatch); p != nil || !q.op.write() {
		return p
	}
	q.condition.NoneMatch, p = q.readMatch(hIfNoneMatch)
	return p
}

func (q *keyRequest) readMatch(name string) (m register.Match, _ *problem) {
	lines, given := q.r.Header[name]
	switch {
	case !given:
		return m, nil
	case q.op == opBatch:
		return m, badHeader(name, name+" is about one key. In a bucket with conflicts=linearizable, the context of an operation is its condition.")
	case !q.linearizable():
		return m, badHeader(name, fmt.Sprintf("%s needs a bucket with conflicts=linearizable, and %s has conflicts=%s: its replicas take writes independently, so no node can check a condition. "+
			`Create one with "starling bucket create NAME --conflicts linearizable", or give the X-Starling-Context of the last read here.`, name, q.bucket, q.record.Properties.Mode))
	case q.given && q.op.write():
		return m, badHeader(name, "In this bucket "+hContext+" is a condition too: give either that or "+name+".")
	}
	list := strings.Join(lines, ",")
	if list == "*" {
		return register.Match{Any: true}, nil
	}
	for item := range strings.SplitSeq(list, ",") {
		tag, weak := strings.CutPrefix(strings.TrimSpace(item), "W/")
		if len(tag) < 2 || tag[0] != '"' || tag[len(tag)-1] != '"' || len(m.Versions) == register.MaxVersions {
			return m, badHeader(name, fmt.Sprintf(`%s takes * or up to %d ETags with their quotes, such as "4294967552".`, name, register.MaxVersions))
		}
		n, _ := strconv.ParseUint(tag[1:len(tag)-1], 10, 64)
		if versionTag(register.Ballot(n)) != tag || weak && name == hIfMatch {
			n = 0 // which matches nothing
		}
		m.Versions = append(m.Versions, register.Ballot(n))
	}
	return m, nil
}

// contextCondition is what a write's context asks of a register. Where another bucket would
// keep a sibling, the write is refused.
func (b *inBucket) contextCondition(seen version.Vector, given bool) register.Condition {
	if !given || !b.linearizable() {
		return register.Condition{}
	}
	return register.Unchanged(register.BallotsOf(seen).Accepted)
}

// under names a write that has a condition: under another one it is another write.
func under(c register.Condition, op object.OpID) object.OpID {
	if !c.Given() {
		return op
	}
	b := append([]byte(nil), op[:]...)
	for _, m := range [...]register.Match{c.Match, c.NoneMatch} {
		b = append(strconv.AppendBool(b, m.Any), byte(len(m.Versions)))
		for _, v := range m.Versions {
			b = binary.BigEndian.AppendUint64(b, uint64(v))
		}
	}
	sum := sha256.Sum256(b)
	return object.OpID(sum[:])
}

// versionTag is the ETag of a register's value.
func versionTag(v register.Ballot) string { return `"` + strconv.FormatUint(uint64(v), 10) + `"` }

func setFence(h http.Header, fence register.Ballot) {
	if fence != 0 {
		h[hFence] = []string{strconv.FormatUint(uint64(fence), 10)}
	}
}

func conditionFailed(found *coordinator.ConditionError) *problem {
	if found.Version == 0 {
		return &problem{kind: &kindCondition, detail: "The key has no value now. Nothing was written."}
	}
	tag := versionTag(found.Version)
	return &problem{kind: &kindCondition, etag: tag, fence: found.Fence, detail: "The key now has a value with the ETag " + tag + ". Nothing was written."}
}

// mayBecomeLinearizable refuses a bucket that has keys, because they would be left behind in its
// old incarnation. [Buckets.ChangeBuckets] checks that again with writes suspended; this check spares
// a bucket that is in use the suspension.
func (s *Server) mayBecomeLinearizable(ctx context.Context, was bucket.Record) *problem {
	if s.opts.Lists == nil {
		return notOffered()
	}
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	empty, err := coordinator.Empty(ctx, s.opts.Lists.List, was.StoredName(), coordinator.LevelQuorum)
	switch now := s.opts.Cluster.Map(); {
	case now.Buckets.Find(was.Name).Declared: // somebody else was quicker
		return nil
	case err != nil:
		return s.problemOf(err, false, now)
	case !empty:
		return &problem{kind: &kindMode, detail: fmt.Sprintf(
			"The bucket %s has keys, and only an empty one can become linearizable: drop it first, or import its export into another. Nothing changed.", was.Name)}
	}
	return nil
}

func (s *Server) acceptLoss(w http.ResponseWriter, r *http.Request) *problem {
	switch {
	case crossOrigin.Check(r) != nil:
		return &problem{kind: &kindOrigin, detail: "A page of another origin must not accept a loss. Nothing changed."}
	case s.opts.Cluster.View() == nil:
		return s.notReady(opAdmin)
	case s.opts.Buckets == nil:
		return notOffered()
	}
	done, p := s.diagnose()
	if p != nil {
		return p
	}
	defer done()
	ctx, cancel := context.WithTimeout(r.Context(), changeTimeout)
	defer cancel()
	partitions, pending, err := s.opts.Buckets.AcceptLoss(ctx)
	if err != nil {
		return s.problemOf(err, false, s.opts.Cluster.Map())
	}
	if partitions > 0 {
		s.opts.Logger.Warn("api: a loss of data was accepted", "partitions", partitions, "from", r.RemoteAddr)
		s.acted(r, "accepted the loss in %s", words.Count(partitions, "partition"))
	}
	return answerFresh(w, client.AcceptedLoss{Partitions: partitions, Pending: nodeNames(s.opts.Cluster.Map(), pending)})
}
