package httpapi

import (
	"fmt"
	"strconv"
	"strings"

	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
	"starling/store/datatype"
	"starling/store/datatype/register"
)

func (b *bucketInfo) isLinearizable() bool { return b.record.Properties.Mode == datatype.Linearizable }

// readCondition parses the If-Match and If-None-Match headers into q.condition. It skips
// If-None-Match on a read, where that header requests a 304 response instead.
func (q *keyRequest) readCondition() (p *problem.Problem) {
	q.condition.Match, p = q.readMatch(hIfMatch)
	if p != nil || !q.op.IsWrite() {
		return p
	}
	q.condition.NoneMatch, p = q.readMatch(hIfNoneMatch)
	return p
}

func (q *keyRequest) readMatch(name string) (m register.Match, _ *problem.Problem) {
	lines, given := q.r.Header[name]
	switch {
	case !given:
		return m, nil
	case q.op == op.Batch:
		return m, problem.BadHeader(name,
			name+
				" applies to a single key and cannot be used with a batch. In a bucket with conflicts=linearizable, "+
				"each operation's context acts as its condition.")
	case !q.isLinearizable():
		return m, problem.BadHeader(name, fmt.Sprintf(
			"%s requires a bucket with conflicts=linearizable, but %s has conflicts=%s. "+
				"Its replicas accept writes independently, so no node can check a condition. "+
				"Create a bucket with \"starling bucket create NAME --conflicts linearizable\", "+
				"or send the X-Starling-Context of your last read instead.",
			name, q.bucket, q.record.Properties.Mode))
	case q.hasContext && q.op.IsWrite():
		return m, problem.BadHeader(name,
			hContext+" and "+name+" cannot be used together, because both are conditions in a linearizable bucket.")
	}

	list := strings.Join(lines, ",")
	if list == "*" {
		return register.Match{Any: true}, nil
	}

	for item := range strings.SplitSeq(list, ",") {
		// RFC 9110 requires strong comparison for If-Match, but a proxy that compresses a response
		// marks its ETag as weak, or appends a suffix. The tag still names exactly one version.
		tag := strings.TrimPrefix(strings.TrimSpace(item), "W/")
		if len(tag) < 2 || tag[0] != '"' || tag[len(tag)-1] != '"' || len(m.Versions) == register.MaxVersions {
			return m, problem.BadHeader(name, fmt.Sprintf(
				`%s must be * or a list of up to %d quoted ETags, such as "4294967552".`,
				name, register.MaxVersions))
		}

		tag = wire.SuffixedTag.ReplaceAllString(tag, `"$1"`)
		n, _ := strconv.ParseUint(tag[1:len(tag)-1], 10, 64)
		if problem.VersionTag(register.Ballot(n)) != tag {
			n = 0 // Version 0 never matches.
		}
		m.Versions = append(m.Versions, register.Ballot(n))
	}

	return m, nil
}
