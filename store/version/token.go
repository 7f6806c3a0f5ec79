package version

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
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
	tokenVersion = 3
	macBytes     = 16

	maxDotBytes  = 8 + binary.MaxVarintLen64
	maxBodyBytes = 4 + MaxEntries*maxDotBytes
	maxRawBytes  = 1 + maxBodyBytes + macBytes
)

// MaxTokenBytes is the maximum length of a token that [Sealer.Seal] produces or [Sealer.Open]
// accepts. A typical token for three replicas is about 70 bytes.
const MaxTokenBytes = (maxRawBytes*8 + 5) / 6

// ErrToken is wrapped by every error that [Sealer.Open] returns.
var ErrToken = errors.New("version: bad context token")

// tokenEncoding rejects non-zero padding bits, so that each context has exactly one valid token.
var tokenEncoding = base64.RawURLEncoding.Strict()

// Sealer creates and verifies context tokens using the cluster's shared secret. It is not safe for
// concurrent use. Callers should reuse a Sealer, because creating one costs more than sealing a
// token.
//
// A token is encrypted, because its holder could otherwise test guesses of a value against its
// digests. The MAC of the plaintext is also the IV for AES-CTR, so a context has exactly one token.
// This is the SIV construction; see Rogaway and Shrimpton, "A Provable-Security Treatment of the
// Key-Wrap Problem" (EUROCRYPT 2006), section 4.
type Sealer struct {
	hmac  hash.Hash
	block cipher.Block
	// These buffers are reused for the bytes of a token, and for the input of the MAC and the text.
	raw, buf []byte
}

// NewSealer returns a Sealer whose keys are derived from secret.
func NewSealer(secret []byte) *Sealer {
	const keyBytes = 32

	// Both calls fail only for invalid key lengths.
	keys, _ := hkdf.Key(sha256.New, secret, nil, "starling context token", 2*keyBytes)
	block, _ := aes.NewCipher(keys[:keyBytes])

	return &Sealer{hmac: hmac.New(sha256.New, keys[keyBytes:]), block: block}
}

// Seal returns an opaque token that encodes a client's context for one key. The token is the
// unpadded base64url encoding of a version byte, the encrypted body and a MAC. The body holds seen,
// its digests and the attachment. If seen has more than [MaxEntries] dots, the token covers only a
// subset of it. The attachment is opaque, and is omitted if it does not fit.
func (s *Sealer) Seal(bucket, key string, seen Vector, attachment ...byte) string {
	seen = seen.truncated()
	raw := AppendVector(append(s.raw[:0], tokenVersion), seen.WithDigests(nil))
	raw = appendDigests(raw, seen.Digests())
	if len(raw)+len(attachment) <= maxBodyBytes {
		raw = append(raw, attachment...)
	}

	return s.encrypt(bucket, key, raw)
}

// encrypt returns the token for raw, which is a version byte and a body. It overwrites raw.
func (s *Sealer) encrypt(bucket, key string, raw []byte) string {
	mac := s.mac(bucket, key, raw)
	cipher.NewCTR(s.block, mac).XORKeyStream(raw[1:], raw[1:])

	s.raw = append(raw, mac...)
	s.buf = tokenEncoding.AppendEncode(s.buf[:0], s.raw)
	return string(s.buf)
}

// Open verifies and decodes a token that [Sealer.Seal] created with the same secret, bucket and
// key. An empty token yields an empty vector. Errors wrap [ErrToken] and contain neither secrets
// nor the token's content.
func (s *Sealer) Open(bucket, key, token string) (seen Vector, attachment []byte, err error) {
	if token == "" {
		return nil, nil, nil
	}
	if len(token) > MaxTokenBytes {
		return nil, nil, fmt.Errorf("%w: too long: %d bytes (limit %d); send the token exactly as it was received",
			ErrToken, len(token), MaxTokenBytes)
	}

	raw, err := tokenEncoding.DecodeString(token)
	if err != nil || strings.ContainsAny(token, "\r\n") { // the base64 decoder would silently skip line breaks
		return nil, nil, malformed("not base64url")
	}
	if len(raw) < 1+1+macBytes {
		return nil, nil, malformed("too short")
	}
	if raw[0] != tokenVersion {
		return nil, nil, fmt.Errorf("%w: unknown version %d; another release may have issued it: read the key again",
			ErrToken, raw[0])
	}

	signed, mac := raw[:len(raw)-macBytes], raw[len(raw)-macBytes:]
	cipher.NewCTR(s.block, mac).XORKeyStream(signed[1:], signed[1:])
	if !hmac.Equal(mac, s.mac(bucket, key, signed)) {
		return nil, nil, fmt.Errorf(
			"%w: token was not issued for this key; "+
				"use the token from the latest response for this key in this cluster",
			ErrToken)
	}

	seen, rest, err := DecodeVector(signed[1:])
	digests, attachment, ok := decodeDigests(rest)
	if err != nil || !ok {
		return nil, nil, malformed("invalid version vector")
	}
	return seen.WithDigests(digests), attachment, nil
}

func malformed(reason string) error {
	return fmt.Errorf("%w: malformed: %s; send the token exactly as it was received", ErrToken, reason)
}

// mac returns the MAC of signed (the version byte and body of a token) for one key. The result is
// valid until the next call.
//
// The lengths of bucket and key are included because keys may contain any byte. Without them, a
// token for the key "k"+x would also be valid for the key "k" with x prepended to its body.
func (s *Sealer) mac(bucket, key string, signed []byte) []byte {
	s.buf = binary.BigEndian.AppendUint64(s.buf[:0], uint64(len(bucket)))
	s.buf = binary.BigEndian.AppendUint64(s.buf, uint64(len(key)))
	s.buf = append(append(append(s.buf, bucket...), key...), signed...)
	s.hmac.Reset()
	s.hmac.Write(s.buf)
	return s.hmac.Sum(s.buf[:0])[:macBytes]
}
