package link

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"starling/client/admin"
	"starling/gossip/state"
	"starling/internal/certs"
	"starling/internal/words"
	"starling/ring"
	"starling/store/bucket"
	"starling/store/datatype"
)

// This file adds, changes and removes links.

const (
	// MaxLinks limits the links of a cluster.
	MaxLinks = 32
	// invitationPrefix begins every invitation.
	invitationPrefix = "starling-link-"
	// relinkAdvice ends the error for two buckets that must not be joined. Only the operator knows
	// which of them has the keys that matter.
	relinkAdvice = "export the bucket at both sites, drop it at the site whose keys you do not need, " +
		"create it there with the same mode, and link it again"
)

func clusterName(id [16]byte) string { return hex.EncodeToString(id[:]) }

// PeerCluster returns the ID of the cluster that a bucket is linked with, or "" if there is none.
func PeerCluster(r bucket.Record) string {
	if !r.Link.IsPaired() {
		return ""
	}
	return clusterName(r.Link.Peer.Cluster)
}

// Invite adds a link to a bucket, and returns the invitation for [Service.Accept] at the other
// site. It declares the bucket and turns on its change feed if necessary. urls are the base URLs at
// which the other site reaches this one. The default is the members' advertised addresses.
//
// Until the invitation is accepted, Invite may be repeated. After that it fails unless renew is
// set. A renewal replaces this site's credential, which interrupts the link until the new
// invitation is accepted. The invitation expires [admin.InvitationLifetime] after the last call.
func (s *Service) Invite(ctx context.Context, name string, urls []string, renew bool) (string, error) {
	urls, err := s.ownURLs(urls)
	if err != nil {
		return "", err
	}

	fresh := newLink()
	fresh.Invitation = bucket.Invitation{IssuedMS: s.opts.Now().UnixMilli(), IsAnonymous: s.hasAnonymousCallers()}
	invite := func(g bucket.Registry, r bucket.Record) (bucket.Link, error) {
		switch l := r.Link; {
		case renew && !l.Exists():
			return l, noLink(name)
		case renew:
			l.Nonce, l.IsInviting = fresh.Nonce, true
			l.Invitation = fresh.Invitation
			return l, nil
		case l.IsPaired():
			return l, fmt.Errorf(
				"%w: bucket %s is already linked with cluster %s, and can have only one link; "+
					"renew the link to replace its credentials or addresses",
				ErrConflict, name, clusterName(l.Peer.Cluster))
		case l.Exists():
			// An expired secret must not become valid again, and an admin must not share a secret
			// with an anonymous caller.
			if s.hasExpiredInvitation(&l) || l.Invitation.IsAnonymous != fresh.Invitation.IsAnonymous {
				l.Nonce = fresh.Nonce
			}
			l.Invitation = fresh.Invitation
			return l, nil
		}

		fresh.Number = r.Link.Number + 1
		fresh.IsInviting = true
		return fresh, checkLinkable(g, r)
	}

	before := s.opts.Cluster.Map().Buckets.Find(name)
	r, err := s.change(ctx, name, !before.Link.IsPaired(), invite)
	if err != nil {
		return "", err
	}

	x := invitation{Bucket: name, Secret: s.secret(purposeInvitation, &r.Link)}
	if x.Offer, err = s.offerOf(r, urls); err != nil {
		return "", err
	}
	return invitationPrefix + base64.RawURLEncoding.EncodeToString(invitationEncoding.Append(nil, x)), nil
}

