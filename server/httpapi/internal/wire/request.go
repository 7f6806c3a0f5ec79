package wire

import (
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"time"

	"starling/client"
	"starling/internal/trace"
	"starling/internal/words"
	"starling/server/httpapi/internal/problem"
	"starling/store/bucket"
)

// CheckConfirm returns nil if the "confirm" query parameter equals name. Otherwise it returns a
// problem whose detail begins with reason.
func CheckConfirm(r *http.Request, name, reason string) *problem.Problem {
	if query := r.URL.Query(); query.Has("confirm") && query.Get("confirm") == name {
		return nil
	}
	return problem.BadParameter("confirm", fmt.Sprintf(
		"%s, so it requires ?confirm=%s. If you meant to address a key, your HTTP client has removed \".\" or \"..\" "+
			"from the path: send the path unchanged, or use a batch. Nothing changed.",
		reason, url.QueryEscape(problem.Truncate(name))))
}

// IfLinked returns a clause that states the effect on a linked bucket's other sites, or "" if the
// bucket is not linked. effect must end with a preposition.
func IfLinked(r bucket.Record, effect string) string {
	if names := r.Link.PeerNames(); len(names) > 0 {
		sites := words.ChooseForm(len(names), "site", "sites")
		return " and " + effect + " the other " + sites + " (" + words.List(names) + ")"
	}
	return ""
}

// ParseKeyPath extracts the bucket and key from a path of the form prefix{bucket}middle{key…}. It
// uses the raw path, as the router does. URL.EscapedPath is not suitable: it re-encodes a path that
// contains unescaped non-ASCII bytes, which turns %2F into a slash.
func ParseKeyPath(u *url.URL, prefix, middle string) (bucket, key string, _ *problem.Problem) {
	rawBucket, rawKey, _ := strings.Cut(strings.TrimPrefix(RawPath(u), prefix), middle)
	bucket, p := parseBucket(rawBucket)
	if p != nil {
		return "", "", p
	}

	key, err := url.PathUnescape(rawKey)
	if err != nil {
		return "", "", problem.KindKey.New("The key is not percent-encoded correctly.")
	}

	if key == "" || len(key) > client.MaxKeyBytes {
		return "", "", problem.KindKey.Newf(
			"The key has %d bytes after percent-decoding, but must have between 1 and %d.",
			len(key), client.MaxKeyBytes)
	}

	return bucket, key, nil
}

// ParseBucketPath extracts the bucket from a path of the form prefix{bucket}suffix. See
// [ParseKeyPath].
func ParseBucketPath(u *url.URL, prefix, suffix string) (string, *problem.Problem) {
	return parseBucket(strings.TrimSuffix(strings.TrimPrefix(RawPath(u), prefix), suffix))
}

// ParseIndexPath extracts the bucket and the index from a path that has matched the route
// /v1/buckets/{bucket}/indexes/{index}/ACTION.
func ParseIndexPath(u *url.URL) (bucketName, index string, p *problem.Problem) {
	rawBucket, rest, _ := strings.Cut(strings.TrimPrefix(RawPath(u), "/v1/buckets/"), "/indexes/")
	if bucketName, p = parseBucket(rawBucket); p != nil {
		return "", "", p
	}

	rawIndex, _, _ := strings.Cut(rest, "/")
	index, err := url.PathUnescape(rawIndex)
	if err != nil || !bucket.ValidName(index) {
		return "", "", problem.KindNoIndex.Newf(
			"Invalid index name %q: must be 1 to %d characters from A-Z a-z 0-9 . _ -",
			problem.Truncate(rawIndex), bucket.MaxNameBytes)
	}
	return bucketName, index, nil
}

func parseBucket(raw string) (string, *problem.Problem) {
	bucket, err := url.PathUnescape(raw)
	if err != nil || !ValidBucket(bucket) {
		return "", problem.KindBucket.Newf(
			"Invalid bucket name %q: must be 1 to %d characters from A-Z a-z 0-9 . _ -",
			problem.Truncate(raw), client.MaxBucketBytes)
	}

	return bucket, nil
}

// ValidBucket reports whether name is a valid name for a bucket or a trace.
func ValidBucket(name string) bool { return bucket.ValidName(name) }

// RawPath returns the path as the client sent it, without decoding.
func RawPath(u *url.URL) string {
	if u.RawPath != "" {
		return u.RawPath
	}
	return u.EscapedPath()
}

// SplitPair splits name=value and percent-decodes both parts.
func SplitPair(pair string) (name, value string, _ *problem.Problem) {
	name, value, _ = strings.Cut(pair, "=")
	if !strings.ContainsAny(pair, "%+;") {
		return problem.Truncate(name), value, nil
	}

	decodedName, err := url.QueryUnescape(name)
	if err != nil || strings.Contains(pair, ";") {
		return "", "", problem.BadParameter(problem.Truncate(name), fmt.Sprintf(
			"The query part %q is malformed. Parameters must be percent-encoded name=value pairs separated by &.",
			problem.Truncate(pair)))
	}

	value, err = url.QueryUnescape(value)
	if err != nil {
		return "", "", problem.BadParameter(problem.Truncate(decodedName),
			fmt.Sprintf("The value of %q is not percent-encoded correctly.", problem.Truncate(decodedName)))
	}
	return problem.Truncate(decodedName), value, nil
}

// MatchesETag reports whether the If-None-Match header is "*" or contains etag. It uses weak
// comparison (RFC 9110, section 13.1.2), and ignores a content coding that a proxy has appended to
// a tag. Such a tag would otherwise never match, so a client's loop would spin instead of waiting.
func MatchesETag(header []string, etag string) bool {
	etag = strings.TrimPrefix(etag, "W/")
	for _, line := range header {
		for line != "" {
			line = strings.TrimLeft(line, " \t,")
			if strings.HasPrefix(line, "*") {
				return true
			}

			line = strings.TrimPrefix(line, "W/")
			if !strings.HasPrefix(line, `"`) {
				break // This is not an entity tag, so the rest of the line cannot be parsed.
			}

			end := strings.IndexByte(line[1:], '"')
			if end < 0 {
				break
			}

			tag := line[:end+2]
			if tag == etag {
				return true
			}
			unclosed := strings.TrimSuffix(etag, `"`)
			if strings.HasPrefix(tag, unclosed) && SuffixedTag.ReplaceAllString(tag, `"$1"`) == etag {
				return true
			}
			line = line[end+2:]
		}
	}

	return false
}

// SuffixedTag matches an ETag to which a proxy has appended the content coding, as Apache httpd and
// Caddy do.
var SuffixedTag = regexp.MustCompile(`^"([\w-]{1,32}?)([-:;]+(?:gzip|br|zstd|deflate))"$`)

// MaxTTL is the longest TTL of a value or a bucket.
const MaxTTL = 10 * 365 * 24 * time.Hour

// TraceHeader is the header that enables tracing for a request. Its value is the name under which
// the trace is stored.
const TraceHeader = "X-Starling-Trace"

// TraceNameRule is the error detail for an invalid trace name. Trace names follow the same rules as
// bucket names.
var TraceNameRule = fmt.Sprintf("A trace name must be 1 to %d characters from A-Z a-z 0-9 . _ -", client.MaxBucketBytes)

// TraceParent returns the span in the Traceparent header, or zero if there is no valid one.
func TraceParent(r *http.Request) trace.Parent { return trace.ParseParent(r.Header["Traceparent"]) }
