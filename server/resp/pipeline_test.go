package resp

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/certs"
	"starling/store"
)

// pipelineTemplates are commands in which K stands for a key, and V for a value.
var pipelineTemplates = strings.Split(
	"SET K V,SET K V,SET K 7,GET K,GET K,GET K,INCR K,INCRBY K 5,DEL K,EXISTS K,TYPE K,STRLEN K,"+
		"SET K V XX,SET K V EX 1000,PERSIST K,EXPIRE K 1000,EXPIRE K -1,SADD K m,SREM K m,SMEMBERS K,HSET K f "+
		"V,HMGET K f f f,HGETALL K,"+
		"HINCRBY K n 1,MGET K,MSET K V,SET K V BOGUS",
	",",
)

var barrierTemplates = strings.Split(
	"MGET K K,MSET K V,DEL K K,GETSET K V,GETDEL K,SET K V GET,PING,DBSIZE,FLUSHDB,SELECT 0,SELECT 0,SELECT 0,"+
		"SELECT 1,SELECT 9,MULTI,DISCARD,DISCARD,DISCARD,HELLO 3,HELLO 2,GET,GET ,NONSENSE K",
	",",
)

// randomCommand returns a command in its encoded form.
func randomCommand(rng *rand.Rand, keys int) string {
	templates := pipelineTemplates
	if rng.IntN(25) == 0 {
		templates = barrierTemplates
	}

	args := strings.Split(templates[rng.IntN(len(templates))], " ")
	for i, arg := range args {
		switch arg {
		case "K":
			args[i] = strconv.Itoa(rng.IntN(keys))
		case "V":
			args[i] = strings.Repeat(strconv.Itoa(rng.IntN(10)),
				[]int{1, 1, 3, 1000, 15_000, 60_000}[rng.IntN(4+2*rng.IntN(2))])
		}
	}

	return encode(args...)
}

// replyWithoutID is like reply, but omits the details of a reply to HELLO, which names the
// connection.
func (u *user) replyWithoutID() string {
	reply, _, _ := strings.Cut(u.reply(), " server ")
	return reply
}

func TestPipelineMatchesSequentialCommands(t *testing.T) {
	for seed := range uint64(12) {
		rng := rand.New(rand.NewPCG(seed, 1))
		commands := make([]string, 400)
		for i := range commands {
			commands[i] = randomCommand(rng, []int{2, 10, 100}[seed%3])
		}

		var set func(*Options)
		if seed%2 == 1 {
			set = withLinearizableDatabase
		}

		var want []string
		inWorld(t, set, func(w *world) {
			w.broken["1"] = store.ErrDiskFull
			u := w.dial()
			for _, command := range commands {
				u.send(command)
				want = append(want, u.replyWithoutID())
			}
		})

		inWorld(t, set, func(w *world) {
			w.broken["1"] = store.ErrDiskFull
			u := w.dial()
			go func() {
				// Send the commands in pieces that end anywhere, some of them late.
				for raw := strings.Join(commands, ""); raw != ""; {
					n := min(len(raw), 1+rng.IntN(40_000))
					_, _ = u.Write([]byte(raw[:n]))
					raw = raw[n:]
					time.Sleep(time.Duration(rng.IntN(2)) * 2 * gatherTime)
				}
			}()

			for i, command := range commands {
				if got := u.replyWithoutID(); got != want[i] {
					w.t.Fatalf("seed %d, command %d, %.60q: got %.60q, want %.60q", seed, i, command, got, want[i])
				}
			}

			time.Sleep(time.Second)
			if seed%3 == 2 && w.largestBatch.Load() < 5 {
				w.t.Errorf("seed %d: the largest batch had %d commands", seed, w.largestBatch.Load())
			}
		})
	}
}

// repeatCommand encodes n commands, in whose arguments %d stands for the command's index.
func repeatCommand(n int, command string) (raw string) {
	for i := range n {
		raw += encode(strings.Fields(strings.ReplaceAll(command, "%d", strconv.Itoa(i)))...)
	}
	return raw
}

