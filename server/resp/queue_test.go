package resp

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"starling/coordinator/admit"
	"starling/internal/certs"
)

func TestLargeCommandsQueueAndSlowClientsAreDisconnected(t *testing.T) {
	var queue *admit.Controller
	inWorld(t, func(o *Options) {
		queue = admit.New(admit.Options{
			Bytes:          100_000,
			MinWindowBytes: 1,
			Queued:         8,
			MaxWait:        time.Second,
			TargetLatency:  time.Second,
		})
		o.Admission = queue
	}, func(w *world) {
		set := encode("SET", "k", strings.Repeat("x", 80_000)) // It leaves no room beyond the window.
		slow, u := w.dial(), w.dial()
		slow.send(set[:1000])
		u.talk("SET small v => +OK")
		u.send(set)
		if w.admitted().BufferBytes > 81_000 {
			t.Errorf("%d bytes are held, want only the slow client's", w.admitted().BufferBytes)
		}
		u.expect("a second of waiting", "-UNAVAILABLE nothing was written: this node has reached its memory limit…")

		time.Sleep(time.Second / 2)
		u.send(set)
		u.expect("the slow client's time is up", "+OK")
		slow.expect("its time is up", "closed")
		if used := queue.Stats().UsedBytes; used != 0 {
			t.Errorf("%d bytes are still counted", used)
		}
	})
}

func TestAnotherDatabaseIsServedAtTheRequestLimit(t *testing.T) {
	const slots = 8
	inWorld(t, func(o *Options) { o.Admission = admit.New(admit.Options{Requests: slots}) }, func(w *world) {
		for range slots {
			ticket := w.server.opts.Admission.Ticket(admit.Tenant{Bucket: "zero"})
			must(w.t, ticket.Wait(w.t.Context(), admit.Work{Kind: admit.Write}, time.Second))
			defer ticket.Release()
		}

		u := w.dial()
		for _, want := range []string{"-UNAVAILABLE…", "+OK"} {
			u.talk("SET a v => " + want)
			u.send(encode("SET", "a", "v") + encode("SET", "b", "v"))
			u.expect("the first command of a pipeline", want)
			u.expect("the second command", want)
			u.do("SELECT 1")
		}
	})
}

func TestAnotherUserConnectsAtTheConnectionLimit(t *testing.T) {
	const connections = 16
	inSecured(t, certs.Require, func(s *secured) {
		token := s.addUser("ada", "read zero")
		var held []*user
		for i := range connections {
			held = append(held, s.dialTLS(s.ca.Client("")))
			held[i].talk("AUTH " + token + " => +OK")
		}

		extra := s.dialTLS(s.ca.Client(""))
		extra.talk("AUTH " + token + " => -ERR max number of clients reached")
		extra.expect("the rejection", "closed")
		synctest.Wait()

		s.as("bob", "write zero").talk("SET k v => +OK")
		held[connections-1].expect("another user's arrival", "closed")
		held[0].talk("GET k => v")
	}, func(o *Options) { o.MaxConnections = connections })
}

// The source of the following tests is docs/design/admission.md, "Slow and idle clients".

func TestIdleTransactionLosesItsMemory(t *testing.T) {
	inWorld(t, withBudget(100_000), func(w *world) {
		set := encode("SET", "k", strings.Repeat("x", 120_000))
		idle, u := w.dial(), w.dial()
		idle.talk("MULTI => +OK")
		idle.send(set)
		idle.expect("SET", "+QUEUED")
		for range 5 {
			time.Sleep(time.Second)
			idle.talk("PING => +QUEUED")
		}
		synctest.Wait()

		u.send(set)
		u.expect("another client's SET", "+OK")
		idle.expect("its eviction", "closed")
	})
}

func TestIdleConnectionMakesRoomWithoutSecurity(t *testing.T) {
	inWorld(t, func(o *Options) { o.MaxConnections = 2 }, func(w *world) {
		busy, idle := w.dial(), w.dial()
		idle.send("*2\r\n$3\r\nGET")
		time.Sleep(idleTime)
		busy.talk("PING => +PONG")
		synctest.Wait()

		w.dial().talk("PING => +PONG")
		idle.expect("its eviction", "closed")
		busy.talk("PING => +PONG")
	})
}

func TestPartialCommandDoesNotKeepAnEvictedConnection(t *testing.T) {
	const connections = 16
	inSecured(t, certs.Require, func(s *secured) {
		token := s.addUser("eve", "read zero")
		for range connections {
			u := s.dialTLS(s.ca.Client(""))
			u.talk("AUTH " + token + " => +OK")
			u.send("*2\r\n$3\r\nGET")
		}

		for _, name := range []string{"ada", "bob", "cyd"} {
			synctest.Wait()
			s.as(name, "write zero").talk("SET k v => +OK")
		}
	}, func(o *Options) { o.MaxConnections = connections })
}
