package wire

import (
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"starling/internal/certs"
)

// ErrUntrustedPeer means that this node rejected a peer that failed to authenticate.
var ErrUntrustedPeer = errors.New("wire: peer is not authenticated")

// ErrRejectedByPeer means that the peer rejected this node because it failed to authenticate.
var ErrRejectedByPeer = errors.New("wire: the peer rejected this node")

// retireGracePeriod is how long a connection keeps accepting calls after it is removed from the
// pool. A caller may have obtained it just before the removal.
const retireGracePeriod = time.Second

// startTLS performs the client side of the mutual TLS handshake, if the security level or the
// connection class requires it.
func (l *link) startTLS(class Class) error {
	if l.opts.Certs.Level() < certs.Prefer && class != Secret {
		return nil
	}
	if l.opts.Certs == nil {
		return fmt.Errorf("%w: this node has no certificate", ErrUntrustedPeer)
	}
	return l.handshake(l.nc, true)
}

// acceptTLS performs the server side of the TLS handshake if the peer starts one. It rejects an
// unencrypted connection if the security level requires TLS.
func (l *link) acceptTLS() error {
	if l.opts.Certs == nil {
		return nil
	}

	conn, err := certs.Sniff(l.nc)
	switch {
	case err != nil:
		return err
	case conn.TLS:
		return l.handshake(conn, false)
	case l.opts.Certs.Level() == certs.Require:
		// Read the peer's preface first. Closing a socket with unread input resets the connection,
		// which would discard our response.
		if _, err := ReadPreface(conn); err == nil {
			_, _ = io.WriteString(conn, magicNeedsTLS)
		}
		return fmt.Errorf("%w: connection does not use TLS", ErrUntrustedPeer)
	}

	l.setStream(conn)
	return nil
}

func (l *link) handshake(conn net.Conn, dialled bool) error {
	l.presented = l.opts.Certs.Certificate()
	stream, peer, err := l.opts.Certs.MutualHandshake(conn, dialled)
	l.cert = peer

	var network *net.OpError
	switch {
	case err == nil:
		l.setStream(stream)
		return nil
	case errors.Is(err, io.EOF), errors.As(err, &network) && (network.Op == "read" || network.Op == "write"):
		// This is not an authentication failure: the peer is down, is slow, or has security off.
		return fmt.Errorf("TLS handshake did not complete: %w", err)
	default:
		return fmt.Errorf("%w: %w", ErrUntrustedPeer, err)
	}
}

// verifyPeer returns an error if the peer's certificate is not currently valid for the node named
// in its preface.
func (l *link) verifyPeer() error {
	if l.cert == nil {
		return nil
	}

	err := l.cert.Verify()
	if err == nil {
		err = l.opts.Admit(l.cert, l.peer.Node)
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrUntrustedPeer, err)
	}
	return nil
}

// Reverify closes the connections of peers whose certificates are no longer accepted.
func (s *Server) Reverify() {
	for _, c := range s.openConns() {
		c.mu.Lock()
		established := c.established
		c.mu.Unlock()

		if !established {
			continue
		}
		if err := c.verifyPeer(); err != nil {
			c.fail(err)
			s.opts.OnAuthFailure(c.nc.RemoteAddr(), c.cert, err)
		}
	}
}

// Reverify replaces the connections that were opened with a previous certificate of this node, or
// with a peer certificate that is no longer accepted. The peer may have a new certificate by now,
// so no calls are failed: pending calls finish on the old connection, and the next call dials a new
// one.
func (p *Pool) Reverify() {
	for _, c := range p.openConns() {
		if c.cert != nil && (c.presented != p.opts.Certs.Certificate() || c.verifyPeer() != nil) {
			c.onRetire(ErrClosed)
			time.AfterFunc(retireGracePeriod, func() { c.retire(ErrClosed) })
		}
	}
}
