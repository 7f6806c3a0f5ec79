package link

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"strings"
	"time"

	"starling/client/admin"
	"starling/internal/certs"
	"starling/internal/rpc"
	"starling/store/bucket"
)

// The purposes for which a site derives secrets. The first authenticates its requests to the other
// site. The second is part of an invitation, and authenticates the request that accepts it.
const (
	purposeCredential = "link-credential"
	purposeInvitation = "link-invitation"
)

// secret derives a secret for a link from the cluster's secret. It changes with the link's nonce.
func (s *Service) secret(purpose string, l *bucket.Link) string {
	key := s.opts.Cluster.Map().Settings.Secret
	mac := hmac.New(sha256.New, key[:])
	_, _ = fmt.Fprintf(mac, "%s %x %x", purpose, l.ID, l.Nonce) // Writes to a hash never fail.
	return base64.RawURLEncoding.EncodeToString(mac.Sum(nil))
}

func verifierOf(secret string) [sha256.Size]byte { return sha256.Sum256([]byte(secret)) }

// formatAuthorization returns the Authorization header of a request for the link with the given ID.
func formatAuthorization(linkID uint64, secret string) string {
	return fmt.Sprintf("Link %016x.%s", linkID, secret)
}

// hasAnonymousCallers reports whether the callers of Invite and Accept lack credentials. The HTTP
// API requires credentials for both at every level but "off".
func (s *Service) hasAnonymousCallers() bool { return s.opts.Certs.Level() == certs.Off }

// hasExpiredInvitation reports whether l has an open invitation that may no longer be accepted.
func (s *Service) hasExpiredInvitation(l *bucket.Link) bool {
	// The absolute value also ends an invitation that was issued while the clock was far ahead.
	age := s.opts.Now().Sub(time.UnixMilli(l.Invitation.IssuedMS)).Abs()
	return l.IsInviting &&
		(age >= admin.InvitationLifetime || l.Invitation.IsAnonymous && s.opts.Certs.Level() == certs.Require)
}

// Authenticate returns the record of the request's bucket, if the request has the credential that
// its operation requires. Otherwise it returns [ErrRejected], whether or not the bucket has a link,
// or [rpc.ErrNotReady] if this node cannot tell yet. It does not read the body.
func (s *Service) Authenticate(req Request) (bucket.Record, error) {
	if !s.opts.IsVerified() || s.opts.Replica.View() == nil {
		return bucket.Record{}, rpc.ErrNotReady
	}

	r := s.opts.Replica.Buckets().Find(req.Bucket)
	want := r.Link.Peer.Verifier
	if req.Operation == opPair {
		if s.hasExpiredInvitation(&r.Link) {
			return bucket.Record{}, ErrRejected
		}
		want = verifierOf(s.secret(purposeInvitation, &r.Link))
	}

	secret, isForLink := strings.CutPrefix(req.Authorization, formatAuthorization(r.Link.ID, ""))
	got := verifierOf(secret)
	if !isForLink || !hmac.Equal(got[:], want[:]) || !r.Link.Exists() || !r.Link.IsPaired() && req.Operation != opPair {
		return bucket.Record{}, ErrRejected
	}
	return r, nil
}
