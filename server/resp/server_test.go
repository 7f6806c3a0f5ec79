package resp

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"starling/client"
	"starling/coordinator/route"
	"starling/internal/rpc"
	"starling/store"
)

func TestCommandScripts(t *testing.T) {
	for _, name := range []string{"strings", "expiry", "fields", "refusals"} {
		t.Run(name, func(t *testing.T) {
			script, err := os.ReadFile("testdata/" + name + ".txt")
			if err != nil {
				t.Fatal(err)
			}
			inWorld(t, nil, func(w *world) { w.dial().talk(string(script)) })
		})
	}
}

func TestRepliesToATransactionArriveTogether(t *testing.T) {
	inWorld(t, nil, func(w *world) {
		u := w.dial()
		u.do("MULTI\r\nSET k v\r\nEXEC")
		if u.in.Buffered() == 0 {
			w.t.Error("the reply to MULTI came alone")
		}
	})
}

func TestBucketWithOtherModeIsNotModified(t *testing.T) {
	inWorld(t, func(o *Options) { o.Databases = []string{"carts"} }, func(w *world) {
		w.dial().talk("SET k v => -NODB database 0 uses bucket carts, which must have conflicts=redis…")
	})
}

// Source: "Dropping a bucket" in docs/build/buckets.md.
func TestDroppedBucketIsRejected(t *testing.T) {
	inWorld(t, func(o *Options) { o.Databases = []string{"gone"} }, func(w *world) {
		w.dial().talk("SET k v => -NODB bucket gone was dropped and refuses writes: restore it…")
	})
}

func TestBucketWithPartitionDelimiterIsRejected(t *testing.T) {
	inWorld(t, func(o *Options) { o.Databases = []string{"orders"} }, func(w *world) {
		u := w.dial()
		for _, command := range []string{"SET k v", "GET k", "SCAN 0", "KEYS *", "DBSIZE", "FLUSHDB"} {
			u.talk(command + " => -NODB database 0 uses bucket orders, which has a partition_delimiter…")
		}
	})
}

func TestFlushAllChecksEveryDatabaseFirst(t *testing.T) {
	inWorld(t, func(o *Options) { o.Databases = []string{"zero", "carts"} }, func(w *world) {
		w.dial().talk("SET k v => +OK\nFLUSHALL => -NODB…\nGET k => v")
	})
}

func TestPatternsAreBounded(t *testing.T) {
	inWorld(t, nil, func(w *world) {
		u := w.dial()
		longest := strings.Repeat("*", client.MaxKeyBytes)
		for _, command := range []string{"KEYS ", "SCAN 0 MATCH ", "SSCAN k 0 MATCH ", "HSCAN k 0 MATCH "} {
			u.talk(command + longest + " => *…")
			u.talk(command + longest + "* => -REFUSED the pattern is 1281 bytes long…")
		}
	})
}

func TestPanicDoesNotEndTheProcess(t *testing.T) {
	inWorld(t, func(o *Options) { o.Logger = slog.New(slog.DiscardHandler) }, func(w *world) {
		w.dial().talk(`
			MGET k panic => -UNAVAILABLE…
			DEL panic panic => -UNCERTAIN…
			GET panic => closed`)
		w.dial().talk("PING => +PONG")
		if n := w.panics.Load(); n < 3 {
			t.Errorf("%d panics were counted, want at least one for each of three commands", n)
		}
	})
}

func TestErrorPrefixIndicatesWriteOutcome(t *testing.T) {
	unreachable := []route.ReplicaError{{Err: rpc.ErrUnreachable}}
	for err, word := range map[error]string{
		store.ErrDiskFull: "UNAVAILABLE",
		errors.Join(rpc.ErrNotReady, context.Canceled):              "UNAVAILABLE",
		&route.QuorumError{Causes: unreachable}:                     "UNAVAILABLE",
		&route.QuorumError{Causes: unreachable, MaybeApplied: true}: "UNCERTAIN",
		errors.Join(rpc.ErrUnknown, store.ErrClosed):                "UNCERTAIN",
		context.DeadlineExceeded:                                    "UNCERTAIN",
		errors.New("unheard of"):                                    "UNCERTAIN",
	} {
		inWorld(t, nil, func(w *world) {
			w.broken["bad"] = err
			w.dial().talk(`
				SET good v => +OK
				INCR bad => -` + word + `…
				GET bad => -UNAVAILABLE…
				MGET good bad => -UNAVAILABLE…
				DEL good bad => -UNCERTAIN…`)
		})
	}
}

