package admin

import (
	"context"
	"net/http"
	"time"

	"starling/client"
	"starling/client/internal/bridge"
)

// LinkState says whether a site receives the changes of the other site of a [Link].
type LinkState string

// The states of a link. Tombstones are purged only while both sites can reach each other.
const (
	// LinkWaiting means that the link's first invitation has not been accepted yet.
	LinkWaiting LinkState = "waiting"
	// LinkCopying means that the site compares all keys with the other site and copies those that
	// differ. It also follows new changes during the copy.
	LinkCopying LinkState = "copying"
	// LinkFollowing is the normal state.
	LinkFollowing LinkState = "following"
	// LinkBlocked means that a key cannot be read at the other site, or cannot be stored at this
	// one. Later changes may wait behind it.
	LinkBlocked LinkState = "blocked"
	// LinkDisconnected means that the other site cannot be reached, or cannot serve its changes.
	LinkDisconnected LinkState = "disconnected"
	// LinkPaused and LinkPeerPaused mean that an administrator has paused the link at this site, or
	// at the other site.
	LinkPaused     LinkState = "paused"
	LinkPeerPaused LinkState = "peer-paused"
	// LinkRejected means that the other site does not accept this site's credential, for example
	// because it has removed the link or dropped the bucket.
	LinkRejected LinkState = "rejected"
)

// Link describes a link between a bucket and the bucket of the same name in another cluster. Its
// state and lag refer to the changes that this site pulls. The other site reports the opposite
// direction.
type Link struct {
	// ID identifies this site's half of the link in logs and in [PurgeBlocker.Reason].
	ID string `json:"id"`
	// Bucket and Error are omitted unless the caller is an admin, because they reveal names.
	Bucket string    `json:"bucket,omitempty"`
	State  LinkState `json:"state"`
	Error  string    `json:"error,omitempty"`
	// Inviting is true while this site has issued an invitation that has not been accepted.
	Inviting bool `json:"inviting,omitempty"`
	// InvitationExpired is true if that invitation can no longer be accepted.
	InvitationExpired bool `json:"invitation_expired,omitempty"`
	// NeedsRenewal is true if this site has security enabled, but the link was established without
	// credentials, or reaches the other site over plain HTTP. An admin should check that site's
	// identity, and renew or remove the link.
	NeedsRenewal bool `json:"needs_renewal,omitempty"`
	// PeerCluster is the ID of the other cluster, and PeerURLs are its addresses.
	PeerCluster string   `json:"peer_cluster,omitempty"`
	PeerURLs    []string `json:"peer_urls,omitempty"`
	// Pullers names the member that pulls each shard of the keys.
	Pullers []string `json:"pullers,omitempty"`
	// LagSeconds is the age of the oldest change that this site may lack, not counting the keys
	// that it has yet to copy. It includes any difference between the sites' clocks, and grows
	// while the link is down.
	LagSeconds float64 `json:"lag_seconds"`
	// LagKeys estimates the changes that the other site has reported, and this site has yet to
	// merge.
	LagKeys int64 `json:"lag_keys"`
	// Through is a time, by the other site's clock, before which all writes that a strict quorum
	// acknowledged there have been merged here. It is zero until the first copy is complete.
	Through client.Time `json:"through,omitzero"`
	// ComparedKeys is the progress of the current or last copy, out of about TotalKeys. It also
	// counts deleted and changed keys, so it can exceed TotalKeys. TotalKeys is 0 if it is unknown.
	ComparedKeys int64 `json:"compared_keys"`
	TotalKeys    int64 `json:"total_keys"`
	// DifferingProperties compares the bucket with the other site's latest report. A link does not
	// copy properties.
	DifferingProperties []LinkProperty `json:"differing_properties,omitempty"`
}

// LinkProperty is a property of a linked bucket that differs between the sites.
type LinkProperty struct {
	Name string `json:"name"`
	// Value and PeerValue are the values at this site and at the other, or "unset" for the default.
	Value     string `json:"value"`
	PeerValue string `json:"peer_value"`
}

// String describes the difference.
func (p LinkProperty) String() string {
	return p.Name + " is " + p.Value + " here and " + p.PeerValue + " at the other site"
}

// LinksDocument is the response to GET /v1/links.
type LinksDocument struct {
	Links []Link `json:"links"`
}

// InvitationDocument is the response to POST /v1/links/{bucket}/invite.
type InvitationDocument struct {
	// Invitation contains a secret. Give it only to the administrator of the other cluster.
	Invitation string `json:"invitation"`
}

// InviteOptions are the options of [Client.InviteLink]. Nil selects the defaults.
type InviteOptions struct {
	// URLs lists up to 16 base URLs, such as https://a.example:4700, at which the other site
	// reaches this one. The default is the advertised addresses of the current members.
	URLs []string `json:"urls,omitempty"`
	// Renew issues a new invitation for an existing link, to replace its credentials, addresses and
	// CAs. The link is interrupted until the other site accepts the invitation.
	Renew bool `json:"renew,omitempty"`
}

