package diagnosis

import (
	"fmt"
	"strings"
	"time"

	"starling/client/admin"
	"starling/internal/words"
)

// maxLinkLag is the lag from which a link to another cluster is reported.
const maxLinkLag = time.Minute

// checkSiteLinks reports the links to other clusters that do not deliver current changes.
func (ev *evaluation) checkSiteLinks() {
	const (
		stale   = "Reads here miss the other site's recent writes, which would be lost with that site."
		held    = "The bucket's deleted keys are not purged."
		remove  = "If the other site is gone for good, remove the link. This cannot be undone:"
		command = "starling link remove BUCKET"
	)

	for _, l := range ev.SiteLinks {
		ev.checkLinkProperties(l)
		ev.checkLinkRenewal(l)

		lag := time.Duration(l.LagSeconds * float64(time.Second))
		behind := fmt.Sprintf("%s and at least %s behind", words.Duration(lag), words.Count(l.LagKeys, "key"))
		if l.LagKeys == 0 {
			behind = words.Duration(lag) + " behind"
		}

		switch l.State {
		case admin.LinkDisconnected:
			ev.addFinding(linkDown, l.ID, "Link %s cannot reach the other site, and is %s.", l.ID, behind).
				withImpact(stale, held).
				withStep(
					"Check the other site and the network. The link catches up by itself. "+
						"To see its bucket and its error:",
					"starling link ls").
				withStep(remove, command)
		case admin.LinkRejected:
			ev.addFinding(linkDown, l.ID, "Link %s is rejected by the other site, and is %s.", l.ID, behind).
				withImpact(stale, held).
				withStep("If the other site is renewing the link, accept its invitation. To see the link's bucket:",
					"starling link ls").
				withStep("Only if the other site no longer lists the link, remove it here too. This cannot be undone:",
					command)
		case admin.LinkBlocked:
			ev.addFinding(linkDown, l.ID, "Link %s is blocked by a key that it cannot copy, and is %s.", l.ID, behind).
				withImpact(stale).
				withStep("Resolve the other findings at both sites first. To see the key and the error:",
					"starling link ls")
		case admin.LinkPaused, admin.LinkPeerPaused:
			site := "this site"
			if l.State == admin.LinkPeerPaused {
				site = "the other site"
			}
			ev.addFinding(linkPaused, l.ID, "Link %s is paused at %s, and is %s.", l.ID, site, behind).
				withImpact(stale, held).
				withStep("To continue, run this at "+site+":", "starling link resume BUCKET")
		case admin.LinkCopying:
			ev.addFinding(linkCopying, l.ID, "Link %s is copying the keys of the other site, and has compared %s.",
				l.ID, words.Count(l.ComparedKeys, "key")).
				withImpact("Reads here may miss keys that only the other site has.",
					"Client requests take priority over the copy.").
				withStep("No action is needed. To see the progress:", "starling link ls")
		case admin.LinkWaiting:
			if l.InvitationExpired {
				continue // checkLinkRenewal has reported the link.
			}
			ev.addFinding(linkWaiting, l.ID, "The invitation for link %s has not been accepted.", l.ID).
				withImpact("Nothing is replicated yet.").
				withStep("Accept the invitation at the other site. To revoke it and issue another:",
					"starling link add BUCKET --renew").
				withStep("If you withdraw it instead, the bucket can be linked only with an empty bucket:", command)
		case admin.LinkFollowing:
			if lag > maxLinkLag {
				ev.addFinding(linkLagging, l.ID, "Link %s is %s.", l.ID, behind).withImpact(stale).
					withStep(
						"If the lag does not fall, compare link_bytes_per_second and the network's capacity with the "+
							"other site's writes, and check both sites' clocks.",
						"")
			}
		}
	}
}

// checkLinkRenewal reports a link for which an admin must issue a new invitation.
func (ev *evaluation) checkLinkRenewal(l admin.Link) {
	const renew = "starling link add BUCKET --renew"

	switch {
	case l.NeedsRenewal:
		ev.addFinding(linkNeedsRenewal, l.ID, "Link %s was established without credentials or without TLS.", l.ID).
			withImpact("Anyone could have added or intercepted it, and the other site can read and write its bucket.",
				"A link that uses plain HTTP is interrupted once security is set to require.").
			withStep("Check the link's bucket and its other site:", "starling link ls").
			withStep("If you trust that site, renew the link, and accept the invitation there:", renew).
			withStep("Otherwise remove the link. This cannot be undone:", "starling link remove BUCKET")
	case l.InvitationExpired:
		ev.addFinding(linkNeedsRenewal, l.ID, "The invitation for link %s has expired.", l.ID).
			withImpact("This site receives no changes through the link.").
			withStep("Issue a new invitation, and accept it at the other site:", renew)
	}
}

// checkLinkProperties reports a bucket whose properties differ between the sites.
func (ev *evaluation) checkLinkProperties(l admin.Link) {
	if len(l.DifferingProperties) == 0 {
		return
	}

	var facts []string
	for _, p := range l.DifferingProperties {
		facts = append(facts, p.String())
	}

	ev.addFinding(linkPropertiesDiffer, l.ID, "The bucket of link %s differs between the sites: %s.",
		l.ID, strings.Join(facts, "; ")).
		withImpact("A write follows the properties of the site that accepts it.",
			"If it gets a TTL there, the key expires at both sites.").
		withStep("Unless that is intended, run starling bucket update at one site. To see the link's bucket:",
			"starling link ls")
}