// Accept links a bucket with the bucket for which another site has issued an invitation, or renews
// that link. urls is as for [Service.Invite]. If Accept fails, it may be repeated with the same
// invitation.
func (s *Service) Accept(ctx context.Context, name, invitationText string, urls []string) (admin.Link, error) {
	x, err := parseInvitation(invitationText, name)
	if err != nil {
		return admin.Link{}, err
	}
	if urls, err = s.ownURLs(urls); err != nil {
		return admin.Link{}, err
	}

	g := s.opts.Cluster.Map().Buckets
	before := g.Find(name)
	r := before
	switch fresh := newLink(); {
	case !r.Link.Exists():
		fresh.Number = r.Link.Number + 1
		r.Link, err = fresh, checkLinkable(g, r)
	case r.Link.Peer.Verifier != x.Offer.Peer.Verifier: // A repeated call must keep the credential.
		r.Link.Nonce = fresh.Nonce
	}

	if err != nil {
		return admin.Link{}, err
	}
	if r.Link.Peer != x.Offer.Peer {
		r.Link.IsAnonymous = s.hasAnonymousCallers()
	}
	if r.Link, err = s.pair(r, x.Offer); err != nil {
		return admin.Link{}, err
	}
	if err := s.checkEmptyIfRequired(ctx, before, x.Offer, "accepting", "inviting"); err != nil {
		return admin.Link{}, err
	}

	req := pairRequest{DryRun: true}
	if req.Offer, err = s.offerOf(r, urls); err != nil {
		return admin.Link{}, err
	}

	// The dry run avoids a link that could never be paired, and that would still count as the
	// bucket's first.
	reply, err := s.sendPair(ctx, r, x.Secret, req)
	if err != nil {
		return admin.Link{}, err
	}

	// This site records the link first. In the opposite order, a failure would leave the other site
	// paired with an ID that no longer exists.
	r, err = s.change(ctx, name, !reply.WasPaired, func(_ bucket.Registry, current bucket.Record) (bucket.Link, error) {
		if current.Link != before.Link || current.Incarnation != before.Incarnation ||
			current.Properties.Mode != before.Properties.Mode {
			return current.Link, changedConcurrently(name)
		}
		return r.Link, nil
	})

	req.DryRun = false
	if err == nil {
		_, err = s.sendPair(ctx, r, x.Secret, req)
	}
	return s.status(r), err
}

func parseInvitation(text, name string) (invitation, error) {
	text, hasPrefix := strings.CutPrefix(strings.TrimSpace(text), invitationPrefix)
	b, textErr := base64.RawURLEncoding.DecodeString(text)
	x, err := invitationEncoding.Decode(b)
	switch {
	case !hasPrefix || textErr != nil || err != nil || x.Secret == "" || !bucket.ValidName(x.Bucket):
		return x, fmt.Errorf(
			"%w: the invitation is damaged or incomplete; pass the whole text that the other site issued, "+
				"which begins with %s",
			ErrInvalid, invitationPrefix)
	case x.Bucket != name:
		return x, fmt.Errorf(
			"%w: the invitation is for bucket %s, and a link needs the same name at both sites",
			ErrInvalid, x.Bucket)
	}

	return x, nil
}

// sendPair sends req to the URLs of the other site in turn, until one of them decides on it.
func (s *Service) sendPair(
	ctx context.Context, r bucket.Record, secret string, req pairRequest,
) (reply pairReply, err error) {
	// The other site needs HasKeys only if a bucket was restored, so a failed check must not
	// prevent other links, or a renewal while a member is down. The bucket then counts as having
	// keys.
	listCtx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()

	isEmpty, _ := s.isEmpty(listCtx, r)
	req.HasKeys = !isEmpty
	req.WasRestored = s.opts.Cluster.Map().WasRestored(r.Name)
	err = s.tryEachURL(ctx, r, func(p *peer) (err error) {
		p.secret = secret
		reply, err = call(ctx, p, opPair, pairRequestEncoding.Append(nil, req), pairReplyEncoding)
		return err
	})
	if dialErr, ok := errors.AsType[*net.OpError](err); ok && dialErr.Op == "dial" {
		err = fmt.Errorf("%w; if this site needs a proxy, set HTTP_PROXY or HTTPS_PROXY for its nodes", err)
	}
	if errors.Is(err, ErrRejected) {
		err = fmt.Errorf(
			"%w: the other site no longer accepts this invitation, because it has expired, "+
				"was issued before that site required credentials, or belongs to a link that was removed or renewed; "+
				"request a new invitation",
			ErrConflict)
	}

	return reply, err
}

