package diagnosis

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"starling/client/admin"
	"starling/internal/words"
)

const (
	// renewWithin is how long before its expiry a certificate or token is reported.
	renewWithin = 30 * 24 * time.Hour
	// shortLived is the longest lifetime of a credential that may have been issued for one task.
	shortLived = 7 * 24 * time.Hour
	// MaxExpiries bounds [Sample].Expiries.
	MaxExpiries = 32
)

// CredentialKind is the kind of a credential that expires. The values are part of the wire format.
type CredentialKind uint8

// The kinds of credentials.
const (
	NodeCertificate CredentialKind = iota
	PublicCertificate
	ClientCertificate
	Token
)

// Expiry describes a certificate in one of a node's chains, or a credential that a client has used
// in the last week.
type Expiry struct {
	Kind CredentialKind
	// User is the owner of a client's credential, and ID is the token's ID or the certificate's
	// fingerprint. Both are empty for a node's certificates.
	User, ID string
	// CA is the subject of the expiring CA, or empty if the credential itself expires.
	CA string
	// Remaining is the remaining validity, which is 0 after the expiry. Lifetime is the whole
	// validity.
	Remaining, Lifetime time.Duration
	// Idle is the time since a client last presented the credential.
	Idle time.Duration
}

// IsNear reports whether the credential expires within 30 days.
func (e Expiry) IsNear() bool { return e.Remaining < renewWithin }

// isDue reports whether the credential should have been renewed by now. A short-lived credential is
// due when a fifth of its lifetime remains, because renewal tools act when a third remains. That
// does not apply to a CA, which those tools do not replace.
func (e Expiry) isDue() bool {
	return e.IsNear() && (e.CA != "" || e.Remaining <= e.Lifetime/5)
}

// isIdle reports whether clients may have stopped using the credential. The threshold is less than
// the time from a timely renewal until the old credential is due.
func (e Expiry) isIdle() bool { return e.CA == "" && e.Idle > e.Lifetime/10 }

func compareUrgency(a, b Expiry) int {
	if a.isDue() != b.isDue() {
		if a.isDue() {
			return -1
		}
		return 1
	}

	// On a tie the CA comes first, because renewing a certificate does not outlast its CA.
	return cmp.Or(cmp.Compare(a.Remaining.Round(time.Second), b.Remaining.Round(time.Second)), cmp.Compare(b.CA, a.CA))
}

// MostUrgent returns the entries of all that a node should report: those that expire within 30
// days, up to [MaxExpiries]. The node's own certificates come first. MostUrgent modifies all.
func MostUrgent(all []Expiry) []Expiry {
	all = slices.DeleteFunc(all, func(e Expiry) bool { return !e.IsNear() || e.User == "" && !e.isDue() })
	slices.SortStableFunc(all, func(a, b Expiry) int {
		return cmp.Or(cmp.Compare(min(len(a.User), 1), min(len(b.User), 1)), compareUrgency(a, b))
	})
	return all[:min(len(all), MaxExpiries)]
}

// checkExpiries reports the most urgent expiry of each node and of each user.
func (ev *evaluation) checkExpiries() {
	byUser := map[string][]Expiry{}
	for _, n := range ev.reporters {
		var own []Expiry
		for _, e := range n.report.Expiries {
			if e.User != "" {
				byUser[e.User] = append(byUser[e.User], e)
			} else if e.isDue() {
				own = append(own, e)
			}
		}

		if len(own) > 0 {
			ev.reportNodeExpiry(n, slices.MinFunc(own, compareUrgency))
		}
	}

	for _, all := range byUser {
		ev.reportUserExpiry(all)
	}
}

// describe returns a sentence that says when the credential expires. name is a noun phrase without
// an article, such as "certificate of n1".
func (e Expiry) describe(name string) string {
	if e.CA != "" {
		name = fmt.Sprintf("CA %q, which the %s depends on,", e.CA, name)
	}
	if e.Remaining == 0 {
		return fmt.Sprintf("The %s has expired.", name)
	}
	return fmt.Sprintf("The %s expires in %s.", name, words.Duration(e.Remaining))
}

