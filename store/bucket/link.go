package bucket

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/encoding/protowire"

	"starling/store/datatype"
	"starling/store/protofield"
)

// Limits on a [Link].
const (
	// MaxLinkShards is the maximum of [Link.Shards].
	MaxLinkShards = 8
	// MaxPeerURLBytes and MaxPeerCABytes are the maximum lengths of [Peer.URLs] and [Peer.CAs].
	MaxPeerURLBytes, MaxPeerCABytes = 4 << 10, 16 << 10
)

// defaultLinkRetention is the property changes of a bucket that has a feed only for its link.
const defaultLinkRetention = 24 * time.Hour

// Link is one cluster's half of a link between two buckets in different clusters. The zero Link
// means that the bucket's incarnation has never had one. It holds no secret. See
// docs/design/links.md.
type Link struct {
	// Number counts the links that the incarnation has had, including this one.
	Number uint64
	// ID is a random number that identifies this half. It is 0 once the link has been removed, and
	// so are all of the following fields.
	ID uint64
	// Revision increases with each change to this half, such as a pause or a renewal.
	Revision uint64
	// Nonce is a random value from which this cluster derives its credentials for the link.
	Nonce [16]byte
	// IsInviting is true while an invitation has been issued, but not accepted.
	IsInviting bool
	// Invitation describes the last invitation that this cluster has issued.
	Invitation Invitation
	// IsAnonymous is true if a caller without credentials has chosen the peer, by issuing or
	// accepting the invitation. A renewal changes it only when its invitation is accepted.
	IsAnonymous bool
	IsPaused    bool
	// Shards is the number of parts into which the keys are divided for replication. It is 0 until
	// the link is paired.
	Shards uint8
	// Peer is zero until another cluster has accepted the first invitation. While Shards is 0, it
	// only reserves the link for that cluster.
	Peer Peer
}

// Invitation holds the facts that determine how long an invitation to a [Link] is valid.
type Invitation struct {
	// IssuedMS is a time in Unix milliseconds.
	IssuedMS int64
	// IsAnonymous is true if a caller without credentials has received the invitation.
	IsAnonymous bool
}

// Peer describes the other half of a [Link].
type Peer struct {
	Cluster [16]byte
	// ID is the [Link.ID] at the other cluster.
	ID uint64
	// Verifier is the SHA-256 hash of the credential that the other cluster presents.
	Verifier [32]byte
	// URLs holds the base URLs of the other cluster, separated by spaces. CAs holds the
	// concatenated DER encodings of the certificates that its nodes are verified against.
	URLs, CAs string
}

// Exists reports whether the link has been added, and has not been removed.
func (l *Link) Exists() bool { return l.ID != 0 }

// IsPaired reports whether the link has a peer. Only then may objects cross it, and purges need the
// peer's consent.
func (l *Link) IsPaired() bool { return l.Shards > 0 }

// Name returns the link's ID in the form in which it is shown to operators.
func (l *Link) Name() string { return fmt.Sprintf("%016x", l.ID) }

// Removed returns the value that replaces l when it is removed.
func (l *Link) Removed() Link { return Link{Number: l.Number} }

// stage returns a number that increases whenever a link is added, paired or removed.
func (l *Link) stage() uint64 {
	switch {
	case l.IsPaired():
		return 3*l.Number + 1
	case l.Exists():
		return 3 * l.Number
	}
	return 3*l.Number + 2
}

// compare orders two values of a bucket's link from older to newer.
func (l *Link) compare(o *Link) int {
	return cmp.Or(cmp.Compare(l.stage(), o.stage()), cmp.Compare(l.Revision, o.Revision))
}

// validateLink returns an error wrapping [ErrInvalid] if the record's link is invalid.
func (r *Record) validateLink() error {
	switch l := &r.Link; {
	case *l == Link{}:
		return nil
	case l.Number == 0 || l.Number > MaxCount || !r.Declared || !l.Exists() && *l != l.Removed(),
		l.IsPaired() && l.Peer.ID == 0 || l.Shards > MaxLinkShards || (l.Peer.ID == 0) != (l.Peer.URLs == ""),
		len(l.Peer.URLs) > MaxPeerURLBytes || len(l.Peer.CAs) > MaxPeerCABytes:
		return fmt.Errorf("%w: bucket %s: the record of its link is inconsistent or too large",
			ErrInvalid, r.Name)
	case l.Exists() && (r.Feed == 0 || r.Properties.Mode == datatype.Linearizable):
		return fmt.Errorf(
			"%w: bucket %s: a linked bucket must have a change feed, and must not be linearizable",
			ErrInvalid, r.Name)
	}

	return nil
}

// DeclareLink returns the record that results when writer sets the named bucket's link to l. It
// declares the bucket and turns on its change feed if necessary.
func (reg Registry) DeclareLink(name string, l Link, writer [16]byte) Record {
	old := reg.Find(name)
	p := old.Properties
	p.Changes = cmp.Or(p.Changes, defaultLinkRetention)

	r := reg.Declare(name, p, writer)
	r.Link = l
	r.versions = old.versions // The default retention must not win over a concurrently chosen retention.
	return r
}

