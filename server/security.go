package server

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"starling/client"
	"starling/config"
	"starling/gossip/state"
	"starling/internal/certs"
	"starling/ring"
	"starling/server/auth"
	"starling/server/auth/registry"
	"starling/server/health/diagnosis"
)

const (
	// accessRecord is where the store keeps the registry of users.
	accessRecord = "access"
	// watchEvery is how often a node looks at its certificate files and its peers' certificates.
	watchEvery = time.Second
	// settleTime is how long the certificate files may be unusable before that is reported:
	// they are, halfway through every update that is not atomic.
	settleTime = 5 * time.Second
)

// CheckSecurity says why a node would refuse to start for its exposure or its certificate files.
func CheckSecurity(cfg config.Config) error {
	return (&Node{cfg: cfg, log: slog.New(slog.DiscardHandler)}).loadCerts()
}

// loadCerts reads the node's certificate, which decides its name unless a setting does.
func (n *Node) loadCerts() (err error) {
	cfg := &n.cfg
	if err := cfg.CheckExposure(); err != nil || cfg.Security == certs.Off {
		return err
	}
	o := certs.Options{Dir: cfg.CertsDir, Level: cfg.Security, NodeNames: cfg.NodeNames}
	if cfg.IsSet("name") {
		o.Name = cfg.Name
	}
	if n.certs, err = certs.Load(o); err != nil {
		return fmt.Errorf("node: certs_dir must hold a node's ca.crt, tls.crt and tls.key: %w", err)
	}
	cfg.Name = n.certs.Name()
	cert := n.certs.Certificate()
	n.log.Info("certificate loaded", "name", cfg.Name, "hosts", certs.Hosts(cert), "expires", n.certs.Expires(), "security", cfg.Security)

	// Clients follow the advertised address, and check it against the certificate.
	host, port, _ := net.SplitHostPort(cfg.AdvertiseHTTP)
	if cert.VerifyHostname(host) == nil {
		return nil
	}
	hosts := slices.DeleteFunc(certs.Hosts(cert), func(h string) bool { return strings.HasPrefix(h, "*") || isLoopback(net.JoinHostPort(h, port)) })
	if cfg.IsSet("advertise_http") || len(hosts) == 0 {
		return fmt.Errorf("node: clients are told to reach this node at %s, which is not among its certificate's subject alternative names, %q: get a certificate that has it, or set advertise_http to one that it has",
			host, certs.Hosts(cert))
	}
	cfg.AdvertiseHTTP = net.JoinHostPort(hosts[0], port)
	n.log.Info("advertising a host of the certificate to clients", "http", cfg.AdvertiseHTTP, "not_covered", host)
	return nil
}

// assembleGuard makes the component that says who may do what.
func (n *Node) assembleGuard() error {
	saved, err := n.store.LoadMeta(accessRecord)
	if err != nil {
		return err
	}
	if saved != nil && n.certs == nil && !n.cfg.IsSet("security") {
		return fmt.Errorf("node: %s belongs to a cluster with users and TLS, and this start has no certs_dir, so anybody could read it: set certs_dir or, if that is intended, --security off", n.cfg.DataDir)
	}
	if n.audit, err = auth.OpenAudit(n.cfg.AuditLog, n.cfg.Name, n.log); err != nil {
		return err
	}
	n.guard, err = auth.New(auth.Options{
		Certs: n.certs, Self: n.id, Peers: n.transport, Members: n.otherMembers, Alive: cluster{n}.Alive, Changed: n.obey,
		Saved: saved, Save: func(b []byte) error { return n.store.SaveMeta(accessRecord, b) },
		Audit: n.audit, Logger: n.log, Metrics: n.registry,
	})
	return err
}

// knownMap is the cluster map, even before gossip keeps it.
func (n *Node) knownMap() state.Map {
	if g := n.gossip.Load(); g != nil {
		return g.Map()
	}
	if m := n.startMap.Load(); m != nil {
		return *m
	}
	return state.Map{}
}