const rotateCA = `Renewing certificates does not help. Replace the CA as described under "Rotating certificates and ` +
	`secrets" in docs/operate/security.md.`

func (ev *evaluation) reportNodeExpiry(n *node, e Expiry) {
	if e.Kind == PublicCertificate {
		ev.addFinding(certificateExpiring, n.Name, "%s", e.describe("public certificate of "+n.Name)).
			withImpact("Without a valid certificate, clients cannot connect to the node by its public names.").
			withStep(
				"Put a new certificate with a current chain into the node's public_certs_dir. No restart is needed.",
				"")
		return
	}

	f := ev.addFinding(certificateExpiring, n.Name, "%s", e.describe("certificate of "+n.Name)).
		withImpact("Without a valid certificate, neither clients nor members can connect to the node.")
	if e.CA != "" {
		f.withStep(rotateCA, "")
		return
	}

	f.withStep(
		"Renew it on the machine that holds the CA, and copy the files to the node's certs_dir. No restart is needed.",
		"starling cert node --renew "+words.ShellQuote(n.Name))
}

// reportUserExpiry reports the most urgent of a user's credentials, given the entries of all nodes.
// The finding is only a note until the credential is due, or if it was short-lived and is idle.
func (ev *evaluation) reportUserExpiry(all []Expiry) {
	// Several nodes may report the same credential. Keep the report with the most recent use,
	// because the credential looks idle to a node that the client no longer contacts.
	slices.SortStableFunc(all, func(a, b Expiry) int {
		return cmp.Or(cmp.Compare(a.ID, b.ID), cmp.Compare(a.CA, b.CA), cmp.Compare(a.Idle, b.Idle))
	})

	all = slices.CompactFunc(all, func(a, b Expiry) bool { return a.ID == b.ID && a.CA == b.CA })
	var warnings, notes []Expiry
	for _, e := range all {
		replaced := slices.ContainsFunc(all, func(o Expiry) bool {
			return o.Kind == e.Kind && o.CA == "" && o.Remaining > e.Remaining && o.Idle < e.Idle
		})
		switch {
		case e.isIdle() && replaced:
		case e.isDue() && (!e.isIdle() || e.Lifetime > shortLived):
			warnings = append(warnings, e)
		default:
			notes = append(notes, e)
		}
	}

	severity, candidates := admin.Warning, warnings
	if len(warnings) == 0 {
		severity, candidates = admin.Note, notes
	}

	e := slices.MinFunc(candidates, compareUrgency)
	name := "client certificate of user " + e.User
	if e.Kind == Token {
		name = fmt.Sprintf("token %s of user %s", e.ID, e.User)
	}

	f := ev.addFinding(credentialExpiring, e.User, "%s", e.describe(name)).
		withImpact(fmt.Sprintf(
			"A client used it %s ago. Once it has expired, that client's requests are rejected.",
			words.Duration(max(e.Idle, time.Second))))

	f.Severity = severity
	switch {
	case e.CA != "":
		f.withStep(rotateCA, "")
	case e.Kind == Token:
		f.withStep("Create a new token, with --access-key for an AWS SDK, and give it to the client.",
			"starling token create "+words.ShellQuote(e.User)).
			withStep("Then revoke the old token, which clears this finding.", "starling token revoke "+e.ID)
	default:
		f.withStep("Renew the certificate on the machine that holds the CA, and give it to the client.",
			"starling cert client --renew "+words.ShellQuote(e.User)).
			withStep(
				"Then revoke the old certificate, which clears this finding. "+
					"Skip this step if the new certificate has the same key, because it would be revoked too.",
				"starling cert revoke "+e.ID)
	}
}
