package diagnosis

import (
	"cmp"
	"time"

	"starling/internal/words"
)

// renewWithin is how long before its expiry a certificate is reported. A short-lived certificate is
// reported when a fifth of its lifetime remains, because renewal tools act when a third remains.
const renewWithin = 30 * 24 * time.Hour

func (j *evaluation) checkSecurity() {
	open := names(j.reporters, func(n *node) bool {
		level := n.report.setting("security")
		return n.report.setting("insecure") == "true" || level == "accept" || level == "prefer"
	})
	if len(open) > 0 {
		j.addFinding(insecure, "", "Insecure: %s %s neither TLS nor credentials.", words.List(open), words.Form(len(open), "requires", "require")).
			withImpact("Anyone who can reach these ports can read and change all data.").
			withStep(`To fix this without downtime, see "Enabling TLS on a running cluster" in docs/how-to/security.md.`, "")
	}
	for _, n := range j.reporters {
		r := n.report
		j.checkCertificate(n, r)
		if r.AuditError != "" {
			j.addFinding(auditFailing, n.Name, "%s cannot write its audit log: %s.", n.Name, r.AuditError).
				withImpact("Requests are served as usual, and audit records go to the node's log instead.").
				withStep("Free space for the file or repair its disk. Then send SIGHUP to the node.", "")
		}
		if r.AccessAge > 0 {
			j.addFinding(accessStale, n.Name, "%s last synchronized users and revocations with a majority of the members %s ago.", n.Name, words.Duration(r.AccessAge)).
				withImpact("It still accepts credentials that were revoked elsewhere since then.").
				withStep("This clears once it reaches the other members. If a revocation is urgent, repeat it on this node.", "")
		}
	}
}

func (j *evaluation) checkCertificate(n *node, r *Report) {
	if r.CertificateError != "" {
		j.addFinding(certificateUnusable, n.Name, "%s cannot use its certificate files: %s.", n.Name, r.CertificateError).
			withImpact("It keeps using its previous certificate, but would fail to restart.").
			withStep("Put a matching ca.crt, tls.crt and tls.key into its certs_dir.", "")
	}
	if r.CertificateLife > 0 && r.CertificateLeft < min(renewWithin, r.CertificateLife/5) {
		when := "has expired"
		if r.CertificateLeft > 0 {
			when = "expires in " + words.Duration(r.CertificateLeft)
		}
		j.addFinding(certificateExpiring, n.Name, "The certificate of %s, or its CA, %s.", n.Name, when).
			withImpact("Without a valid certificate, neither clients nor members can connect to the node.").
			withStep("Renew it on the machine that holds the CA, and copy the files to the node's certs_dir. No restart is needed.", "starling cert node --renew "+words.Shell(n.Name))
	}
}

func (j *evaluation) selfName() string {
	self, _ := j.Map.Member(j.self)
	return self.Name
}

// localSetting returns the value of a setting on the evaluating node.
func (j *evaluation) localSetting(setting string) string {
	if n := j.byID[j.self]; n != nil && n.report != nil {
		return n.report.setting(setting)
	}
	return ""
}

func (j *evaluation) secure() bool { return cmp.Or(j.localSetting("security"), "off") != "off" }

// curl returns a curl command line that requests path from node n.
func (j *evaluation) curl(n *node, path string) string {
	if j.secure() {
		return `curl --cacert "$STARLING_CERTS_DIR/ca.crt" -H "Authorization: Bearer $STARLING_TOKEN" ` + words.Shell("https://"+n.HTTP+path)
	}
	return "curl " + words.Shell("http://"+n.HTTP+path)
}
