package httpapi

import (
	"strings"
	"sync"

	"starling/store/version"
)

// sealer remembers its secret, because one process may run nodes of several clusters.
type sealer struct {
	*version.Sealer
	secret string
}

var sealers sync.Pool

// takeSealer returns a sealer for the caller alone, who puts it back into sealers.
func takeSealer(secret []byte) *sealer {
	if s, ok := sealers.Get().(*sealer); ok && s.secret == string(secret) {
		return s
	}
	return &sealer{version.NewSealer(secret), string(secret)}
}

// openToken opens a token about a key of the request's bucket. One that is about
// an incarnation that is gone is a context of nothing: what it has seen is not
// there to be superseded, and everything there is newer.
func (q *keyRequest) openToken(key, token string) (version.Vector, error) {
	stored := q.bucket
	if incarnation, sealed, later := strings.Cut(token, incarnationMark); later {
		stored, token = q.bucket+incarnationMark+incarnation, sealed
	}
	s := takeSealer(q.cluster.Settings.Secret[:])
	defer sealers.Put(s)
	c, err := s.Open(stored, key, token)
	if err != nil || stored != q.stored {
		return nil, err
	}
	return c, nil
}

// incarnationMark stands between a bucket's name and its incarnation where objects
// are stored, and between the incarnation and the rest in a token.
const incarnationMark = "~"

// sealToken is the token of what a caller has seen of a key, by the stored name of
// its bucket. It tells its incarnation, so that it is known when that is gone.
func sealToken(secret []byte, stored, key string, c version.Vector) string {
	s := takeSealer(secret)
	defer sealers.Put(s)
	token := s.Seal(stored, key, c)
	if _, incarnation, later := strings.Cut(stored, incarnationMark); later {
		return incarnation + incarnationMark + token
	}
	return token
}

// sealToken is the token about a key of the request's bucket.
func (q *keyRequest) sealToken(key string, c version.Vector) string {
	return sealToken(q.cluster.Settings.Secret[:], q.stored, key, c)
}
