package resp

import (
	"strings"
	"testing"
	"time"

	"starling/coordinator/admit"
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
		set := encode("SET", "k", strings.Repeat("x", 60_000))
		slow, u := w.dial(), w.dial()
		slow.send(set[:1000])
		u.talk("SET small v => +OK")
		u.send(set)
		if w.admitted().BufferBytes > 61_000 {
			t.Errorf("%d bytes are held, want only the slow client's", w.admitted().BufferBytes)
		}
		u.expect("a second of waiting", "-TRYAGAIN nothing was written: this node has reached its memory limit…")

		time.Sleep(time.Second / 2)
		u.send(set)
		u.expect("the slow client's time is up", "+OK")
		slow.expect("its time is up", "closed")
		if used := queue.Stats().UsedBytes; used != 0 {
			t.Errorf("%d bytes are still counted", used)
		}
	})
}