func TestScanReturnsEachKeyOnceThroughAnyConnection(t *testing.T) {
	inWorld(t, nil, func(w *world) {
		u := w.dial()
		var want, got []string
		for i := range 30 {
			want = append(want, fmt.Sprintf("k%02dx", i))
			u.talk(fmt.Sprintf("MSET k%02dx v k%[1]dy v => +OK", i))
		}

		pages := 0
		for cursor := "0"; pages == 0 || cursor != "0"; pages++ {
			words := strings.Fields(w.dial().do("SCAN " + cursor + " MATCH k*x"))
			cursor = words[1]
			got = append(got, words[3:]...)
		}

		slices.Sort(got)
		if !slices.Equal(got, want) || pages != testPartitions {
			w.t.Errorf("%d pages with %v", pages, got)
		}

		u.talk(`
			SCAN 18446744073709551615 => -ERR invalid cursor
			SELECT 1 => +OK
			FLUSHDB => +OK
			SELECT 0 => +OK
			DBSIZE => :60
			FLUSHALL => +OK
			DBSIZE => :0`)
	})
}

func TestLimitsRejectCommandAndKeepConnection(t *testing.T) {
	inWorld(t, func(o *Options) { o.MaxConnections = 1 }, func(w *world) {
		u := w.dial()
		large := strings.Repeat("x", 2*unchargedBytes)
		w.dial().expect("a second connection", "-ERR max number of clients reached")
		u.send(
			encode("SET", "k", strings.Repeat("x", maxCommandBytes)) + encode("SET", "k", large) + encode("GET", "k"),
		)

		for _, want := range []string{"-REFUSED a command may have at most…", "+OK", large} {
			u.expect("a pipeline", want)
		}

		w.isLowOnMemory.Store(true)
		u.send(encode("ECHO", large))
		u.expect("a large command", "-UNAVAILABLE…")
		u.talk("GET absent => -UNAVAILABLE…\nPING => +PONG")
	})
}

func TestBrokenInputEndsTheConnection(t *testing.T) {
	inWorld(t, nil, func(w *world) {
		for _, raw := range []string{
			"*x\r\n", "*1\r\n\r\n", "*1\r\n$-1\r\n", "*1\r\n$1\r\nab\r\n", "*1\r\n$5\r\nPING\r\n", "GET \"k\r\n",
			strings.Repeat("x", bufferBytes), "POST / HTTP/1.1\r\n",
		} {
			u := w.dial()
			u.send(raw + "PING\r\n")
			u.expect(raw, "-ERR Protocol error…")
			u.expect(raw, "closed")
		}

		u := w.dial()
		u.send("*1\r\n$100000\r\n")
		u.expect("a command that stalls", "closed")
	})
}

func TestWriteAbandonedDuringProcessPauseIsDropped(t *testing.T) {
	inWorld(t, nil, func(w *world) {
		w.stoodStill.Store(true)
		gone := w.dial()
		gone.send("SET a old\r\nSET b old\r\n")
		_ = gone.Close()
		w.dial().talk("SET c new => +OK\n1m\nMGET a b c => *3 $-1 $-1 new")
	})
}

func TestShutdownCompletesStartedCommands(t *testing.T) {
	inWorld(t, func(o *Options) { o.DrainDelay = time.Second }, func(w *world) {
		idle, busy := w.dial(), w.dial()
		w.stop()
		synctest.Wait()
		idle.talk("PING => +PONG")
		busy.send("SET k")
		idle.expect("the delay", "closed")
		busy.send(" v\r\n")
		busy.expect("the rest of a command", "+OK")
		busy.expect("the last command", "closed")
	})
}

// Source: go-redis 9.24 sends a whole pipeline again if its connection closes before the last
// reply.
func TestShutdownWaitsForTheEndOfAPipeline(t *testing.T) {
	inWorld(t, nil, func(w *world) {
		w.beforePut = func() { time.Sleep(100 * time.Millisecond) }
		u := w.dial()
		u.talk("PING => +PONG")

		go func() {
			for range 5 { // Each piece ends between two commands.
				_, _ = io.WriteString(u, encode("INCR", "k"))
				w.stop()
			}
		}()
		for i := range 5 {
			u.expect("INCR", fmt.Sprint(":", i+1))
		}
		u.talk("INCR k => closed")
	})
}

// A client that has all its replies starts another pipeline, which the limit of the stop could cut.
func TestShutdownWithholdsTheEndOfALargeReply(t *testing.T) {
	inWorld(t, nil, func(w *world) {
		u, large := w.dial(), strings.Repeat("x", 3*bufferBytes)
		u.send(encode("SET", "large", large))
		u.expect("SET", "+OK")

		w.beforePut = func() {
			w.stop()
			time.Sleep(time.Millisecond)
		}
		u.send(encodeAll("INCR k", "GET large"))
		u.expect("INCR", ":1")
		u.expect("GET", large)
		u.talk("INCR k => closed")
	})
}

