package resp

import (
	"bufio"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/coordinator/admit"
)

var page = strings.Repeat("x", 10_000)

// pagePipeline writes and reads n pages. It takes 10 kB for each, in both directions.
func pagePipeline(n int) (raw string) {
	var b strings.Builder
	for range n {
		b.WriteString(encode("SET", "page", page) + encode("GET", "page") + encode("INCR", "count"))
	}
	return b.String()
}

// Source: redis-py 7.4 and go-redis 9.24 send a whole pipeline before they read a reply.
func TestPipelineThatIsSentBeforeReadingCompletes(t *testing.T) {
	inWorld(t, nil, func(w *world) {
		u := w.dial()
		raw := pagePipeline(300)
		_, err := io.WriteString(u, raw)
		must(t, err)

		time.Sleep(time.Second)
		if held := w.admitted().BufferBytes; held < int64(len(raw))-maxPipelineBytes {
			t.Errorf("only %d of %d bytes are charged", held, len(raw))
		}

		for range 300 {
			u.expect("SET", "+OK")
			u.expect("GET", page)
			u.expect("INCR", ":…")
		}
		u.talk("GET count => 300")
	})
}

func TestPipelineBeyondTheShareGetsAReplyForEachCommand(t *testing.T) {
	inWorld(t, withBudget(1<<20), func(w *world) {
		u, start := w.dial(), time.Now()
		_, err := io.WriteString(u, pagePipeline(100)+"\r\nMULTI\r\n"+pagePipeline(100)+"EXEC\r\n")
		must(t, err)
		if time.Since(start) > 2*deadlockTime {
			t.Errorf("sending took %v", time.Since(start))
		}

		succeeded, failed, count := 0, 0, "$-1"
		for reply := u.reply(); reply != "closed"; reply = u.reply() {
			switch {
			case strings.HasPrefix(reply, "-OOM the command was not executed"):
				failed++
			case failed > 0:
				t.Fatalf("the reply %.40q follows an error", reply)
			case reply[0] == ':':
				count = reply[1:]
				fallthrough
			default:
				succeeded++
			}
		}

		if failed == 0 || succeeded+failed != 602 {
			t.Errorf("%d commands succeeded and %d failed, of 602", succeeded, failed)
		}
		w.dial().talk("GET count => " + count)
	})
}

func TestClientThatReadsSlowlyWhileItSendsGetsNoError(t *testing.T) {
	inWorld(t, withBudget(1<<20), func(w *world) {
		u := w.dial()
		u.send(pagePipeline(200))
		for range 200 {
			time.Sleep(10 * readAheadDelay)
			u.expect("SET", "+OK")
			u.expect("GET", page)
			u.expect("INCR", ":…")
		}
	})
}

func TestBacklogLeavesRoomForOtherUsers(t *testing.T) {
	c := admit.New(admit.Options{Bytes: 1000})
	first, second, third := c.Backlog(), c.Backlog(), c.Backlog()
	spare := c.Buffers(admit.Tenant{User: "ada"})

	for _, step := range []struct {
		name      string
		got, want bool
	}{
		{"half of the limit", first.Reserve("ada", 500), true},
		{"more for the same user", second.Reserve("ada", 1), false},
		{"the share of another user", third.Reserve("bob", 250), true},
		{"the last quarter", second.Reserve("eve", 1), false},
		{"a pipeline", spare.ReserveSpare(100), true},
	} {
		if step.got != step.want {
			t.Errorf("%s: got %v", step.name, step.got)
		}
	}
}

// The counter finds the commands that the reader finds, however the input is split.
func FuzzCommandCounter(f *testing.F) {
	f.Add(encode("SET", "k", "a\r\n*1\r\n")+"PING\r\n \r\n\n*0\r\n*-1\r\n"+encode("GET", ""), uint8(3))
	f.Add(encode("PING")+"GET a-1\n*2\r\n$3\r\nGET\r\n", uint8(0))
	f.Add("*1\r\n$4\r\nGET\r\n", uint8(0))

	f.Fuzz(func(t *testing.T, raw string, step uint8) {
		raw = strings.NewReplacer("\r\n", "\r\n", "\r", "", "\x00", "", "\n", "\r\n").Replace(raw)

		want := 0
		r := reader{bufio.NewReader(strings.NewReader(raw)), func(_, _, _ int) error { return errNoBytes }}
		for {
			args, err := r.command(nil)
			if _, ok := err.(protocolError); ok {
				return
			} else if err != nil && err != errNoBytes {
				break
			} else if err != nil || len(args) > 0 {
				want++
			}
		}

		var counter commandCounter
		got := 0
		for piece := range slices.Chunk([]byte(raw), int(step)+1) {
			got += counter.count(piece)
		}
		if got != want {
			t.Errorf("%q has %d commands, but %d were counted", raw, want, got)
		}
	})
}
