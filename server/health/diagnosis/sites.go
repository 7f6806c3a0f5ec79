package diagnosis

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"starling/client/admin"
	"starling/internal/words"
)

// maxLinkLag is the lag from which a link to another cluster is reported.
const maxLinkLag = time.Minute

// linkTakeover is how long a link must be blocked or lag to be reported. A node that fails at
// either site blocks the link until another node has taken over, and a node that was isolated takes
// a few seconds to learn of the others' progress.
const linkTakeover = 10 * time.Second

// checkSiteLinks reports the links to other clusters that do not deliver current changes.
func (ev *evaluation) checkSiteLinks() {
	const (
		stale = "Unless a third site relays them, reads here miss that site's recent writes, " +
			"which would be lost with it."
		held   = "The bucket's deleted keys are purged only if one site reaches all others."
		remove = "If that site is gone for good, remove it. This cannot be undone:"
	)

	for _, l := range ev.SiteLinks {
		ev.checkLinkProperties(l)
		ev.checkLinkRenewal(l)

		subject, name, command := describeLink(l)
		lag := time.Duration(l.LagSeconds * float64(time.Second))
		behind := fmt.Sprintf("%s and at least %s behind", words.Duration(lag), words.Count(l.LagKeys, "key"))
		if l.LagKeys == 0 {
			behind = words.Duration(lag) + " behind"
		}

		switch l.State {
		case admin.LinkDisconnected:
			ev.addFinding(linkDown, subject, "Link %s cannot reach site %s, and is %s.", l.ID, l.Site, behind).
				withImpact(stale, held).
				withStep(
					"Check the other site and the network. The link catches up by itself. "+
						"To see its bucket and its error:",
					"starling link ls").
				withStep(remove, command)
		case admin.LinkRejected:
			ev.addFinding(linkDown, subject, "Link %s is rejected by site %s, and is %s.", l.ID, l.Site, behind).
				withImpact(stale, held).
				withStep(
					"If either site has begun a renewal, accept its invitation at the other, or renew again. "+
						"To see the link's bucket:",
					"starling link ls").
				withStep("If the other site has left the link or dropped the bucket, remove it. This cannot be undone:",
					command).
				withStep("If the other sites have removed this site, leave the link. This cannot be undone:",
					"starling link remove BUCKET")
		case admin.LinkBlocked:
			ev.addFinding(linkDown, subject,
				"Link %s is blocked by a key that it cannot copy, and is %s.", name, behind).
				withDelay(linkTakeover).
				withImpact(stale).
				withStep("Resolve the other findings at both sites first. To see the key and the error:",
					"starling link ls")
		case admin.LinkPaused, admin.LinkPeerPaused:
			site := "this site"
			if l.State == admin.LinkPeerPaused {
				site = "site " + l.Site
			}
			ev.addFinding(linkPaused, subject, "Link %s is paused at %s, and is %s.", name, site, behind).
				withImpact(stale, held).
				withStep("To continue, run this at "+site+":", "starling link resume BUCKET")
		case admin.LinkCopying:
			ev.addFinding(linkCopying, subject, "Link %s is copying the keys of site %s, and has compared %s.",
				l.ID, l.Site, words.Count(l.ComparedKeys, "key")).
				withImpact("Reads here may miss keys that only the other site has.",
					"Client requests take priority over the copy.").
				withStep("No action is needed. To see the progress:", "starling link ls")
		case admin.LinkWaiting:
			if l.InvitationExpired {
				continue // checkLinkRenewal has reported the link.
			}
			ev.addFinding(linkWaiting, subject, "The invitation for link %s has not been accepted.", l.ID).
				withImpact("Nothing is replicated with the new site yet.").
				withStep("Accept the invitation at the new site. To print it again:", "starling link add BUCKET").
				withStep("Or withdraw it. After that, the bucket can be linked only with an empty bucket:",
					"starling link remove BUCKET --invitation")
		case admin.LinkAlone:
			ev.addFinding(linkAlone, subject, "All other sites of link %s have been removed.", l.ID).
				withImpact("The link's bucket is not replicated to any other cluster.").
				withStep("Invite a new site, whose bucket must be empty:", "starling link add BUCKET").
				withStep("Or remove the link:", command)
		case admin.LinkFollowing:
			if lag > maxLinkLag {
				ev.addFinding(linkLagging, subject, "Link %s is %s.", name, behind).withImpact(stale).
					withDelay(linkTakeover).
					withStep(
						"If the lag does not fall, compare link_bytes_per_second and the network's capacity with the "+
							"other site's writes, and check both sites' clocks.",
						"")
			}
		}
	}
}

// describeLink returns the subject of the findings about the link with one site, the link's name in
// their texts, and the command that removes that site.
func describeLink(l admin.Link) (subject, name, removeCommand string) {
	if l.Site == "" {
		return l.ID, l.ID, "starling link remove BUCKET"
	}
	return l.ID + "/" + l.Site, l.ID + " with site " + l.Site, "starling link remove BUCKET --site " + l.Site
}

// MaxPurgeSites limits [Sample].PurgeSites.
const MaxPurgeSites = 8

// describePurgeSites returns a clause that names the sites for which the purge waits, or "".
func (ev *evaluation) describePurgeSites() string {
	var sites []string
	for _, n := range ev.reporters {
		sites = append(sites, n.report.PurgeSites...)
	}

	slices.Sort(sites)
	if sites = slices.Compact(sites); len(sites) == 0 {
		return ""
	}
	return ", because the purge waits for " + words.ChooseForm(len(sites), "site ", "sites ") + words.List(sites)
}

// checkLinkRenewal reports a link for which an admin must issue a new invitation.
func (ev *evaluation) checkLinkRenewal(l admin.Link) {
	const renew = "starling link add BUCKET --renew"
	subject, name, remove := describeLink(l)

	switch {
	case l.NeedsRenewal:
		ev.addFinding(linkNeedsRenewal, subject, "Link %s was established without credentials or without TLS.", name).
			withImpact("Anyone could have added or intercepted it, and the other site can read and write its bucket.",
				"A link that uses plain HTTP is interrupted once security is set to require.").
			withStep("Check the link's bucket and its other site:", "starling link ls").
			withStep("If you trust that site, renew the link, and accept the invitation there:",
				renew+" --site "+l.Site).
			withStep("Otherwise remove it. This cannot be undone:", remove)
	case l.InvitationExpired && l.State == admin.LinkWaiting:
		ev.addFinding(linkNeedsRenewal, subject, "The invitation for link %s has expired.", name).
			withImpact("Nothing is replicated with the new site.").
			withStep("Issue a new invitation, and accept it at the new site:", "starling link add BUCKET").
			withStep("Or withdraw it:", "starling link remove BUCKET --invitation")
	case l.InvitationExpired:
		ev.addFinding(linkNeedsRenewal, subject, "The invitation for link %s has expired.", name).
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

	subject, _, _ := describeLink(l)
	ev.addFinding(linkPropertiesDiffer, subject, "The bucket of link %s differs between the sites: %s.",
		l.ID, strings.Join(facts, "; ")).
		withImpact("A write follows the properties of the site that accepts it.",
			"If it gets a TTL there, the key expires at all sites.").
		withStep("Unless that is intended, run starling bucket update at one site. To see the link's bucket:",
			"starling link ls")
}