// KeepingFeed returns p with the current retention of the change feed, if p would otherwise turn
// off a feed that the bucket's link needs. An application can then keep declaring the bucket as it
// did before the link was added.
func (r Record) KeepingFeed(p Properties) Properties {
	if r.Link.Exists() && p.Changes == 0 {
		p.Changes = r.Properties.Changes
	}
	return p
}

// LinkDigest returns a hash of the links that have been added, paired and removed. It is 0 if there
// are none. Registries with equal digests agree on which buckets are linked, and with which peers.
func (reg Registry) LinkDigest() uint64 {
	var b []byte
	for i := range reg {
		if r := &reg[i]; r.Link.Number != 0 {
			b = append(append(b, r.StoredName()...), 0)
			for _, n := range [...]uint64{r.Link.stage(), r.Link.ID, r.Link.Peer.ID} {
				b = binary.BigEndian.AppendUint64(b, n)
			}
		}
	}

	if b == nil {
		return 0
	}
	return xxhash.Sum64(b) | 1
}

// The fields of an encoded [Link].
const (
	linkNumber       = 1  // varint
	linkID           = 2  // varint
	linkNonce        = 3  // 16 bytes
	linkInviting     = 4  // varint, 1
	linkPaused       = 5  // varint, 1
	linkShards       = 6  // varint
	linkPeerCluster  = 7  // 16 bytes
	linkPeerID       = 8  // varint
	linkPeerVerifier = 9  // 32 bytes
	linkPeerURLs     = 10 // string
	linkPeerCAs      = 11 // bytes
	linkRevision     = 12 // varint

	linkAnonymous           = 13 // varint, 1
	linkInvitationIssued    = 14 // varint
	linkInvitationAnonymous = 15 // varint, 1
)

func (l *Link) append(dst []byte) []byte {
	dst = protofield.AppendNumber(dst, linkNumber, l.Number)
	dst = protofield.AppendNumber(dst, linkID, l.ID)
	if l.Nonce != [16]byte{} {
		dst = protofield.AppendText(dst, linkNonce, string(l.Nonce[:]))
	}

	dst = protofield.AppendNumber(dst, linkInviting, protowire.EncodeBool(l.IsInviting))
	dst = protofield.AppendNumber(dst, linkPaused, protowire.EncodeBool(l.IsPaused))
	dst = protofield.AppendNumber(dst, linkShards, uint64(l.Shards))
	if p := &l.Peer; p.ID != 0 {
		dst = protofield.AppendText(dst, linkPeerCluster, string(p.Cluster[:]))
		dst = protofield.AppendNumber(dst, linkPeerID, p.ID)
		dst = protofield.AppendText(dst, linkPeerVerifier, string(p.Verifier[:]))
		dst = protofield.AppendText(dst, linkPeerURLs, p.URLs)
		dst = protofield.AppendText(dst, linkPeerCAs, p.CAs)
	}

	dst = protofield.AppendNumber(dst, linkRevision, l.Revision)
	dst = protofield.AppendNumber(dst, linkAnonymous, protowire.EncodeBool(l.IsAnonymous))
	dst = protofield.AppendNumber(dst, linkInvitationIssued, uint64(l.Invitation.IssuedMS))
	return protofield.AppendNumber(dst, linkInvitationAnonymous, protowire.EncodeBool(l.Invitation.IsAnonymous))
}

// decode ignores unknown fields. The caller rejects them, because they are not encoded again.
func (l *Link) decode(b []byte) error {
	_, err := protofield.ForEach(b, func(f protofield.Field) error {
		switch f.Number {
		case linkNumber:
			l.Number = f.Value
		case linkID:
			l.ID = f.Value
		case linkRevision:
			l.Revision = f.Value
		case linkNonce:
			copy(l.Nonce[:], f.Bytes)
		case linkInviting:
			l.IsInviting = f.Value != 0
		case linkAnonymous:
			l.IsAnonymous = f.Value != 0
		case linkInvitationIssued:
			l.Invitation.IssuedMS = int64(f.Value)
		case linkInvitationAnonymous:
			l.Invitation.IsAnonymous = f.Value != 0
		case linkPaused:
			l.IsPaused = f.Value != 0
		case linkShards:
			l.Shards = uint8(f.Value)
		case linkPeerCluster:
			copy(l.Peer.Cluster[:], f.Bytes)
		case linkPeerID:
			l.Peer.ID = f.Value
		case linkPeerVerifier:
			copy(l.Peer.Verifier[:], f.Bytes)
		case linkPeerURLs:
			l.Peer.URLs = string(f.Bytes)
		case linkPeerCAs:
			l.Peer.CAs = string(f.Bytes)
		}

		return nil
	})

	return err
}
