package httpapi

import (
	"context"
	"fmt"
	"net/http"
	"regexp"
	"strconv"
	"strings"

	"starling/client"
	"starling/coordinator"
	"starling/internal/words"
	"starling/store/datatype"
	"starling/store/datatype/register"
)

// Problem kinds for linearizable buckets.
var (
	kindCondition = &problemKind{412, "condition-failed", "The condition was not met", false}
	kindForgotten = &problemKind{409, "outcome-forgotten", "The outcome of an earlier attempt is no longer known",
		false}
	kindInDoubt   = &problemKind{503, "in-doubt", "The latest write may have been lost", true}
	kindContended = &problemKind{503, "contended", "Too many concurrent requests for the key", true}
)

// suffixedTag matches an ETag to which a proxy has appended the content coding, as Apache httpd and
// Caddy do.
var suffixedTag = regexp.MustCompile(`^"([\w-]{1,32}?)([-:;]+(?:gzip|br|zstd|deflate))"$`)

func (b *bucketInfo) isLinearizable() bool { return b.record.Properties.Mode == datatype.Linearizable }

// readCondition parses the If-Match and If-None-Match headers into q.condition. It skips
// If-None-Match on a read, where that header requests a 304 response instead.
func (q *keyRequest) readCondition() (p *problem) {
	q.condition.Match, p = q.readMatch(hIfMatch)
	if p != nil || !q.op.isWrite() {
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
		return m, badHeader(name,
			name+
				" applies to a single key and cannot be used with a batch. In a bucket with conflicts=linearizable, "+
				"each operation's context acts as its condition.")
	case !q.isLinearizable():
		return m, badHeader(name, fmt.Sprintf(
			"%s requires a bucket with conflicts=linearizable, but %s has conflicts=%s. "+
				"Its replicas accept writes independently, so no node can check a condition. "+
				"Create a bucket with \"starling bucket create NAME --conflicts linearizable\", "+
				"or send the X-Starling-Context of your last read instead.",
			name, q.bucket, q.record.Properties.Mode))
	case q.hasContext && q.op.isWrite():
		return m, badHeader(name,
			hContext+" and "+name+" cannot be used together, because both are conditions in a linearizable bucket.")
	}

	list := strings.Join(lines, ",")
	if list == "*" {
		return register.Match{Any: true}, nil
	}

	for item := range strings.SplitSeq(list, ",") {
		// RFC 9110 requires strong comparison for If-Match, but a proxy that compresses a response
		// marks its ETag as weak. The tag still names exactly one version of the key.
		tag := strings.TrimPrefix(strings.TrimSpace(item), "W/")
		if len(tag) < 2 || tag[0] != '"' || tag[len(tag)-1] != '"' || len(m.Versions) == register.MaxVersions {
			return m, badHeader(name, fmt.Sprintf(
				`%s must be * or a list of up to %d quoted ETags, such as "4294967552".`,
				name, register.MaxVersions))
		}
		if suffixed := suffixedTag.FindStringSubmatch(tag); suffixed != nil {
			return m, badHeader(name, fmt.Sprintf(
				`A proxy that compresses responses has appended %q to the ETag in %s, so it can never match. `+
					`Send "%s" instead, or configure the proxy not to change ETags.`,
				suffixed[2], name, suffixed[1]))
		}

		n, _ := strconv.ParseUint(tag[1:len(tag)-1], 10, 64)
		if versionTag(register.Ballot(n)) != tag {
			n = 0 // Version 0 never matches.
		}
		m.Versions = append(m.Versions, register.Ballot(n))
	}

	return m, nil
}

// versionTag returns the ETag for version v of a register.
func versionTag(v register.Ballot) string { return `"` + strconv.FormatUint(uint64(v), 10) + `"` }

func setFence(h http.Header, fence register.Ballot) {
	if fence != 0 {
		h[hFence] = []string{strconv.FormatUint(uint64(fence), 10)}
	}
}

func conditionFailed(found *coordinator.ConditionError) *problem {
	if found.Version == 0 {
		return kindCondition.new("The condition was not met: the key has no value. Nothing was written.")
	}

	tag := versionTag(found.Version)
	return &problem{
		kind:   kindCondition,
		etag:   tag,
		fence:  found.Fence,
		detail: "The condition was not met: the key's current ETag is " + tag + ". Nothing was written.",
	}
}

func (s *Server) acceptLoss(w http.ResponseWriter, r *http.Request) *problem {
	if s.opts.Cluster.View() == nil {
		return s.notReady(opAdmin)
	}

	done, p := s.acquireFanOut()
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
		s.opts.Logger.Warn("data loss was accepted by an administrator",
			"partitions", partitions, "from", r.RemoteAddr)
		s.recordAction(r, "accepted the loss in %s", words.Count(partitions, "partition"))
	}

	return respondNoStore(w, client.AcceptedLoss{
		Partitions: partitions,
		Pending:    nodeNames(s.opts.Cluster.Map(), pending),
	})
}
