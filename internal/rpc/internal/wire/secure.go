package wire

import (
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"starling/internal/certs"
)

// ErrRefused is why a peer may not talk to this node: it has not proven who it is.
var ErrRefused = errors.New("wire: peer is not authenticated")

// ErrRejected is the other side of ErrRefused: the peer does not accept this node.
var ErrRejected = errors.New("wire: the peer refuses this node")

// phaseOutTime is how long a connection that was taken out of the pool still accepts calls:
// somebody may have got it a moment before.
const phaseOutTime = time.Second

// secure starts mutual TLS on a connection that this node has dialled, if its level or the
// class asks for that.
func (l *link) secure(class Class) error {
	if l.opts.Certs.Level() < certs.Prefer && class != Secret {
		return nil
	}
	if l.opts.Certs == nil {
		return fmt.Errorf("%w: this node has no certificate", ErrRefused)
	}
	return l.handshake(l.nc, true)
}

// detect answers a handshake if the peer begins one.
func (l *link) detect() error {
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
		// Take its preface first: closing with unread input would reset the connection, and lose the answer.
		if _, err := ReadPreface(conn); err == nil {
			_, _ = io.WriteString(conn, magicNeedsTLS)
		}
		return fmt.Errorf("%w: it does not use TLS", ErrRefused)
	}
	l.use(conn)
	return nil
}

func (l *link) handshake(conn net.Conn, dialled bool) error {
	l.presented = l.opts.Certs.Certificate()
	stream, peer, err := l.opts.Certs.Mutual(conn, dialled)
	l.cert = peer
	var network *net.OpError
	switch {
	case err == nil:
		l.use(stream)
		return nil
	case errors.Is(err, io.EOF), errors.As(err, &network) && (network.Op == "read" || network.Op == "write"):
		return fmt.Errorf("no TLS handshake: %w", err) // nobody was refused: the peer is gone, slow, or has security off
	default:
		return fmt.Errorf("%w: %w", ErrRefused, err)
	}
}

// vet says why the peer's certificate does not, or no longer, let it speak as the node that
// its preface named.
func (l *link) vet() error {
	if l.cert == nil {
		return nil
	}
	err := l.cert.Verify()
	if err == nil {
		err = l.opts.Admit(l.cert, l.peer.Node)
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrRefused, err)
	}
	return nil
}

// Review closes the connections of peers that would be refused now.
func (s *Server) Review() {
	for _, c := range s.live() {
		c.mu.Lock()
		begun := c.begun
		c.mu.Unlock()
		if !begun {
			continue
		}
		if err := c.vet(); err != nil {
			c.fail(err)
			s.opts.Refused(c.nc.RemoteAddr(), c.cert, err)
		}
	}
}

// Review replaces the connections that were opened with a certificate which this node no longer
// has, or with one of the peer's that would be refused now. The peer may have a new one by now,
// so no call fails for this: those under way finish, and the next one dials.
func (p *Pool) Review() {
	for _, c := range p.live() {
		if c.cert != nil && (c.presented != p.opts.Certs.Certificate() || c.vet() != nil) {
			c.onRetire(ErrClosed)
			time.AfterFunc(phaseOutTime, func() { c.retire(ErrClosed) })
		}
	}
}
