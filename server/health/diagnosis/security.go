package diagnosis

import (
	"cmp"
	"time"

	"starling/internal/words"
)

// renewWithin is how long before its end a certificate is a finding. For a short-lived one it
// is a fifth of its life: tools that renew such certificates do so when a third is left.
const renewWithin = 30 * 24 * time.Hour

func (j *judge) security() {
	open := names(j.reporters, func(n *node) bool {
		level := n.report.setting("security")
		return n.report.setting("insecure") == "true" || level == "accept" || level == "prefer"
	})
	if len(open) > 0 {
		j.find(insecure, "", "Insecure: %s %s neither TLS nor credentials.", words.List(open), words.Form(len(open), "requires", "require")).
			means("Anybody who reaches one of these ports can read and change all data.").
			do(`"Enabling TLS on a running cluster" in docs/how-to/security.md says how to change that without stopping it.`, "")
	}
	for _, n := range j.reporters {
		r := n.report
		j.certificate(n, r)
		if r.AuditError != "" {
			j.find(auditFailing, n.Name, "%s cannot write its audit log: %s.", n.Name, r.AuditError).
				means("Requests are served as usual, and the lines go to the node's log instead.").
				do("Make room for the file, or repair its disk. Then send the node SIGHUP.", "")
		}
		if r.AccessAge > 0 {
			j.find(accessStale, n.Name, "%s last compared users and revocations with a majority of the members %s ago.", n.Name, words.Duration(r.AccessAge)).
				means("It still accepts credentials that were revoked elsewhere since then.").
				do("This ends when it reaches the others. If a revocation cannot wait, make it at this node too.", "")
		}
	}
}

func (j *judge) certificate(n *node, r *Report) {
	if r.CertificateError != "" {
		j.find(certificateUnusable, n.Name, "%s cannot use its certificate files: %s.", n.Name, r.CertificateError).
			means("It keeps the certificate that it had, but would not start again.").
			do("Give its certs_dir a ca.crt, tls.crt and tls.key that belong together.", "")
	}
	if r.CertificateLife > 0 && r.CertificateLeft < min(renewWithin, r.CertificateLife/5) {
		when := "has expired"
		if r.CertificateLeft > 0 {
			when = "expires in " + words.Duration(r.CertificateLeft)
		}
		j.find(certificateExpiring, n.Name, "The certificate of %s, or its CA, %s.", n.Name, when).
			means("Without a valid one, neither clients nor members talk to the node.").
			do("Renew it where the CA is, and copy the files to the node's certs_dir. No restart is needed.", "starling cert node --renew "+words.Shell(n.Name))
	}
}

func (j *judge) selfName() string {
	self, _ := j.Map.Member(j.self)
	return self.Name
}

// own returns a setting of the node that judges.
func (j *judge) own(setting string) string {
	if n := j.byID[j.self]; n != nil && n.report != nil {
		return n.report.setting(setting)
	}
	return ""
}

func (j *judge) secure() bool { return cmp.Or(j.own("security"), "off") != "off" }

// curl is the command that gets a path of a node.
func (j *judge) curl(n *node, path string) string {
	if j.secure() {
		return `curl --cacert "$STARLING_CERTS_DIR/ca.crt" -H "Authorization: Bearer $STARLING_TOKEN" ` + words.Shell("https://"+n.HTTP+path)
	}
	return "curl " + words.Shell("http://"+n.HTTP+path)
}