// LinkVerification is the result of one call of [Client.VerifyLink].
type LinkVerification struct {
	// Cursor continues the verification. It is empty once all keys have been compared.
	Cursor string `json:"cursor,omitempty"`
	// ComparedKeys counts the keys of this call. A verification compares each key once for each
	// site that has it.
	ComparedKeys int64            `json:"compared_keys"`
	Differences  []LinkDifference `json:"differences"`
	// DifferingProperties is as in [Link]. Only the last call sets it.
	DifferingProperties []LinkProperty `json:"differing_properties,omitempty"`
}

// LinkDifference is a key of which one site lacks a write or a delete that the other site has.
type LinkDifference struct {
	client.KeyName
	// AtPeer is true if the other site lacks the write, and false if this site does.
	AtPeer bool `json:"at_peer"`
	// Delayed is true if the link has not reached the write yet, so it may still deliver it.
	Delayed bool `json:"delayed"`
}

const (
	// InvitationLifetime is how long the result of [Client.InviteLink] can be accepted.
	InvitationLifetime = 24 * time.Hour
	// LinkTimeout is the longest that a node takes to add or change a link.
	LinkTimeout = 30 * time.Second
	// VerifyTimeout is the longest that a node takes for one call of [Client.VerifyLink].
	VerifyTimeout = 50 * time.Second
)

// Links returns the cluster's links, sorted by bucket.
func (c *Client) Links(ctx context.Context) ([]Link, error) {
	doc, err := callJSON[LinksDocument](ctx, c, &bridge.Call{Op: "links", Path: "/v1/links"})
	if err != nil {
		return nil, err
	}
	return doc.Links, nil
}

// InviteLink starts to link a bucket with another cluster, and returns the invitation to pass to
// [Client.AcceptLink] there. It turns on the bucket's change feed. All members must be up.
// Unless security is off, both calls need an admin's credentials.
//
// It fails with a [*client.Problem] of status 409 if the bucket is linearizable or already linked.
func (c *Client) InviteLink(ctx context.Context, bucket string, o *InviteOptions) (invitation string, err error) {
	if o == nil {
		o = &InviteOptions{}
	}

	doc, err := changeLink[InvitationDocument](ctx, c, bucket, "invite", o)
	if err != nil {
		return "", err
	}
	return doc.Invitation, nil
}

// AcceptLink links a bucket with the cluster that issued the invitation, or renews that link. Both
// sites then copy each other's keys in the background. urls is as in [InviteOptions], and may be
// nil. A failed call may be repeated with the same invitation.
//
// It fails with a [*client.Problem] of status 409 if the buckets have different modes, or if one
// has had a link before, and the other has too or is not empty. It also fails in this way if both
// buckets have keys, and either was restored from the backup of another bucket.
func (c *Client) AcceptLink(ctx context.Context, bucket, invitation string, urls []string) (*Link, error) {
	return changeLink[Link](ctx, c, bucket, "accept", struct {
		Invitation string   `json:"invitation"`
		URLs       []string `json:"urls,omitempty"`
	}{invitation, urls})
}

// PauseLink stops a bucket's link in both directions. Both sites keep the bucket's tombstones
// while the link is paused. If a member of this site does not confirm that it has stopped, the
// link stays paused, and the error names that member.
func (c *Client) PauseLink(ctx context.Context, bucket string) (*Link, error) {
	return changeLink[Link](ctx, c, bucket, "pause", struct{}{})
}

// ResumeLink undoes [Client.PauseLink] at this site.
func (c *Client) ResumeLink(ctx context.Context, bucket string) (*Link, error) {
	return changeLink[Link](ctx, c, bucket, "resume", struct{}{})
}

// RemoveLink removes this site's half of a link, and works while the other site is unreachable.
// Both buckets keep their keys. They can be linked again only after one of them has been dropped.
func (c *Client) RemoveLink(ctx context.Context, bucket string) error {
	k := &bridge.Call{
		Op:      "remove-link",
		Bucket:  &bucket,
		Method:  http.MethodDelete,
		Path:    "/v1/links/" + bucket,
		Write:   true,
		Timeout: LinkTimeout,
	}

	_, err := bridge.Send(ctx, c.client, confirm(bucket, k))
	return err
}

// VerifyLink compares the next keys of a linked bucket at both sites. Start with an empty cursor,
// and repeat the call with [LinkVerification.Cursor] until that is empty. Clients may keep writing
// to both sites during the comparison: a write is reported only if the link has passed it, or has
// not delivered it within 20 seconds.
//
// If no call reports a difference, each site has every write that a strict quorum of the other site
// acknowledged before the first call.
func (c *Client) VerifyLink(ctx context.Context, bucket, cursor string) (*LinkVerification, error) {
	return callLink[LinkVerification](ctx, c, bucket, "verify", VerifyTimeout, map[string]string{"cursor": cursor})
}

func changeLink[T any](ctx context.Context, c *Client, bucket, action string, fields any) (*T, error) {
	return callLink[T](ctx, c, bucket, action, LinkTimeout, fields)
}

func callLink[T any](
	ctx context.Context, c *Client, bucket, action string, timeout time.Duration, fields any,
) (*T, error) {
	return callJSON[T](ctx, c, &bridge.Call{
		Op:      action + "-link",
		Bucket:  &bucket,
		Method:  http.MethodPost,
		Path:    "/v1/links/" + bucket + "/" + action,
		Body:    fields,
		Timeout: timeout,
	})
}
