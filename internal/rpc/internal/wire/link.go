package wire

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"starling/internal/certs"
	"starling/internal/sleep"
)

// link holds the state common to the client and server ends of a connection: the socket, the
// writer, the keepalive, and the error that closed the connection.
type link struct {
	opts *Options
	// nc is the raw socket. Closing it never blocks, unlike closing a TLS connection.
	nc          net.Conn
	stream      net.Conn          // used for reads and writes; either nc or a TLS connection over nc
	cert        *certs.Peer       // the peer's certificate; nil without TLS
	presented   *x509.Certificate // the certificate that this node presented in the handshake
	local, peer Preface
	version     uint16
	count       *countingReader
	in          *frameReader
	out         writer
	wg          sync.WaitGroup // tracks the keepalive and flusher goroutines
	wake        chan struct{}  // see wakeKeepalive
	done        chan struct{}
	once        sync.Once
	err         error // set before done is closed
	afterFail   func(error)
}

// init initializes a link for the socket nc. afterFail is called once, when the link is closed.
func (l *link) init(opts *Options, nc net.Conn, afterFail func(error)) {
	l.opts = opts
	l.nc = nc
	l.stream = nc
	l.afterFail = afterFail
	l.wake = make(chan struct{}, 1)
	l.done = make(chan struct{})
	l.count = &countingReader{r: nc, bytes: opts.Metrics.recordRead}
	l.in = newFrameReader(l.count, opts.maxPayload)

	l.out = writer{
		out:     nc,
		bound:   opts.QueueBytes,
		fail:    l.fail,
		metrics: opts.Metrics,
		wg:      &l.wg,
	}
	if opts.OnSent != nil {
		// Frames are sent only after the preface has identified the peer.
		l.out.onSent = func(bytes int) { opts.OnSent(l.peer.Node, bytes) }
	}

	l.out.workers.Open()
}

// setStream makes the link read and write through stream, which wraps its socket.
func (l *link) setStream(stream net.Conn) { l.stream, l.count.r, l.out.out = stream, stream, stream }

// fail closes the link with the given error. Only the first call has an effect.
func (l *link) fail(err error) {
	l.once.Do(func() {
		l.err = err
		l.out.close(err)
		close(l.done)
		if tcp, ok := l.nc.(interface{ SetLinger(sec int) error }); ok && errors.Is(err, ErrDead) {
			// Discard unsent data. Requests must not reach a dead peer after their callers have
			// been told that they were lost.
			_ = tcp.SetLinger(0)
		}

		l.nc.Close()
		l.afterFail(err)
	})
}

// keepalive pings an idle peer and closes the link if the peer is dead. See "Liveness" in the
// package comment. In busy mode, awaitingPeer is called after each check and reports whether to
// stay in that mode. It is nil on the server, which never enters busy mode.
func (l *link) keepalive(awaitingPeer func(received bool) bool) {
	defer l.wg.Done()
	w := newLivenessMonitor(l.opts, time.Now())
	timer := time.NewTimer(w.interval())
	defer timer.Stop()

	for {
		woken := false
		select {
		case <-l.done:
			return
		case <-l.wake:
			woken = true
		case <-timer.C:
		}

		switch w.check(time.Now(), l.sampleActivity()) {
		case actionClose:
			l.fail(ErrDead)
			return
		case actionPing:
			// Ignore a full queue. If the peer is dead, the stalled write is detected instead.
			_ = l.out.sendControl(header{kind: kindPing})
		}

		// Stay in busy mode for at least one interval after a wakeup, even if the call has already
		// finished. Otherwise a stream of short calls would wake this goroutine for every call.
		w.busy = woken || w.busy && awaitingPeer(w.busySilence == 0)
		w.conns = l.opts.Metrics.connsClient.Load() + l.opts.Metrics.connsServer.Load()
		timer.Reset(w.interval())
	}
}

func (l *link) sampleActivity() activity {
	s := activity{reads: l.count.reads.Load()}
	s.writes, s.flushers, s.flushing = l.out.progress()
	return s
}

// wakeKeepalive switches keepalive to busy mode, in which it checks the peer more often.
func (l *link) wakeKeepalive() { sleep.Wake(l.wake) }

// dial performs the client side of the preface exchange and stores the negotiated version in the
// link. callee is the node that the client expects to reach. The exchange is aborted when ctx is
// done.
func (l *link) dial(ctx context.Context, callee [16]byte, class Class) error {
	l.local = l.opts.preface()
	l.local.Callee = callee
	return l.establish(ctx, true, func() error { return l.startTLS(class) })
}

// accept performs the server side of the preface exchange.
func (l *link) accept(ctx context.Context) error {
	l.local = l.opts.preface()
	return l.establish(ctx, false, l.acceptTLS)
}

func (l *link) establish(ctx context.Context, dialled bool, secure func() error) error {
	closed := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		l.nc.Close()
		close(closed)
	})

	err := l.exchangePrefaces(dialled, secure)
	if !stop() {
		<-closed
		return context.Cause(ctx)
	}
	return err
}

func (l *link) exchangePrefaces(dialled bool, secure func() error) error {
	if err := l.nc.SetDeadline(time.Now().Add(l.opts.PrefaceTimeout)); err != nil {
		return err
	}
	if err := secure(); err != nil {
		return err
	}
	if dialled {
		if _, err := l.stream.Write(AppendPreface(nil, l.local)); err != nil {
			return err
		}
	}

	var err error
	if l.peer, err = ReadPreface(l.stream); err != nil {
		// In TLS 1.3, the client's handshake completes before the server has verified the client
		// certificate, so a rejection is only seen on the first read.
		if alert, ok := errors.AsType[*net.OpError](err); ok && alert.Op == "remote error" {
			return fmt.Errorf("%w: %w", ErrRejectedByPeer, err)
		}
		return err
	}

	if err := l.verifyPeer(); err != nil {
		if !dialled {
			_, _ = io.WriteString(l.stream, magicDenied) // best effort: the peer may have disconnected
		}
		return err
	}

	// The server starts its clock before it sends its preface, and the caller after it has received
	// it.
	l.out.clock.origin = time.Now()
	l.out.clock.isCaller = dialled

	if !dialled {
		// Send our preface even if we are about to reject the peer, so that the peer can report the
		// mismatch to its operator.
		if _, err := l.stream.Write(AppendPreface(nil, l.local)); err != nil {
			return err
		}
		if l.peer.isMisdirected(l.local) {
			l.opts.OnMisdirected(l.peer, l.nc.RemoteAddr())
			return fmt.Errorf("%w: node %x of cluster %x", ErrMisdirected, l.peer.Callee, l.peer.Cluster)
		}
	}

	if l.version, err = negotiate(l.local, l.peer); err != nil {
		return err
	}
	return l.nc.SetDeadline(time.Time{})
}
