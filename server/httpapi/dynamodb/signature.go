package dynamodb

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"starling/server/auth"
	"starling/server/httpapi/internal/problem"
)

// This file checks AWS Signature Version 4. The SDKs can only sign, and not verify.

const (
	algorithm  = "AWS4-HMAC-SHA256"
	dateHeader = "X-Amz-Date"
	dateLayout = "20060102T150405Z"
	// maxSignatureAge is the difference between the clocks that AWS allows.
	maxSignatureAge = 15 * time.Minute
)

// A signature is the content of an Authorization header.
type signature struct {
	keyID string
	// scope holds the day, the region, the service and a fixed word.
	scope   []string
	headers []string
	value   string
}

// parseSignature returns false if r has no well-formed signature.
func parseSignature(r *http.Request) (s signature, ok bool) {
	fields, isSigned := strings.CutPrefix(r.Header.Get("Authorization"), algorithm+" ")
	for field := range strings.SplitSeq(fields, ",") {
		switch name, value, _ := strings.Cut(strings.TrimSpace(field), "="); name {
		case "Credential":
			parts := strings.SplitN(value, "/", 6)
			s.keyID, s.scope = parts[0], parts[1:]
		case "SignedHeaders":
			s.headers = strings.SplitN(value, ";", maxSignedHeaders)
		case "Signature":
			s.value = value
		}
	}
	return s, isSigned && len(s.scope) == 4 && s.value != ""
}

// maxSignedHeaders and the order of the names keep a client from making the node hash a long header
// many times.
const maxSignedHeaders = 64

// checkForm returns a description of the fault if s could not prove the request, whatever its
// secret is.
func (s *signature) checkForm(r *http.Request, now time.Time) (fault string) {
	date := r.Header.Get(dateHeader)
	signedAt, err := time.Parse(dateLayout, date)

	switch {
	case err != nil || s.scope[0] != date[:8]:
		return "The header " + dateHeader + " must have the time of the signature, on the day of its credential."
	case s.scope[2] != "dynamodb" || s.scope[3] != "aws4_request":
		return "Credential should be scoped to correct service: 'dynamodb'."
	case !slices.Contains(s.headers, "host") || !slices.Contains(s.headers, "x-amz-target"):
		return "The signature must cover the headers host and x-amz-target."
	case !slices.IsSorted(s.headers) || len(slices.Compact(slices.Clone(s.headers))) < len(s.headers):
		return "The signed headers must be sorted and distinct."
	case r.URL.RawQuery != "":
		return "A request must not have a query string."
	case now.Sub(signedAt).Abs() > maxSignatureAge: // The SDKs correct their clocks after this message.
		return "Signature expired: " + date + " is over 15 minutes from " + now.UTC().Format(dateLayout) + "."
	}
	return ""
}

// isMadeWith reports whether s is the signature of a request under a signing key.
func (s *signature) isMadeWith(key []byte, r *http.Request, body []byte) bool {
	canonical := append(make([]byte, 0, 1024), "POST\n/\n\n"...)
	for _, name := range s.headers {
		canonical = append(appendCanonicalValue(append(append(canonical, name...), ':'), r, name), '\n')
	}
	canonical = appendHash(append(canonical, "\n"+strings.Join(s.headers, ";")+"\n"...), body)

	text := algorithm + "\n" + r.Header.Get(dateHeader) + "\n" + strings.Join(s.scope, "/") + "\n"
	return hmac.Equal(hex.AppendEncode(nil, sign(key, appendHash([]byte(text), canonical))), []byte(s.value))
}

func appendCanonicalValue(dst []byte, r *http.Request, name string) []byte {
	switch name {
	case "host":
		return append(dst, r.Host...)
	case "content-length": // HTTP/2 and proxies need not keep this header as it was.
		return strconv.AppendInt(dst, r.ContentLength, 10)
	}

	for i, value := range r.Header.Values(name) {
		if i > 0 {
			dst = append(dst, ',')
		}
		dst = append(dst, strings.Join(strings.Fields(value), " ")...)
	}
	return dst
}

func appendHash(dst, text []byte) []byte {
	sum := sha256.Sum256(text)
	return hex.AppendEncode(dst, sum[:])
}

// signingKeys caches the keys that are derived from secrets, because deriving a key takes
// longer than the rest of a check. The zero value is ready to use.
type signingKeys struct {
	mu   sync.Mutex
	keys map[keyScope][]byte
}

type keyScope struct{ secret, day, region string }

const maxSigningKeys, maxCachedRegionBytes = 4096, 64

// of returns the key for a signature that has passed [signature.checkForm].
func (k *signingKeys) of(secret string, s *signature) []byte {
	scope := keyScope{secret, s.scope[0], s.scope[1]}
	k.mu.Lock()
	key := k.keys[scope]
	k.mu.Unlock()
	if key != nil {
		return key
	}

	key = []byte("AWS4" + secret)
	for _, part := range s.scope {
		key = sign(key, []byte(part))
	}

	k.mu.Lock()
	defer k.mu.Unlock()
	if k.keys == nil || len(k.keys) >= maxSigningKeys {
		k.keys = map[keyScope][]byte{}
	}
	if len(scope.region) <= maxCachedRegionBytes { // Clone, so as not to retain the whole header.
		k.keys[keyScope{secret, strings.Clone(scope.day), strings.Clone(scope.region)}] = key
	}
	return key
}

func sign(key, text []byte) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write(text)
	return mac.Sum(nil)
}

// beginAuthentication rejects a caller as far as that is possible without the body. It returns the
// signature that is left to check, or nil. A request without a signature may have any credential of
// Starling's own API.
func (c *call) beginAuthentication() (*signature, error) {
	g := c.api.gate
	s, isSigned := parseSignature(c.r)
	if !isSigned {
		if p := g.Identify(c, c.r, &c.caller); p != nil {
			return nil, errorOf(p)
		}
		return nil, nil
	}

	if p := g.CheckSigned(c.r, &c.caller); p != nil {
		return nil, errorOf(p)
	}
	if g.Guard.Certs() == nil {
		return nil, nil
	}

	if fault := s.checkForm(c.r, g.Now()); fault != "" {
		e := errorOf(g.Deny(&c.caller, problem.KindUnauthenticated, "malformed or expired signature", fault))
		e.Type = errorNamespace + "InvalidSignatureException"
		return nil, e
	}

	err := g.Guard.CheckAccessKey(&c.caller, s.keyID)
	if err != nil {
		g.Conns.RecordAuthResult(c, c.r, auth.ByAccessKey, false)
	}
	return &s, err
}

// finishAuthentication checks the result of beginAuthentication.
func (c *call) finishAuthentication(s *signature) error {
	if s == nil {
		return nil
	}

	g := c.api.gate
	isSignedBy := func(secret string) bool { return s.isMadeWith(c.api.keys.of(secret, s), c.r, c.body) }
	err := g.Guard.IdentifySigned(&c.caller, s.keyID, isSignedBy)
	g.Conns.RecordAuthResult(c, c.r, auth.ByAccessKey, err == nil)
	return err
}