func TestPipelineSpansSeveralReads(t *testing.T) {
	inWorld(t, nil, func(w *world) {
		u := w.dial()
		for range 3 {
			u.send(repeatCommand(100, "SET %d "+strings.Repeat("v", 1024)))
			for range 100 {
				u.expect("SET", "+OK")
			}
		}

		if n := w.largestBatch.Load(); n != 100 {
			t.Errorf("the largest batch had %d commands, want 100", n)
		}
	})
}

func TestPipelineDoesNotWaitForAnIncompleteCommand(t *testing.T) {
	inWorld(t, nil, func(w *world) {
		u := w.dial()
		last := encode("GET", "0")
		u.send(repeatCommand(2, "SET %d v") + last[:10])
		u.expect("the first SET", "+OK")
		u.expect("the second SET", "+OK")
		time.Sleep(time.Second)
		u.send(last[10:])
		u.expect("GET", "v")
	})
}

// The first write to start is slow. Only a barrier keeps the other write from overtaking it.
func TestPingOrdersPipelinedWrites(t *testing.T) {
	for barrier, wantOvertaking := range map[string]int{"": 1, encode("PING"): 0} {
		inWorld(t, nil, func(w *world) {
			var started atomic.Int64
			w.beforePut = func() {
				if started.Add(1) > 1 {
					return
				}

				time.Sleep(100 * time.Millisecond)
				if n := int(started.Load()) - 1; n != wantOvertaking {
					t.Errorf("with the barrier %q, %d writes overtook the slow one", barrier, n)
				}
			}

			u := w.dial()
			u.send(encode("SET", "data", "v") + barrier + encode("SET", "ready", "1"))
			u.expect("the first SET", "+OK")
			if barrier != "" {
				u.expect("PING", "+PONG")
			}
			u.expect("the second SET", "+OK")

			if barrier != "" && w.written[0] != "data" {
				t.Errorf("the keys were written in the order %q", w.written)
			}
		})
	}
}

func withLinearizableDatabase(o *Options) { o.Databases = []string{"batch"} }

// The first write is slow. The test observes how many writes start while it runs.
func TestOrderOfLinearizableCommands(t *testing.T) {
	for pipeline, wantOvertaking := range map[string]int64{
		"SET a 1,INCR b,HSET c f v":      2,
		"SET a 1,INCR a":                 0,
		"SET a 1,SETNX lock me,SET b 1":  0,
		"SET a 1,GETSET lock me,SET b 1": 0,
		"SET a 1,SET lock me NX,SET b 1": 0,
		"SET a 1,SET lock me xx,SET b 1": 0,
		"SET a 1,SET lock v GET,SET b 1": 0,
		"SET a 1,DEL lock,SET b 1":       1,
		"SET a 1,DEL lock,SET lock 1":    0,
		"SET a 1,UNLINK lock,SET b 1":    1,
		"SET a 1,GETDEL lock,SET b 1":    1,
		"SET a 1,GETEX lock EX 1,INCR b": 1,
		"SET a 1,PEXPIRE lock 0,SET b 1": 1,
		"SET a 1,PERSIST lock,SET b 1":   1,
		"DEL a,DEL lock":                 0,
		"GETDEL a,SET b 1":               1,
	} {
		inWorld(t, withLinearizableDatabase, func(w *world) {
			var started atomic.Int64
			w.beforePut = func() {
				started.Add(1)
				time.Sleep(100 * time.Millisecond)
			}

			u := w.dial()
			commands := strings.Split(pipeline, ",")
			u.send(encodeAll(commands...))
			time.Sleep(50 * time.Millisecond)
			if n := started.Load() - 1; n != wantOvertaking {
				t.Errorf("%s: %d writes ran together with the first, want %d", pipeline, n, wantOvertaking)
			}

			for range commands {
				u.reply()
			}
		})
	}
}

func encodeAll(commands ...string) (raw string) {
	for _, command := range commands {
		raw += encode(strings.Fields(command)...)
	}
	return raw
}

