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
)

// link is what both ends of a connection have in common: the socket, the
// writer, the keepalive, and one reason for which it ended.
type link struct {
	opts       *Options
	nc         net.Conn          // the socket: closing it never waits, unlike closing TLS
	stream     net.Conn          // what is read and written: nc, or TLS over it
	cert       *certs.Peer       // the peer's; nil without TLS
	presented  *x509.Certificate // this node's, at the time of the handshake
	ours, peer Preface
	version    uint16
	count      *countingReader
	in         *frameReader
	out        writer
	wg         sync.WaitGroup // keepalive and flushers
	wake       chan struct{}  // see hurry
	done       chan struct{}
	once       sync.Once
	err        error // set before done is closed
	afterFail  func(error)
}

// init sets a link up after the prefaces. afterFail runs once, when the link
// has ended.
func (l *link) init(opts *Options, nc net.Conn, afterFail func(error)) {
	l.opts, l.nc, l.stream, l.afterFail = opts, nc, nc, afterFail
	l.wake, l.done = make(chan struct{}, 1), make(chan struct{})
	l.count = &countingReader{r: nc, bytes: opts.Metrics.readBytes}
	l.in = newFrameReader(l.count, opts.maxPayload)
	l.out = writer{out: nc, bound: opts.QueueBytes, fail: l.fail, metrics: opts.Metrics, wg: &l.wg}
	l.out.workers.Open()
}

// use has the link read and write through a layer over its socket.
func (l *link) use(stream net.Conn) { l.stream, l.count.r, l.out.out = stream, stream, stream }

// fail ends the link; the first reason stays.
func (l *link) fail(err error) {
	l.once.Do(func() {
		l.err = err
		l.out.close(err)
		close(l.done)
		if tcp, ok := l.nc.(interface{ SetLinger(sec int) error }); ok && errors.Is(err, ErrDead) {
			// What a dead peer has not taken must not reach it after all, when
			// its callers have been told that it is lost.
			_ = tcp.SetLinger(0)
		}
		l.nc.Close()
		l.afterFail(err)
	})
}

// keepalive pings a silent peer and ends the link of a dead one. See the
// package comment, "Liveness". owing says, after each look at a peer that owes
// a sign of life, whether it still does; nil: it never does.
func (l *link) keepalive(owing func(heard bool) bool) {
	defer l.wg.Done()
	w := newWatch(l.opts, time.Now())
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
		switch w.look(time.Now(), l.sight()) {
		case verdictDead:
			l.fail(ErrDead)
			return
		case verdictPing:
			// A full queue is no reason to fail: then the writer stalls.
			_ = l.out.control(header{kind: kindPing})
		}
		// The look that begins the watch does not end it, even if the call is
		// over by then: a caller that calls again and again would wake us
		// every time.
		w.busy = woken || w.busy && owing(w.owed == 0)
		w.conns = l.opts.Metrics.connsClient.Load() + l.opts.Metrics.connsServer.Load()
		timer.Reset(w.interval())
	}
}

func (l *link) sight() sight {
	s := sight{reads: l.count.reads.Load()}
	s.writes, s.flushers, s.flushing = l.out.progress()
	return s
}

// hurry makes keepalive look at the peer often, from now on.
func (l *link) hurry() {
	select {
	case l.wake <- struct{}{}:
	default: // it has been told already
	}
}

// dial sends our preface, which names the node that is meant, reads the other
// side's, and leaves the agreed version in the link. The end of ctx ends it.
func (l *link) dial(ctx context.Context, callee [16]byte, class Class) error {
	l.ours = l.opts.preface()
	l.ours.Callee = callee
	return l.exchange(ctx, true, func() error { return l.secure(class) })
}

// accept is dial at the other end.
func (l *link) accept(ctx context.Context) error {
	l.ours = l.opts.preface()
	return l.exchange(ctx, false, l.detect)
}

func (l *link) exchange(ctx context.Context, dialled bool, secure func() error) error {
	closed := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		l.nc.Close()
		close(closed)
	})
	err := l.prefaces(dialled, secure)
	if !stop() {
		<-closed
		return context.Cause(ctx)
	}
	return err
}

func (l *link) prefaces(dialled bool, secure func() error) error {
	if err := l.nc.SetDeadline(time.Now().Add(l.opts.PrefaceTimeout)); err != nil {
		return err
	}
	if err := secure(); err != nil {
		return err
	}
	if dialled {
		if _, err := l.stream.Write(AppendPreface(nil, l.ours)); err != nil {
			return err
		}
	}
	var err error
	if l.peer, err = ReadPreface(l.stream); err != nil {
		// In TLS 1.3 the caller's handshake is over before the other end has judged its certificate.
		if alert, ok := errors.AsType[*net.OpError](err); ok && alert.Op == "remote error" {
			return fmt.Errorf("%w: %w", ErrRejected, err)
		}
		return err
	}
	if err := l.vet(); err != nil {
		if !dialled {
			_, _ = io.WriteString(l.stream, magicRefused) // if it is still there
		}
		return err
	}
	// The server starts its clock before it sends its preface, and the caller after it has received it.
	l.out.clock.origin, l.out.clock.isCaller = time.Now(), dialled
	if !dialled {
		// A peer that we refuse is told who we are all the same: it names
		// the mismatch to its own operator.
		if _, err := l.stream.Write(AppendPreface(nil, l.ours)); err != nil {
			return err
		}
		if l.peer.mistakes(l.ours) {
			l.opts.Mistaken(l.peer, l.nc.RemoteAddr())
			return fmt.Errorf("%w: %x of cluster %x", ErrMistaken, l.peer.Callee, l.peer.Cluster)
		}
	}
	if l.version, err = agree(l.ours, l.peer); err != nil {
		return err
	}
	return l.nc.SetDeadline(time.Time{})
}