func TestShutdownEndsAClientThatNeverPauses(t *testing.T) {
	inWorld(t, nil, func(w *world) {
		u := w.dial()
		u.talk("PING => +PONG")
		w.stop()

		go func() {
			for err := error(nil); err == nil; time.Sleep(time.Millisecond) {
				_, err = io.WriteString(u, encode("INCR", "k"))
			}
		}()

		start, replies := time.Now(), 0
		for u.reply() != "closed" {
			replies++
		}
		if elapsed := time.Since(start); replies != len(w.written) || elapsed >= w.server.opts.ShutdownGrace {
			t.Errorf("after %v, %d of %d writes have a reply", elapsed, replies, len(w.written))
		}
		time.Sleep(time.Second)
	})
}

func TestStartingNodeSaysThatItIsLoading(t *testing.T) {
	var started chan struct{}
	set := func(o *Options) {
		started = make(chan struct{})
		o.Started = started
	}

	inWorld(t, set, func(w *world) {
		polling, impatient := w.dial(), w.dial()
		polling.talk("SELECT 0 => +OK")
		if info := polling.do("INFO"); !strings.Contains(info, "loading:1") {
			t.Errorf("INFO returns %q", info)
		}
		impatient.talk("PING => -LOADING…\nINCR k => -LOADING…")

		// A client that connects just before the start is not told anything.
		punctual := w.dial()
		punctual.send("INCR k\r\n")
		close(started)
		punctual.expect("the start", ":1")

		// The client will send the pipeline again, so none of its remaining commands may run.
		impatient.send(encodeAll("INCR k", "INCR other"))
		impatient.expect("the rest of a pipeline", "-LOADING…")
		impatient.expect("the rest of a pipeline", "-LOADING…")
		impatient.expect("a pause", "closed")

		if info := polling.do("INFO"); !strings.Contains(info, "loading:0") {
			t.Errorf("INFO returns %q", info)
		}
		polling.talk("GET k => 1")
	})
}

func FuzzReader(f *testing.F) {
	f.Add(encode("SET", "k", "a\r\nb"))
	f.Add("SET 'k' \"\\x00\"\n")
	read := func(raw string) ([][]byte, error) {
		return reader{bufio.NewReader(strings.NewReader(raw)), func(_, _, n int) error {
			if n > 1<<16 {
				return errNoBytes
			}
			return nil
		}}.command(nil)
	}

	f.Fuzz(func(t *testing.T, raw string) {
		args, err := read(raw)
		if err != nil {
			return
		}

		var words []string
		for _, arg := range args {
			words = append(words, string(arg))
		}

		if again, err := read(encode(words...)); err != nil || !reflect.DeepEqual(again, args) {
			t.Errorf("%q comes back as %q, %v", args, again, err)
		}
	})
}

// Package path serves as the reference, where its rules are the same.
func TestGlob(t *testing.T) {
	products := func(parts ...string) []string {
		all := []string{""}
		for range 3 {
			for _, head := range all {
				for _, part := range parts {
					all = append(all, head+part)
				}
			}
		}
		return all
	}

	keys := products("a", "c", "*")
	for _, pattern := range products("a", "*", "*a", "?", `\*`, "[a-b]", "[^a]") {
		for _, key := range keys {
			g := glob(pattern)
			want, _ := path.Match(pattern, key)
			if g.matches(key) != want || want && !strings.HasPrefix(key, g.prefix()) {
				t.Fatalf("%q, with the prefix %q, on %q: want %v", g, g.prefix(), key, want)
			}
		}
	}

	for g, key := range map[glob]string{"*": "a/b", "[a": "a", `a\`: `a\`, "[c-a]": "b"} {
		if !g.matches(key) {
			t.Errorf("%q does not match %q", g, key)
		}
	}
}

func TestExpiryInThePastWritesATombstone(t *testing.T) {
	for _, command := range []string{"EXPIRE k -1", "PEXPIREAT k 5", "GETEX k EXAT 1"} {
		inWorld(t, nil, func(w *world) {
			u := w.dial()
			u.do("SET k v")
			u.do(command)
			for _, o := range w.objects {
				if !o.Siblings[0].Tombstone {
					t.Errorf("%s stored %+v, want a tombstone", command, o.Siblings[0])
				}
			}
		})
	}
}
