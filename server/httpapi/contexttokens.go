package httpapi

import (
	"strings"
	"sync"

	"starling/store/datatype"
	"starling/store/object"
	"starling/store/version"
)

// sealer is a pooled [version.Sealer], which encodes and authenticates context tokens. It records
// the cluster secret that it was created with, because one process may run nodes of several
// clusters.
type sealer struct {
	*version.Sealer
	secret string
}

var sealers sync.Pool

// takeSealer returns a sealer for the caller's exclusive use. The caller should return it to
// sealers afterwards.
func takeSealer(secret []byte) *sealer {
	if s, ok := sealers.Get().(*sealer); ok && s.secret == string(secret) {
		return s
	}
	return &sealer{version.NewSealer(secret), string(secret)}
}

// openToken verifies and decodes a context token for a key in the request's bucket. If the bucket
// was dropped after the token was issued, it returns an empty context, because the versions that
// the token refers to no longer exist.
func (q *keyRequest) openToken(key, token string) (version.Vector, *object.Basis, error) {
	stored := q.bucket
	if incarnation, sealed, hasIncarnation := strings.Cut(token, incarnationMark); hasIncarnation {
		stored, token = q.bucket+incarnationMark+strings.Replace(incarnation, "-", "!", 1), sealed
	}

	s := takeSealer(q.cluster.Settings.Secret[:])
	defer sealers.Put(s)

	c, basis, err := s.Open(stored, key, token)
	if err != nil || stored != q.stored {
		return nil, nil, err
	}
	// The bucket may have had another mode when the token was issued.
	if !q.record.Properties.Mode.HasContextDigests() {
		c = c.WithDigests(nil)
	}
	if q.record.Properties.Mode != datatype.Siblings {
		basis = nil
	}

	return c, object.DecodeBasis(basis), nil
}

// incarnationMark separates a bucket's name from its incarnation in a stored name. In a token, it
// separates the incarnation from the sealed context.
const incarnationMark = "~"

// sealToken encodes c and its basis as a context token for a key in the bucket with the given
// stored name. The token includes the bucket's incarnation, so that openToken can recognize tokens
// from a dropped incarnation.
func sealToken(secret []byte, stored, key string, c version.Vector, basis *object.Basis) string {
	s := takeSealer(secret)
	defer sealers.Put(s)
	token := s.Seal(stored, key, c, basis.Encode()...)
	if _, incarnation, hasIncarnation := strings.Cut(stored, incarnationMark); hasIncarnation {
		// A partition delimiter follows "!", which is not in the alphabet of tokens.
		return strings.Replace(incarnation, "!", "-", 1) + incarnationMark + token
	}
	return token
}

// sealToken encodes c and its basis as a context token for a key in the request's bucket.
func (q *keyRequest) sealToken(key string, c version.Vector, basis *object.Basis) string {
	return sealToken(q.cluster.Settings.Secret[:], q.stored, key, c, basis)
}
