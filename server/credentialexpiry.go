package server

import (
	"crypto/x509"
	"math"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/server/auth"
	"starling/server/health/diagnosis"
)

// expiries lists the certificates in the node's own chains, and the credentials that its clients
// have used recently and that expire soon.
func (n *Node) expiries() (all []diagnosis.Expiry) {
	if n.certs == nil {
		return nil
	}

	addChain := func(kind diagnosis.CredentialKind, chain []*x509.Certificate) {
		for i, c := range chain {
			e := diagnosis.Expiry{
				Kind:      kind,
				Remaining: max(0, time.Until(c.NotAfter)),
				Lifetime:  c.NotAfter.Sub(c.NotBefore),
			}
			if i > 0 {
				e.CA = c.Subject.String()
			}
			all = append(all, e)
		}
	}

	addChain(diagnosis.NodeCertificate, n.certs.Chain())
	addChain(diagnosis.PublicCertificate, n.certs.PublicChain())
	for _, u := range n.guard.RecentUses() {
		e := diagnosis.Expiry{
			Kind:      diagnosis.ClientCertificate,
			User:      u.User,
			ID:        u.Credential,
			CA:        u.CA,
			Remaining: max(0, time.Until(time.UnixMilli(u.ExpiresMS))),
			Lifetime:  u.Lifetime,
			Idle:      max(0, time.Since(time.UnixMilli(u.UsedMS))),
		}

		if u.Method == auth.ByToken {
			e.Kind = diagnosis.Token
		}
		all = append(all, e)
	}

	return all
}

var (
	expiryDesc = prometheus.NewDesc("starling_credential_remaining_seconds",
		"Time until the first credential of a kind expires, or +Inf if there is none. "+
			"Certificates include their CAs. Client certificates and tokens count if they were used on this node in "+
			"the last week and expire within 30 days.",
		[]string{"kind"}, nil)
	credentialKindLabels = [...]string{
		diagnosis.NodeCertificate: "node_certificate", diagnosis.PublicCertificate: "public_certificate",
		diagnosis.ClientCertificate: "client_certificate", diagnosis.Token: "token",
	}
)

// expiryCollector exports the time until certificates and tokens expire.
type expiryCollector struct{ n *Node }

// Describe implements [prometheus.Collector].
func (expiryCollector) Describe(ch chan<- *prometheus.Desc) { ch <- expiryDesc }

// Collect implements [prometheus.Collector].
func (c expiryCollector) Collect(ch chan<- prometheus.Metric) {
	all := c.n.expiries()
	for kind, label := range credentialKindLabels {
		first := math.Inf(1)
		for _, e := range all {
			if e.Kind == diagnosis.CredentialKind(kind) && (e.User == "" || e.IsNear()) {
				first = min(first, e.Remaining.Seconds())
			}
		}
		ch <- prometheus.MustNewConstMetric(expiryDesc, prometheus.GaugeValue, first, label)
	}
}