// servePair pairs the link of r with the site that has accepted its invitation.
func (s *Service) servePair(ctx context.Context, r bucket.Record, body []byte) ([]byte, error) {
	req, err := decodeRequest(pairRequestEncoding, body)
	if err != nil {
		return nil, err
	}

	decide := func(_ bucket.Registry, current bucket.Record) (bucket.Link, error) {
		switch l := current.Link; {
		case l.ID != r.Link.ID || l.Nonce != r.Link.Nonce || s.hasExpiredInvitation(&l):
			return l, ErrRejected
		case !l.IsInviting && l.Peer != req.Offer.Peer:
			return l, fmt.Errorf(
				"%w: the invitation has already been used, and a bucket can have only one link; "+
					"if the inviting site no longer needs its link, remove it there, which cannot be undone, "+
					"and request a new invitation",
				ErrConflict)
		case !l.IsInviting:
			return l, nil
		}

		current.Link.IsAnonymous = current.Link.Invitation.IsAnonymous
		return s.pair(current, req.Offer)
	}

	// Two clusters could accept the invitation at different members. If objects crossed to both,
	// this site would join their histories. All members therefore first reserve the link for one of
	// them.
	reserve := func(g bucket.Registry, current bucket.Record) (bucket.Link, error) {
		l, err := decide(g, current)
		if !current.Link.IsPaired() {
			l.Shards, l.IsInviting = 0, true
		}
		return l, err
	}

	paired := r
	if paired.Link, err = decide(nil, r); err == nil {
		err = s.checkEmptyIfRequired(ctx, r, req.Offer, "inviting", "accepting")
	}
	if err == nil && req.DryRun {
		// With a wrong URL, changes would flow in only one direction, and the accepting site would
		// not notice.
		err = s.checkReachable(ctx, paired)
	}
	if err == nil && !req.DryRun && !r.Link.IsPaired() {
		_, err = s.change(ctx, r.Name, true, reserve)
	}

	if err == nil && !r.Link.IsPaired() {
		err = s.checkIndependent(ctx, r, req)
	}
	if err == nil && !req.DryRun {
		_, err = s.change(ctx, r.Name, false, decide)
	}
	return pairReplyEncoding.Append(nil, pairReply{WasPaired: r.Link.IsPaired()}), err
}

// pair returns the link of r after pairing it with the other site's offer, or the reason why it
// must not be.
func (s *Service) pair(r bucket.Record, o offer) (bucket.Link, error) {
	l := r.Link
	m := s.opts.Cluster.Map()
	_, caErr := x509.ParseCertificates([]byte(o.Peer.CAs))
	switch {
	case caErr != nil || o.Peer.ID == 0 || o.Members == 0:
		return l, fmt.Errorf("%w: the description of the other site is malformed", ErrInvalid)
	case o.Peer.Cluster == m.Settings.Cluster:
		return l, fmt.Errorf("%w: the invitation was issued by this cluster; accept it at the other site",
			ErrConflict)
	case o.Mode != r.Properties.Mode:
		return l, fmt.Errorf(
			"%w: bucket %s has conflicts=%s here and conflicts=%s at the other site; "+
				"create it with the same mode at both",
			ErrConflict, r.Name, r.Properties.Mode, o.Mode)
	case l.Peer.ID != 0 && (l.Peer.ID != o.Peer.ID || l.Peer.Cluster != o.Peer.Cluster):
		return l, fmt.Errorf(
			"%w: bucket %s already has a different link, with cluster %s, and can have only one; "+
				"remove that link only if you no longer need it, because a removal cannot be undone",
			ErrConflict, r.Name, clusterName(l.Peer.Cluster))
	case l.Number > 1 && !o.IsFirst:
		return l, fmt.Errorf(
			"%w: bucket %s has had a link at both sites, so joining them could bring back deleted keys; %s",
			ErrConflict, r.Name, relinkAdvice)
	}

	l.Peer, l.IsInviting = o.Peer, false
	l.Shards = min(o.Members, countMembers(m))
	return l, checkURLs(strings.Fields(o.Peer.URLs), s.opts.Certs.Level() == certs.Require)
}

