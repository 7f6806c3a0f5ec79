package api

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"starling/config/certs"
	"starling/coordinator/access"
)

// tlsListener serves TLS and plain HTTP on one port. Plain requests get through even at the
// level require, to be refused with an answer that says why.
//
// net/http decides by the type of an accepted connection whether it is TLS, and that is not known
// before the client has sent a byte. So each connection waits for that in a goroutine of its own,
// counted and evictable like any idle one, and only then is returned by Accept.
type tlsListener struct {
	*limitedListener
	config   *tls.Config
	accepted chan arrival
	life     context.Context // ends at Close
	end      context.CancelFunc
}

type arrival struct {
	conn net.Conn
	err  error
}

func newTLSListener(inner *limitedListener) *tlsListener {
	l := &tlsListener{limitedListener: inner, config: inner.server.opts.Guard.Certs().ClientPort("h2", "http/1.1"), accepted: make(chan arrival)}
	l.life, l.end = context.WithCancel(context.Background())
	return l
}

// Accept implements [net.Listener].
func (l *tlsListener) Accept() (net.Conn, error) {
	select {
	case a := <-l.accepted:
		return a.conn, a.err
	case <-l.life.Done():
		return nil, net.ErrClosed
	}
}

// Close implements [net.Listener].
func (l *tlsListener) Close() error {
	l.end()
	return l.limitedListener.Close()
}

// run accepts until Close.
func (l *tlsListener) run() {
	var greetings sync.WaitGroup
	defer greetings.Wait()
	for l.life.Err() == nil {
		nc, err := l.limitedListener.Accept()
		if err != nil {
			if l.closed.Load() {
				greetings.Wait() // a graceful stop serves those too, and net/http accepts none after this error
			}
			l.offer(arrival{err: err})
			continue
		}
		c := nc.(*servedConn)
		l.server.open.note(c, http.StateNew)
		greetings.Go(func() {
			if conn, err := l.greet(c); err != nil || !l.offer(arrival{conn: conn}) {
				_ = c.Close()
				l.server.open.note(c, http.StateClosed)
			}
		})
	}
}

func (l *tlsListener) offer(a arrival) bool {
	select {
	case l.accepted <- a:
		return true
	case <-l.life.Done():
		return false
	}
}

// greet waits for the client's first byte, and completes the handshake if it begins one.
func (l *tlsListener) greet(c *servedConn) (net.Conn, error) {
	defer context.AfterFunc(l.life, func() { _ = c.Close() })()
	if err := c.SetDeadline(time.Now().Add(readHeaderTimeout)); err != nil {
		return nil, err
	}
	sniffed, err := certs.Sniff(c)
	if err != nil {
		return nil, err
	}
	if !sniffed.TLS {
		return sniffed, c.SetDeadline(time.Time{})
	}
	conn, guard := tls.Server(sniffed, l.config), l.server.opts.Guard
	if err := conn.Handshake(); err != nil {
		if !errors.Is(err, io.EOF) && !errors.As(err, new(net.Error)) { // else the client went away, or refused this node
			guard.RefusePeer(access.Caller{From: c.RemoteAddr().String(), Action: "connect to the client port"}, nil, err)
		}
		return nil, err
	}
	state := conn.ConnectionState()
	c.certificate, c.multiplexed = guard.Certs().Peer(state), state.NegotiatedProtocol == "h2"
	c.begun.Store(0) // a handshake is not the beginning of a request
	return conn, c.SetDeadline(time.Time{})
}

// served returns the connection below TLS.
func served(conn net.Conn) *servedConn {
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	if sniffed, ok := conn.(*certs.Sniffed); ok {
		conn = sniffed.Conn
	}
	return conn.(*servedConn)
}
