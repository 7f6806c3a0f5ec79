package diagnosis

import (
	"cmp"
	"slices"

	"starling/internal/words"
)

func (ev *evaluation) checkSecurity() {
	open := names(ev.reporters, func(n *node) bool {
		level := n.report.setting("security")
		return n.report.setting("insecure") == "true" || level == "accept" || level == "prefer"
	})
	if len(open) > 0 {
		ev.addFinding(insecure, "", "Insecure: %s %s neither TLS nor credentials.",
			words.List(open), words.ChooseForm(len(open), "requires", "require")).
			withImpact("Anyone who can reach these ports can read and change all data.").
			withStep(
				`To fix this without downtime, see "Enabling TLS on a running cluster" in docs/operate/security.md.`,
				"")
	}

	ev.checkExpiries()
	ev.checkRevocations()
	for _, n := range ev.reporters {
		r := n.report
		ev.checkCertificate(n, r)
		if r.AuditError != "" {
			ev.addFinding(auditFailing, n.Name, "%s cannot write its audit log: %s.", n.Name, r.AuditError).
				withImpact("Requests are served as usual, and audit records go to the node's log instead.").
				withStep("Free space for the file or repair its disk. Then send SIGHUP to the node.", "")
		}

		if r.AccessAge > 0 {
			ev.addFinding(accessStale, n.Name,
				"%s last synchronized users and revocations with a majority of the members %s ago.",
				n.Name, words.Duration(r.AccessAge)).
				withImpact("It still accepts credentials that were revoked elsewhere since then.").
				withStep(
					"This clears once it reaches the other members.",
					"")
		}
	}
}

func (ev *evaluation) checkRevocations() {
	var members []string
	for _, n := range ev.reporters {
		members = append(members, n.report.LackRevocations...)
	}
	slices.Sort(members)

	for _, name := range slices.Compact(members) {
		ev.addFinding(revocationPending, name, "%s has not confirmed a revocation.", name).
			withImpact("If it is running, it still accepts the revoked credential or grant.").
			withStep("Bring it back or remove it, or repeat the revocation from a machine that can reach it.", "")
	}
}

func (ev *evaluation) checkCertificate(n *node, r *Report) {
	if r.CertificateError != "" {
		ev.addFinding(certificateUnusable, n.Name, "%s cannot use its certificate files: %s.",
			n.Name, r.CertificateError).
			withImpact("It keeps using its previous certificate, but would fail to restart.").
			withStep("Put matching files into that directory.", "")
	}

	if r.UncertifiedHost != "" {
		ev.addFinding(certificateMismatch, n.Name, "The certificate of %s is not valid for its address %s.",
			n.Name, r.UncertifiedHost).
			withImpact(
				"Clients cannot connect to the node at that address, and send their requests through other nodes.").
			withStep(
				"Renew the certificate, adding any other hosts that it must keep, "+
					"and copy the files to the node's certs_dir. "+
					"If clients reach the node at another address, set advertise_http instead.",
				"starling cert node --renew "+words.ShellQuote(n.Name+"="+r.UncertifiedHost))
	}
}

func (ev *evaluation) selfName() string {
	self, _ := ev.Map.Member(ev.self)
	return self.Name
}

// localSetting returns the value of a setting on the evaluating node.
func (ev *evaluation) localSetting(setting string) string {
	if n := ev.byID[ev.self]; n != nil && n.report != nil {
		return n.report.setting(setting)
	}
	return ""
}

func (ev *evaluation) isSecure() bool { return cmp.Or(ev.localSetting("security"), "off") != "off" }

// curl returns a curl command line that requests path from node n.
func (ev *evaluation) curl(n *node, path string) string {
	if ev.isSecure() {
		return `curl --cacert "$STARLING_CERTS_DIR/ca.crt" -H "Authorization: Bearer $STARLING_TOKEN" ` +
			words.ShellQuote("https://"+n.HTTP+path)
	}
	return "curl " + words.ShellQuote("http://"+n.HTTP+path)
}