func TestNextHolderOfALockSeesPipelinedWrites(t *testing.T) {
	const script = "return(redis.call('del',KEYS[1]))"
	for _, release := range []string{
		"DEL lock", "UNLINK lock", "GETDEL lock", "PEXPIRE lock -1", "GETEX lock PXAT 1", "EVAL " + script + " 1 lock",
	} {
		inWorld(t, withLinearizableDatabase, func(w *world) {
			w.beforePut = func() { time.Sleep(rand.N(20 * time.Millisecond)) }
			holder, next := w.dial(), w.dial()

			work := strings.Repeat(repeatCommand(4, "INCR %d"), 5)
			holder.send(encodeAll("SET lock me NX") + work + encodeAll(release))
			holder.expect("taking the lock", "+OK")
			go func() { _, _ = io.Copy(io.Discard, holder.in) }()

			for next.do("SET lock you NX") != "+OK" {
			}
			next.talk("MGET 0 1 2 3 => *4 5 5 5 5")
		})
	}
}

// A client that does not read its replies holds a bounded amount of memory, and no command fails
// because it was pipelined, even if the node's budget is small.
func TestPipelineMemoryIsBounded(t *testing.T) {
	for _, budget := range []int64{0, 80 * pipelinedBytes} { // Pipelines get a quarter of it.
		inWorld(t, withBudget(budget), func(w *world) {
			u := w.dial()
			value := strings.Repeat("v", 10_000)
			for i := range 100 {
				u.send(encode("HSET", strconv.Itoa(i), "f", value))
				u.expect("HSET", ":1")
			}

			u.send(repeatCommand(100, "HMGET %d"+strings.Repeat(" f", 20)))
			for range 100 {
				synctest.Wait()
				if w.admitted().BufferBytes > 2*maxPipelineBytes {
					t.Fatalf("the connection holds %d bytes", w.admitted().BufferBytes)
				}
				u.expect("HMGET", "*20"+strings.Repeat(" "+value, 20))
			}
		})
	}
}

func TestPipelinedCommandsAreAuthorized(t *testing.T) {
	inSecured(t, certs.Require, func(s *secured) {
		u := s.as("alice", "read zero", "write zero/mine")
		u.send(
			encode("SET", "mine", "v") + encode("SET", "theirs", "v") +
				encode("GET", "other") + encode("GET", "theirs") + encode("GET", "mine"),
		)

		for _, want := range []string{"+OK", "-NOPERM…", "$-1", "$-1", "v"} {
			u.expect("a pipeline", want)
		}

		if s.largestBatch.Load() != 2 {
			t.Errorf("the largest batch had %d commands, want 2", s.largestBatch.Load())
		}
	})
}

func TestPipelineAbandonedDuringProcessPauseIsDropped(t *testing.T) {
	inWorld(t, nil, func(w *world) {
		w.stoodStill.Store(true)
		gone := w.dial()
		gone.send(repeatCommand(3, "SET %d old"))
		_ = gone.Close()
		w.dial().talk("1m\nMGET 0 1 2 => *3 $-1 $-1 $-1")
	})
}

func TestPanicInAPipelineFailsOneCommand(t *testing.T) {
	inWorld(t, func(o *Options) { o.Logger = slog.New(slog.DiscardHandler) }, func(w *world) {
		u := w.dial()
		u.send(encode("SET", "panic", "v") + encode("SET", "k", "v"))
		u.expect("the panic", "-UNCERTAIN…")
		u.expect("the other command", "+OK")
	})
}

// Whatever peekCommand accepts, the reader parses in the same way.
func FuzzPeekCommand(f *testing.F) {
	for _, seed := range []string{
		encode("GET", "k") + "*", encode("SET", "k", "a\r\nb"),
		"*1\r\n$1\r\nab\r\n", "*1\n$1\na\n", "*0\r\n", "\r\n", "*-1\r\n",
	} {
		f.Add([]byte(seed))
	}

	f.Fuzz(func(t *testing.T, raw []byte) {
		args, size, _ := peekCommand(nil, raw)
		if size == 0 {
			return
		}
		r := reader{bufio.NewReaderSize(bytes.NewReader(raw), len(raw)), func(int, int, int) error { return nil }}
		want, err := r.command(nil)
		if err != nil || fmt.Sprintf("%q", args) != fmt.Sprintf("%q", want) || r.Buffered() != len(raw)-size {
			t.Errorf("peeked %q in %d bytes, but read %q, %v", args, size, want, err)
		}
	})
}