// checkEmptyIfRequired returns an error if the bucket r has keys, and is about to be paired with a
// bucket that has had another link. The keys may come from a backup that predates that link, and so
// has no record of it. Such a backup holds keys that the other site has since deleted, and
// increments that it has already counted. here and there name the roles of the two sites.
func (s *Service) checkEmptyIfRequired(ctx context.Context, r bucket.Record, o offer, here, there string) error {
	if o.IsFirst || r.Link.Peer.ID != 0 {
		return nil
	}
	if isEmpty, err := s.isEmpty(ctx, r); isEmpty || err != nil {
		return err
	}

	return fmt.Errorf(
		"%w: bucket %s has had a link or a withdrawn invitation at the %[3]s site, so it must be empty at the "+
			"%[4]s site, or deleted keys could return; the keys at the %[4]s site may be the only copy; "+
			"if \"starling ls %[2]s\" lists no keys at the %[3]s site, drop that empty bucket at the %[3]s site, "+
			"create it with the same mode, and link it again; otherwise %[5]s",
		ErrConflict, r.Name, there, here, relinkAdvice)
}

// checkIndependent returns an error if both buckets have keys, and one of them was restored from a
// backup. A restore gives the values new versions, so a link could not tell that they are copies of
// the other bucket's values. The source of the backup is not compared, because the data may have
// passed through other buckets.
func (s *Service) checkIndependent(ctx context.Context, r bucket.Record, req pairRequest) error {
	if !req.HasKeys || !req.WasRestored && !s.opts.Cluster.Map().WasRestored(r.Name) {
		return nil
	}
	if isEmpty, err := s.isEmpty(ctx, r); isEmpty || err != nil {
		return err
	}

	site := "inviting"
	if req.WasRestored {
		site = "accepting"
	}

	return fmt.Errorf(
		"%w: bucket %s was not found to be empty at either site, and the %s site has restored a backup into it, "+
			"so a link could count increments twice and bring back deleted keys; %s",
		ErrConflict, r.Name, site, relinkAdvice)
}

// isEmpty reports whether the bucket r has no keys at this site. Its error wraps [ErrConflict].
func (s *Service) isEmpty(ctx context.Context, r bucket.Record) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, keysTimeout)
	defer cancel()

	isEmpty, err := s.opts.IsEmpty(ctx, r)
	if err != nil {
		return false, fmt.Errorf(
			"%w: cannot check whether bucket %s is empty; try again when all members are up: %v",
			ErrConflict, r.Name, err)
	}
	return isEmpty, nil
}

// Remove removes this site's half of a link, without contacting the other site. The bucket keeps
// its keys and its change feed. Remove succeeds if the link has already been removed.
func (s *Service) Remove(ctx context.Context, name string) error {
	_, err := s.change(ctx, name, false, func(_ bucket.Registry, r bucket.Record) (bucket.Link, error) {
		if r.Link.Number == 0 {
			return r.Link, noLink(name)
		}
		return r.Link.Removed(), nil
	})
	return err
}

// change replaces the link of a bucket with the result of next, and returns the new record. If
// needsAll is set, it fails unless every member confirms the change. Two links that are added
// concurrently at different members then cannot both be paired.
func (s *Service) change(
	ctx context.Context, name string, needsAll bool, next func(bucket.Registry, bucket.Record) (bucket.Link, error),
) (bucket.Record, error) {
	if needsAll { // Fail before anything has changed, if possible.
		_, pending, err := s.opts.Cluster.ChangeBuckets(ctx,
			func(g bucket.Registry) (bucket.Registry, error) { return g, nil })
		if err := cmp.Or(err, s.checkAllConfirmed(pending)); err != nil {
			return bucket.Record{}, err
		}
	}

	known, pending, err := s.opts.Cluster.ChangeBuckets(ctx, func(g bucket.Registry) (bucket.Registry, error) {
		old := g.Find(name)
		l, err := next(g, old)
		if err != nil || l == old.Link {
			return g, err
		}
		if l.Exists() {
			l.Revision = nextRevision(&old.Link, &l)
		}

		return g.With(g.DeclareLink(name, l, s.opts.Replica.Self()))
	})

	r := known.Find(name)
	switch {
	case err != nil:
		return r, err
	case s.opts.Cluster.Map().Buckets.Find(name).Link != r.Link:
		return r, changedConcurrently(name)
	case needsAll:
		return r, s.checkAllConfirmed(pending)
	}

	return r, nil
}