func (n *Node) otherMembers() (ids []ring.NodeID) {
	for _, m := range n.knownMap().Members {
		if m.ID != n.id && m.State != state.Removed {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// obey applies the registry to the node and gossip ports. A revoked node is cut off before this
// returns, so it never learns a gossip key that is made afterwards.
func (n *Node) obey(known *registry.Registry) {
	n.transport.Reverify()
	var keys [][]byte
	for _, key := range known.GossipKeys() {
		keys = append(keys, []byte(key.Secret))
	}
	if err := n.keyring.Set(keys); err != nil {
		n.log.Error("a gossip key cannot be used: run starling cluster keys rotate", "err", err)
	}
}

// admitPeer binds certificates to members: only that of a member's name speaks as the member.
// An ID that the map does not know is a node that is joining.
func (n *Node) admitPeer(peer *certs.Peer, id [16]byte) error {
	if n.guard.Revoked(peer) {
		return fmt.Errorf("the certificate of %s was revoked", peer)
	}
	if m, known := n.knownMap().Member(id); known && !peer.IsNode(m.Name) {
		return fmt.Errorf("the certificate of %s cannot speak as the member %s", peer, m.Name)
	}
	return nil
}

func (n *Node) refusedPeer(from net.Addr, peer *certs.Peer, why error) {
	n.guard.RejectPeer(auth.Caller{From: from.String(), Action: "connect to the node port"}, peer, why)
}

// rejected reports whether members refuse this node, and none accepts it. Unlike a partition
// that does not heal by itself, so clients had better go elsewhere.
func (n *Node) rejected() (by bool) {
	for _, id := range n.otherMembers() {
		switch n.observer.Link(id).State {
		case diagnosis.Reached:
			return false
		case diagnosis.Rejecting:
			by = true
		}
	}
	return by
}

// checkName refuses a start after which this node's name in the map would not be that of its
// certificate: nobody would talk to it.
func (n *Node) checkName(m state.Map) error {
	self, known := m.Member(n.id)
	holder, taken := m.OtherMemberNamed(n.cfg.Name, n.id)
	switch {
	case n.certs == nil:
	case known && self.Name != n.cfg.Name:
		return fmt.Errorf("node: %s is the data of the member %s, but the certificate is that of %s: start it with the certificate of %[2]s, for a member with TLS keeps its name",
			n.cfg.DataDir, self.Name, n.cfg.Name)
	case !known && taken && holder.ID != n.replaces:
		return fmt.Errorf("node: the certificate is that of the member %[1]s, but %[2]s does not hold that member's data: if its disk is not mounted, mount it; if the data is lost, start with --replace %[1]s",
			holder.Name, n.cfg.DataDir)
	}
	return nil
}

// sampleSecurity adds what the diagnosis needs of certificates, the registry and the audit log.
func (n *Node) sampleSecurity(s *diagnosis.Sample) {
	if err := n.audit.Err(); err != nil {
		s.AuditError = err.Error()
	}
	if n.certs == nil {
		return
	}
	cert := n.certs.Certificate()
	s.CertificateLeft, s.CertificateLife = max(0, time.Until(n.certs.Expires())), cert.NotAfter.Sub(cert.NotBefore)
	if err := n.certsErr.Load(); err != nil {
		s.CertificateError = strings.ReplaceAll((*err).Error(), "\n", "; ")
	}
	if age := n.guard.Age(); age >= auth.Stale {
		s.AccessAge = age
	}
}

// ReopenAudit continues the audit log in a new file, after the old one was moved away.
func (n *Node) ReopenAudit() error {
	err := n.audit.Reopen()
	if err == nil {
		n.guard.AuditAction(&auth.Caller{Action: "reopen audit_log"}, "", "")
	}
	return err
}

// watchCerts follows the certificate files, and ends connections to nodes whose certificates are no longer good.
func (n *Node) watchCerts(ctx context.Context) error {
	lastGood := time.Now()
	return n.whileSecure(ctx, func() {
		changed, err := n.certs.Reload()
		if err == nil {
			lastGood = time.Now()
			n.certsErr.Store(nil)
		} else if time.Since(lastGood) >= settleTime && n.certsErr.Swap(&err) == nil {
			n.log.Error("the certificate files cannot be used, so the old ones stay in force", "err", err)
		}
		if changed {
			n.log.Info("certificate reloaded", "expires", n.certs.Expires())
			n.guard.AuditAction(&auth.Caller{Action: "reload certs_dir"}, "certificate "+certs.Fingerprint(n.certs.Certificate()), "")
		}
		n.transport.Reverify()
	})
}

// whileSecure calls look at intervals until ctx ends, unless security is off.
func (n *Node) whileSecure(ctx context.Context, look func()) error {
	tick := time.NewTicker(watchEvery)
	defer tick.Stop()
	for n.certs != nil {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
			look()
		}
	}
	return nil
}

// recoveryFile, in the data directory, asks for a new admin. Whoever can write there can rewrite
// the registry anyway, and this way the node need not be stopped.
const recoveryFile = "new-admin.json"

// recoveryLifetime is that of the token from [Recover].
const recoveryLifetime = 24 * time.Hour

// recovery is what the file holds. None of it is secret.
type recovery struct {
	User, ID string
	Hash     []byte
	Expires  time.Time
}

func (r recovery) apply(c *registry.Change) {
	c.CreateUser(r.User)
	c.Grant(r.User, client.Grant{Right: client.RightAdmin})
	c.AddToken(r.User, registry.Credential{ID: r.ID, Hash: string(r.Hash), Expires: r.Expires}, "recovery")
}

// Recover has the node of a data directory make user an admin, and returns a token for it. It
// waits until ctx ends for the node to do so. If done is false, it will when it next runs with
// certificates.
func Recover(ctx context.Context, dataDir, user string) (token *client.Token, done bool, err error) {
	if _, err := os.Stat(filepath.Join(dataDir, "LOCK")); err != nil {
		return nil, false, fmt.Errorf("node: --data-dir must be the data directory of a node, and you its owner: %w", err)
	}
	secret, kept := auth.NewSecret(recoveryLifetime)
	token = &client.Token{ID: kept.ID, User: user, Secret: secret, Created: client.Time{Time: time.Now()}, Expires: client.Time{Time: kept.Expires}}
	request := recovery{user, kept.ID, []byte(kept.Hash), kept.Expires}
	trial := registry.New().Change(0, time.Now())
	request.apply(trial)
	if _, _, err := trial.Done(); err != nil {
		return nil, false, err
	}
	path := filepath.Join(dataDir, recoveryFile)
	text, _ := json.Marshal(request) // strings and times cannot fail
	// The node must be able to read what root writes. The directory keeps all others out.
	if err := certs.WriteFile(path, text, 0o644); err != nil {
		return nil, false, err
	}
	for {
		if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
			return token, true, nil
		}
		select {
		case <-ctx.Done():
			return token, false, nil
		case <-time.After(watchEvery / 10):
		}
	}
}

// watchRecovery carries out what [Recover] asks for.
func (n *Node) watchRecovery(ctx context.Context) error {
	path, reported := filepath.Join(n.cfg.DataDir, recoveryFile), ""
	return n.whileSecure(ctx, func() {
		if err := n.recoverAdmin(ctx, path); err != nil && !errors.Is(err, fs.ErrNotExist) && err.Error() != reported {
			reported = err.Error()
			n.log.Error("the new admin cannot be made", "file", path, "err", err)
		}
	})
}

func (n *Node) recoverAdmin(ctx context.Context, path string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	var request recovery
	if err := json.Unmarshal(text, &request); err != nil {
		return err
	}
	// A file that outlived a crash, or came back with a backup, must not undo a revocation.
	known := n.guard.Registry()
	removed := known.Get(registry.Key{Kind: registry.User, Name: request.User}).RevokedAt()
	fresh := time.Now().Before(request.Expires) && removed.Before(request.Expires.Add(-recoveryLifetime))
	if fresh && !known.Has(registry.Key{Kind: registry.Token, Name: request.ID}) {
		if _, err := n.guard.Change(ctx, request.apply); err != nil {
			return err
		}
		n.guard.AuditAction(&auth.Caller{From: n.cfg.DataDir, Action: "user recover"}, fmt.Sprintf("admin and token %s for %s", request.ID, request.User), "")
		n.observer.RecordAction(fmt.Sprintf("The owner of the disk of %s made %s an admin.", n.cfg.Name, request.User))
	}
	return os.Remove(path)
}
