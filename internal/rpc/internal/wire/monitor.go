package wire

import "time"

// livenessMonitor decides when to ping a peer and when to declare it dead, based on periodic
// samples of the connection's activity. It performs no I/O and does not read the clock. See
// "Liveness" in the package comment.
//
// It accumulates observed time instead of comparing timestamps. A late check counts as only one
// interval. A check so late that this process must have been paused or suspended resets the timers.
// As a result, a peer is never declared dead unless it was pinged and this process was running to
// receive the response.
type livenessMonitor struct {
	pingInterval, livenessTimeout         time.Duration
	busyPingInterval, busyLivenessTimeout time.Duration

	busy bool // whether a call is pending or got no reply
	// conns is the total number of connections on this node.
	conns      int64
	lastCheck  time.Time
	lastSample activity

	silence     time.Duration // time since data was last received
	busySilence time.Duration // the part of silence that was spent in busy mode
	stalled     time.Duration // time since the current write last made progress
}

// activity is a sample of a connection's cumulative I/O counters.
type activity struct {
	reads    uint64 // read calls that returned data
	writes   uint64 // write calls that completed
	flushers uint64 // flushers started
	flushing bool   // whether a flusher is running
}

type action uint8

const (
	actionNone action = iota
	actionPing
	actionClose
)

func newLivenessMonitor(o *Options, now time.Time) livenessMonitor {
	return livenessMonitor{
		pingInterval:        o.PingInterval,
		livenessTimeout:     o.LivenessTimeout,
		busyPingInterval:    o.BusyPingInterval,
		busyLivenessTimeout: o.BusyLivenessTimeout,
		lastCheck:           now,
	}
}

// maxFullRateConns is the number of connections above which idle connections are checked less
// often.
const maxFullRateConns = 128

// interval returns the time until the next check. For idle connections it grows with the number of
// connections, so that their total cost does not exceed the cost of maxFullRateConns connections.
func (m *livenessMonitor) interval() time.Duration {
	if m.busy || m.conns <= maxFullRateConns {
		return m.step()
	}
	return m.step() * time.Duration(m.conns) / maxFullRateConns
}

// step returns the maximum time that one check adds to the timers.
func (m *livenessMonitor) step() time.Duration {
	if m.busy {
		return m.busyPingInterval / 2
	}
	return m.pingInterval / 4
}

// check records a new sample and returns the action to take.
func (m *livenessMonitor) check(now time.Time, s activity) action {
	elapsed := now.Sub(m.lastCheck)
	last := m.lastSample
	m.lastCheck, m.lastSample = now, s

	if elapsed > m.interval()+m.busyLivenessTimeout/2 {
		m.silence = 0
		m.busySilence = 0
		m.stalled = 0
		return actionNone
	}

	step := min(elapsed, m.step())
	m.advance(step, last)
	switch {
	case m.silence >= m.livenessTimeout, m.stalled >= m.livenessTimeout, m.busySilence >= m.busyLivenessTimeout:
		return actionClose
	case crossedMultiple(m.silence, step, m.pingInterval), crossedMultiple(m.busySilence, step, m.busyPingInterval):
		return actionPing
	default:
		return actionNone
	}
}

// advance adds step to each timer, and resets the timers for which the latest sample shows
// progress.
func (m *livenessMonitor) advance(step time.Duration, last activity) {
	s := m.lastSample
	m.silence += step
	if m.busy {
		m.busySilence += step
	}
	if s.reads != last.reads {
		m.silence, m.busySilence = 0, 0
	}

	m.stalled += step
	if !s.flushing || s.writes != last.writes {
		m.stalled = 0
	}
	if s.flushing && last.flushing && s.flushers == last.flushers && s.writes != last.writes {
		// The same flusher has been running since the previous check and is making progress, so a
		// large batch is being sent over a slow link. Our ping may be queued behind that batch, so
		// the peer cannot be expected to respond.
		m.busySilence = 0
	}
}

// crossedMultiple reports whether a timer reached or passed a multiple of the given period when
// step was added to it.
func crossedMultiple(sum, step, period time.Duration) bool {
	return sum >= period && sum/period != (sum-step)/period
}