// nextRevision returns the revision of a link that changes from old to next. The size of the step
// decides which of two concurrent changes wins. A pause must not make a revoked credential of
// either site valid again, and the acceptance of an invitation must not undo the renewal that
// revoked the invitation.
func nextRevision(old, next *bucket.Link) uint64 {
	switch {
	case next.Nonce != old.Nonce:
		return old.Revision + 1<<40
	case next.Peer != old.Peer:
		return old.Revision + 1<<20
	}
	return old.Revision + 1
}

func (s *Service) checkAllConfirmed(pending []ring.NodeID) error {
	if len(pending) > 0 {
		return fmt.Errorf(
			"%w: adding a link needs every member, and %s did not respond; try again when all are up",
			ErrConflict, s.listMembers(pending))
	}
	return nil
}

// listMembers returns the sorted names of members, for use in a sentence.
func (s *Service) listMembers(ids []ring.NodeID) string {
	var names []string
	for _, id := range ids {
		member, _ := s.opts.Cluster.Map().Member(id)
		names = append(names, member.Name)
	}

	slices.Sort(names)
	return words.List(names)
}

func noLink(name string) error { return fmt.Errorf("%w: bucket %s has no link", ErrNotFound, name) }

func changedConcurrently(name string) error {
	return fmt.Errorf("%w: bucket %s was changed by another request at the same time; try again", ErrConflict, name)
}

// checkLinkable returns an error if no link may be added to the bucket r.
func checkLinkable(g bucket.Registry, r bucket.Record) error {
	if err := r.CheckWritable(); err != nil {
		return fmt.Errorf("%w: %w", ErrConflict, err)
	}

	if r.Properties.Mode == datatype.Linearizable {
		return fmt.Errorf(
			"%w: bucket %s is linearizable and cannot be linked, because each of its writes would have to wait for "+
				"the other site, and would fail while the link is down; keep such keys at one site",
			ErrConflict, r.Name)
	}

	links := 0
	for i := range g {
		if g[i].Link.Exists() {
			links++
		}
	}

	if links >= MaxLinks {
		return fmt.Errorf("%w: this cluster has reached its limit of %d links", ErrConflict, MaxLinks)
	}
	return nil
}

// newLink returns a link with a random ID and nonce.
func newLink() (l bucket.Link) {
	var id [8]byte
	_, _ = rand.Read(id[:]) // rand.Read never fails.
	_, _ = rand.Read(l.Nonce[:])
	l.ID = max(1, binary.BigEndian.Uint64(id[:]))
	return l
}

// ownURLs validates the URLs that an operator has given for this site, or returns the default.
func (s *Service) ownURLs(urls []string) ([]string, error) {
	if len(urls) == 0 {
		scheme := "http://"
		if s.opts.Certs != nil {
			scheme = "https://"
		}
		for _, m := range s.opts.Cluster.Map().Members {
			if m.State == state.Active && len(urls) < maxURLs {
				urls = append(urls, scheme+m.HTTP)
			}
		}
	}

	return urls, checkURLs(urls, s.opts.Certs.Level() == certs.Require)
}

// offerOf describes this site's half of the link of r.
func (s *Service) offerOf(r bucket.Record, urls []string) (offer, error) {
	m := s.opts.Cluster.Map()
	o := offer{
		Mode:    r.Properties.Mode,
		IsFirst: r.Link.Number == 1,
		Members: countMembers(m),
		Peer: bucket.Peer{
			Cluster:  m.Settings.Cluster,
			ID:       r.Link.ID,
			Verifier: verifierOf(s.secret(purposeCredential, &r.Link)),
			URLs:     strings.Join(urls, " "),
		},
	}

	if c := s.opts.Certs; c != nil {
		public := c.PublicChain()
		for _, ca := range slices.Concat(c.CAs(), public[max(0, len(public)-1):]) {
			o.Peer.CAs += string(ca.Raw)
		}
	}
	if len(o.Peer.CAs) > bucket.MaxPeerCABytes {
		return o, fmt.Errorf(
			"%w: the CA certificates of this node have %d bytes, but a link allows %d; "+
				"remove unused certificates from ca.crt",
			ErrConflict, len(o.Peer.CAs), bucket.MaxPeerCABytes)
	}

	return o, nil
}

// countMembers returns the value of [offer.Members].
func countMembers(m state.Map) uint8 { return uint8(min(len(m.CurrentIDs()), bucket.MaxLinkShards)) }
