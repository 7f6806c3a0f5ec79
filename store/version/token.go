package version

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"strings"
)

const (
	tokenVersion = 2
	macBytes     = 16

	maxDotBytes  = 8 + binary.MaxVarintLen64
	maxBodyBytes = 2 + MaxEntries*maxDotBytes
	maxRawBytes  = 1 + maxBodyBytes + macBytes
)

// MaxTokenBytes is the length of the longest token that [Sealer.Seal] makes and
// [Sealer.Open] reads. A token about three replicas has about 70 bytes.
const MaxTokenBytes = (maxRawBytes*8 + 5) / 6

// ErrToken is wrapped by every error of [Sealer.Open].
var ErrToken = errors.New("version: bad context token")

// tokenEncoding refuses loose bits at the end, so that a context has one token.
var tokenEncoding = base64.RawURLEncoding.Strict()

// Sealer makes and reads tokens under the secret that all members of a cluster share. It is
// not safe for concurrent use, but worth reusing: making one costs more than sealing a token.
type Sealer struct {
	hmac hash.Hash
	buf  []byte
}

// NewSealer returns a Sealer for a secret.
func NewSealer(secret []byte) *Sealer { return &Sealer{hmac: hmac.New(sha256.New, secret)} }

// Seal makes the opaque token of what a client has seen of one key: base64url,
// without padding, of a version byte, the encoding of seen and a MAC. A vector of
// more than [MaxEntries] dots is sealed as one that has seen less.
func (s *Sealer) Seal(bucket, key string, seen Vector) string {
	seen = seen.narrowed()
	raw := make([]byte, 0, 1+SizeVector(seen)+macBytes)
	raw = AppendVector(append(raw, tokenVersion), seen)
	raw = append(raw, s.mac(bucket, key, raw)...)
	return tokenEncoding.EncodeToString(raw)
}

// Open reads a token that [Sealer.Seal] made with the same secret, bucket and key.
// The empty token has seen nothing. The errors wrap [ErrToken] and say
// what is wrong and what to do; they hold nothing secret and nothing of the
// token.
func (s *Sealer) Open(bucket, key, token string) (Vector, error) {
	if token == "" {
		return nil, nil
	}
	if len(token) > MaxTokenBytes {
		return nil, fmt.Errorf("%w: too long: %d bytes, at most %d; pass on a token exactly as it was received",
			ErrToken, len(token), MaxTokenBytes)
	}
	raw, err := tokenEncoding.DecodeString(token)
	if err != nil || strings.ContainsAny(token, "\r\n") { // the decoder skips line breaks
		return nil, malformed("not base64url")
	}
	if len(raw) < 1+1+macBytes {
		return nil, malformed("too short")
	}
	if raw[0] != tokenVersion {
		return nil, fmt.Errorf("%w: unknown version %d; a newer node may have issued it: read the key again",
			ErrToken, raw[0])
	}
	signed, mac := raw[:len(raw)-macBytes], raw[len(raw)-macBytes:]
	if !hmac.Equal(mac, s.mac(bucket, key, signed)) {
		return nil, fmt.Errorf("%w: was not issued for this key; pass the token of the latest answer about this very key in this cluster",
			ErrToken)
	}
	seen, rest, err := DecodeVector(signed[1:])
	if err != nil || len(rest) != 0 {
		return nil, malformed("its content cannot be read")
	}
	return seen, nil
}

func malformed(reason string) error {
	return fmt.Errorf("%w: malformed: %s; pass on a token exactly as it was received", ErrToken, reason)
}

// mac authenticates the version byte and body in signed for one key.
// Bucket and key go in with their lengths: keys may hold any byte, and without
// a length a token for the key "k" + x would also be one for the key "k" with
// x in front of its body. The result is valid until the next call.
func (s *Sealer) mac(bucket, key string, signed []byte) []byte {
	s.buf = binary.BigEndian.AppendUint64(s.buf[:0], uint64(len(bucket)))
	s.buf = binary.BigEndian.AppendUint64(s.buf, uint64(len(key)))
	s.buf = append(append(append(s.buf, bucket...), key...), signed...)
	s.hmac.Reset()
	s.hmac.Write(s.buf)
	return s.hmac.Sum(s.buf[:0])[:macBytes]
}
