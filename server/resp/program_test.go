package resp

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"starling/client/admin"
	"starling/coordinator/route"
	"starling/internal/certs"
	"starling/internal/rpc/rpctest"
	"starling/ring"
	"starling/server/auth/registry"
	"starling/server/resp/script"
	"starling/store"
	"starling/store/datatype/register"
)

// withPrograms makes database 0 linearizable with multi=batch. Keys that start with the name of
// another bucket are stored there.
func withPrograms(o *Options) {
	o.Databases = []string{"batch"}
	o.Routes = []Route{{0, "atomic", "atomic"}, {0, "cache", "cache"}, {0, "zero", "zero"}}
}

// transact queues the comma-separated commands, and checks the reply to EXEC. If want is an error,
// each command must get it.
func (u *user) transact(commands, want string) {
	u.t.Helper()
	u.talk("MULTI => +OK\n" + strings.ReplaceAll(commands+",", ",", " => +QUEUED\n"))
	if want[0] == '-' {
		u.wantExecError(strings.Count(commands, ",")+1, want)
	} else {
		u.talk("EXEC => " + want)
	}
}

// wantExecError sends EXEC, and expects an array that holds the error want count times.
func (u *user) wantExecError(count int, want string) {
	u.t.Helper()
	u.send("EXEC\r\n")
	if header, _ := u.in.ReadString('\n'); header != fmt.Sprintf("*%d\r\n", count) {
		u.t.Fatalf("EXEC: got %q, want an array of %d errors", header, count)
	}

	for range count {
		u.expect("EXEC", want)
	}
}

// Redis queues all of these commands, so its clients expect an array from EXEC.
func TestExecRepeatsErrorForEachCommand(t *testing.T) {
	for _, bucket := range []string{"batch", "cache"} {
		inWorld(t, func(o *Options) { o.Databases = []string{bucket} }, func(w *world) {
			u := w.dial()
			for _, refused := range []string{"ZADD z 1 m", "DBSIZE", "CONFIG GET save", `GET ""`} {
				u.transact("SET a 1,"+refused+",SET b 1", "-REFUSED…")
			}

			u.talk("MULTI => +OK\nSET a 1 => +QUEUED")
			u.send(encode("SET", "b", strings.Repeat("x", maxCommandBytes)))
			u.expect("a command that is too large to read", "+QUEUED")
			u.wantExecError(2, "-REFUSED a command may have at most…")

			u.talk("MULTI => +OK\nZCARD z => +QUEUED\nGET => -ERR…\nEXEC => -EXECABORT…")

			w.isLowOnMemory.Store(true)
			u.transact("SET a 1,SET b 1", "-UNAVAILABLE…")
			u.do("SELECT 1")
			u.transact("SET a 1,SET b 1", "-NODB…")

			if len(w.written) > 0 {
				w.t.Errorf("failed transactions wrote %q", w.written)
			}
		})
	}
}

func TestProgramConversations(t *testing.T) {
	for _, name := range []string{"lua", "scripts", "transactions", "differences"} {
		t.Run(name, func(t *testing.T) {
			text, err := os.ReadFile("testdata/" + name + ".txt")
			must(t, err)
			inWorld(t, withPrograms, func(w *world) { w.dial().talk(string(text)) })
		})
	}
}

func TestSeveralKeysAreRefusedDuringAnUpgrade(t *testing.T) {
	inWorld(t, withPrograms, func(w *world) {
		u := w.dial()
		u.talk(`EVAL "return 1" 2 a b => -REFUSED EVAL needs transactions, which some members do not support yet…`)
		u.talk(`MSETNX a 1 b 2 => -REFUSED MSETNX needs transactions, which some members do not support yet…`)
	})
}

func TestAbortedProgramWritesNothing(t *testing.T) {
	inWorld(t, withPrograms, func(w *world) {
		u := w.dial()
		for rest, want := range map[string]string{
			"pcall(string.rep, 'x', 33 * 2^20)":                "-REFUSED the script exceeded its limit…",
			"return string.rep('x', 8 * 2^20)":                 "-REFUSED the script exceeded its limit…",
			"redis.pcall('SET', KEYS[1], string.rep('x', 17))": "-REFUSED the value is 17 bytes long…",
			"redis.call('ZADD', KEYS[1], 1, 'm')":              "-REFUSED Starling does not support ZADD…",
			"redis.call('SELECT', 0)":                          "-REFUSED Starling does not support SELECT…",
			"redis.call('SET', 'other', 1)":                    "-REFUSED a script can access only…",
		} {
			command := `EVAL "redis.call('INCR', KEYS[1]) ` + rest + `" 1 atomic`
			u.talk(command + " => " + want)
			u.talk("MULTI => +OK\nINCR atomic => +QUEUED\n" + command + " => +QUEUED")
			u.wantExecError(2, want)
			u.talk("EXISTS atomic other => :0")
		}

		u.talk(`EVAL "return redis.call('HSET', KEYS[1], 'f', string.rep('x', 2^15))" 1 h => :1`)
		u.transact("HSET h g 1,HMGET h"+strings.Repeat(" f", 257), "-REFUSED the reply to a command…")
		defer w.occupyAllBut(1 << 20)()
		u.talk(
			`EVAL "redis.call('DEL', KEYS[1]) for i = 1, 3 do string.rep('x', 2^20) end" 1 h => -UNAVAILABLE…` +
				"\nHLEN h => :1",
		)
	})
}

func TestTimeIsConstantInProgram(t *testing.T) {
	var ticks, uncertainty time.Duration
	inWorld(t, func(o *Options) {
		withPrograms(o)
		o.Now = func() time.Time { ticks += time.Millisecond; return time.Now().Add(ticks) }
		o.TTLStart = func(context.Context) (time.Time, error) { return o.Now().Add(uncertainty), nil }
	}, func(w *world) {
		u := w.dial()
		u.talk(`EVAL "return redis.call('TIME')[2] - redis.call('TIME')[2]" 1 k => :0`)
		u.transact("SET k v PX 500,PTTL k,PTTL k", "*3 +OK :500 :500")
		u.transact("INCR atomic,PEXPIRE atomic 700,PTTL atomic", "*3 :1 :1 :700")
		time.Sleep(time.Second)
		uncertainty = 2 * time.Second
		u.transact("SET k v NX EX 5,TTL k", "*2 +OK :7")
	})
}

func TestDefaultTTLIsInvisibleToCommands(t *testing.T) {
	for _, bucket := range []string{"atomic", "one"} { // Both have a TTL of a minute.
		for _, create := range []string{
			"INCR k", "SET k 1", "MSET k 1", "SET k 1 KEEPTTL", "GETSET k 1", "SADD k m", "HSET k f v", "HINCRBY k f 1",
		} {
			inWorld(t, func(o *Options) { o.Databases = []string{bucket} }, func(w *world) {
				u := w.dial()
				for _, conversation := range []string{
					"PTTL k => :-1\nEXPIRETIME k => :-1\nEXPIRE k 5 XX => :0\nEXPIRE k 99 GT => :0\n59s\n" +
						"EXISTS k => :1\n1s",
					"EXPIRE k 5 NX => :1\n1s\nEXPIRE k 5 NX => :0\nTTL k => :4\n4s",
					"EXPIRE k 90 LT => :1\n89s\nTTL k => :1\n1s",
					"SET k 2 KEEPTTL => +OK\n30s\nINCR k => :3\nTTL k => :-1\n1m",
					"PERSIST k => :1\n2m\nDEL k => :1",
				} {
					u.do(create)
					u.talk(conversation + "\nEXISTS k => :0")
				}
			})
		}
	}

	inWorld(t, withPrograms, func(w *world) {
		u := w.dial()
		u.transact("INCR atomic1,EXPIRE atomic1 5 NX,TTL atomic1", "*3 :1 :1 :5")
		u.talk(
			`EVAL "redis.call('INCR', KEYS[1]) return redis.call('PTTL', KEYS[1])" 1 atomic2 => :-1` +
				"\n1m\nEXISTS atomic2 => :0",
		)
	})
}

// Perl's CHI lists the entries of a cache in a set without an expiry, which must outlive them.
func TestWriteRenewsOnlyDefaultExpiry(t *testing.T) {
	for _, bucket := range []string{"atomic", "one"} { // Both have a TTL of a minute.
		for write, create := range map[string]string{
			"INCR k":          "SET k 1",
			"SET k 2 KEEPTTL": "SET k 1",
			"SADD k a":        "SADD k a",
			"SREM k a":        "SADD k a b",
			"HSET k b 1":      "HSET k a 1",
			"HINCRBY k a 1":   "HSET k a 1",
			"HDEL k a":        "HSET k a 1 b 1",
		} {
			for expiry, want := range map[string]string{
				"PING":         "59s\nTTL k => :-1\n1s\nEXISTS k => :0",
				"EXPIRE k 50":  "TTL k => :10\n10s\nEXISTS k => :0",
				"EXPIRE k 500": "TTL k => :460",
				"PERSIST k":    "1h\nEXISTS k => :1",
			} {
				inWorld(t, func(o *Options) { o.Databases = []string{bucket} }, func(w *world) {
					u := w.dial()
					u.do(create)
					u.do(expiry)
					time.Sleep(40 * time.Second)
					u.do(write)

					w.t.Logf("bucket %s: %s, %s, %s", bucket, create, expiry, write)
					u.talk(want)
				})
			}
		}
	}
}

func TestTransactionNeedsSuitableBuckets(t *testing.T) {
	inWorld(t, withPrograms, func(w *world) {
		u := w.dial()
		const needsFeature = "-REFUSED %s needs transactions, which some members do not support yet…"
		u.transact("SET k 1,SET atomic 1", fmt.Sprintf(needsFeature, "MULTI"))
		u.transact("MSET k 1 zero 1", "-REFUSED a transaction over several keys can be atomic only in "+
			"linearizable buckets; to run it as a batch that is atomic for each key, "+
			"give bucket zero the property multi=batch")
		u.transact("SET k 1,INCR cache,INCR cache", "-REFUSED Starling does not support MULTI…")
		u.transact("SET k 1,MSETNX a 1 b 1", fmt.Sprintf(needsFeature, "MULTI"))
		u.talk("WATCH k => " + fmt.Sprintf(needsFeature, "WATCH"))
		u.transact("SET k 1", "-REFUSED the transaction depends on a WATCH that was rejected…")
		u.transact("SET k 1,FLUSHDB", "-REFUSED…")
		if len(w.written) > 0 {
			w.t.Errorf("refused transactions wrote %q", w.written)
		}

		u.transact("INCR k,INCR k,MSET cache1 a cache2 b", "*3 :1 :2 +OK")
		if len(w.written) != 3 {
			w.t.Errorf("wrote %q, want each key once", w.written)
		}
	})
}

func TestProgramErrorsIndicateOutcome(t *testing.T) {
	inWorld(t, withPrograms, func(w *world) {
		w.broken["full"], w.broken["busy"] = store.ErrDiskFull, register.ErrForgotten
		u := w.dial()
		u.talk(
			"EVAL return 1 full => -UNAVAILABLE…\nEVAL return 1 busy => -UNCERTAIN…\nEVAL_RO return 1 busy => -UNAVAILABLE…",
		)
		u.transact("PING,INCR full", "-UNAVAILABLE…")
		u.transact("INCR k,INCR full", "-UNCERTAIN…")
		u.transact("GET k,GET busy", "-UNAVAILABLE…")
	})
}

// A retry does not help once a key is lost, so the reply must lead to the diagnosis.
func TestDamageReplyNamesTheNextStep(t *testing.T) {
	if reply := errorReplyFor(store.ErrCorrupt, true); !strings.Contains(reply.text, "starling doctor") {
		t.Errorf("the reply is %q", reply.text)
	}

	// The key is not lost if another owner has read it.
	causes := []route.ReplicaError{{Err: store.ErrSealed}, {Err: store.ErrCorrupt}}
	for received, want := range []string{"accept-loss", "starling doctor"} {
		err := &route.QuorumError{Required: 2, Received: received, Causes: causes}
		if reply := errorReplyFor(err, false); !strings.Contains(reply.text, want) {
			t.Errorf("with %d responses, the reply is %q, want %q in it", received, reply.text, want)
		}
	}
}

func TestSearchForScriptsCountsTowardsTimeoutOfExec(t *testing.T) {
	inWorld(t, func(o *Options) {
		withPrograms(o)
		o.OtherMembers = func() []ring.NodeID { time.Sleep(peerTimeout); return nil }
	}, func(w *world) {
		u := w.dial()
		u.transact(
			"SET k 1"+strings.Repeat(",EVALSHA "+script.Digest("unknown")+" 1 k", 6),
			"-UNAVAILABLE nothing was written: the transaction timed out…",
		)
		u.talk("EXISTS k => :0")
	})
}

func TestQueuedCommandsAreCharged(t *testing.T) {
	inWorld(t, withPrograms, func(w *world) {
		u := w.dial()
		large := encode("ECHO", strings.Repeat("x", maxCommandBytes/2))
		queue := func() {
			u.send("MULTI\r\n" + large + large)
			for _, want := range []string{"+OK", "+QUEUED", "+QUEUED"} {
				u.expect("a large transaction", want)
			}
		}

		queue()
		u.wantExecError(2, "-REFUSED a transaction may use at most…")

		queue()
		synctest.Wait()
		if w.admitted().BufferBytes < maxCommandBytes/2 {
			w.t.Errorf("%d bytes are charged, want the queued command", w.admitted().BufferBytes)
		}
		u.expect("an idle transaction", "closed")
	})
}

func TestRepliesAreChargedDuringConsensus(t *testing.T) {
	inWorld(t, withPrograms, func(w *world) {
		w.dial().talk(`EVAL "redis.call('INCR', KEYS[1]) return string.rep('x', 2^20)" 1 k => xxx…`)
		if w.bytesInConsensus < 2<<20 {
			w.t.Errorf("%d bytes were charged, want the replies of both evaluations", w.bytesInConsensus)
		}
	})
}

func TestCommandLargerThanBudgetFailsPermanently(t *testing.T) {
	const budget, tooLarge = 1 << 20, "-OOM the command needs more memory than max_inflight_bytes allows…"
	inWorld(t, func(o *Options) { withPrograms(o); withBudget(budget)(o) }, func(w *world) {
		u := w.dial()
		allocate := func(n int) string {
			return fmt.Sprintf("redis.call('INCR', KEYS[1]) for i = 1, %d do pcall(string.rep, 'x', 2^15) end", n)
		}

		u.send(encode("EVAL", allocate(32), "1", "k"))
		u.expect("a large script", tooLarge)
		u.send(encode("EVAL", allocate(8), "1", "k", strings.Repeat("x", budget/4)))
		u.expect("a script that fits only without its argument", tooLarge)

		echo := encode("ECHO", strings.Repeat("x", budget))
		u.send("MULTI\r\n" + echo + echo + "EXEC\r\n")
		for _, want := range []string{"+OK", "+QUEUED", "+QUEUED", "*2 " + tooLarge} {
			u.expect("a large transaction", want)
		}

		u.send(encode("EVAL", allocate(8), "1", "k"))
		u.expect("a small script", "$-1")
		u.talk("GET k => 1")
		if !strings.Contains(fmt.Sprint(w.server.Refusals()), "EVAL Raise max_inflight_bytes") {
			w.t.Errorf("the refusals are %v", w.server.Refusals())
		}
	})
}

func TestGrantsApplyToEachCommandOfAProgram(t *testing.T) {
	inSecured(t, certs.Require, func(s *secured) {
		s.as("plain", "read batch", "write batch").
			talk("EVAL return 0 => -NOPERM…\nSCRIPT LOAD return => -NOPERM…\nSCRIPT EXISTS 0 => -NOPERM…")
		u := s.as("app", "script batch/k", "write batch", "read batch/other")
		u.talk(`
			EVAL "return redis.call('SET', KEYS[1], 1)" 1 k => +OK
			EVAL "return redis.call('SET', KEYS[1], 2, 'GET')" 1 k => -NOPERM SET requires the read right…
			EVAL "redis.call('SET', KEYS[1], 3) redis.call('DEL', KEYS[1])" 1 k => -NOPERM DEL requires the delete right…
			EVAL return 1 other => -NOPERM…
			SCRIPT EXISTS 0 => *1 :0
			SCRIPT FLUSH => -NOPERM…
			MULTI => +OK
			GET k => -NOPERM…
			EXEC => -EXECABORT…
			MULTI => +OK
			SET k 4 => +QUEUED`)

		s.change(func(c *registry.Change) { c.Revoke("app", admin.Grant{Right: admin.RightWrite, Bucket: "batch"}) })
		u.wantExecError(1, "-NOPERM…")
		s.as("boss", "admin").talk("GET k => 1\nSCRIPT FLUSH => +OK")
		if !s.audited(`"action":"redis eval","reason":"lacks delete batch"`) {
			s.t.Error("the audit log lacks the command that was denied in a script")
		}
	}, withPrograms)
}

func TestScriptStoreIsBounded(t *testing.T) {
	inWorld(t, withPrograms, func(w *world) {
		u := w.dial()
		fill := func(count int, command func(source string) string) (firstSHA string) {
			source := func(i int) string { return fmt.Sprintf("return %d, %60000d", count, i) }
			for i := range count {
				u.send(command(source(i)))
				u.reply()
			}
			return script.Digest(source(0))
		}

		w.broken[scriptsRecord] = store.ErrDiskFull
		u.talk("SCRIPT LOAD return => -UNAVAILABLE…")
		clear(w.broken)
		loaded := u.do("SCRIPT LOAD return")
		if !strings.Contains(string(w.record), "return") {
			w.t.Error("repeating a failed SCRIPT LOAD did not save the script")
		}

		evaluated := fill(30, func(source string) string { return encode("EVAL", source, "0") })
		u.talk("SCRIPT EXISTS " + evaluated + " " + loaded + " => *2 :0 :1")
		fill(10, func(source string) string { return encode("SCRIPT", "LOAD", source) })
		u.talk("EVALSHA " + loaded + " 0 => -NOSCRIPT…")
		if len(w.record) > maxLoadedBytes {
			w.t.Errorf("%d bytes are saved", len(w.record))
		}
	})
}

func TestRefusalsAreReported(t *testing.T) {
	inWorld(t, withPrograms, func(w *world) {
		u := w.dial()
		u.talk(`
			EVAL "#!lua" 0 => -REFUSED…
			secret => -ERR…
			COMMAND DOCS => -ERR…
			GET => -ERR…
			EVAL return 1 zero => -REFUSED…
			EVAL "redis.pcall('ZADD', KEYS[1], 1, 'm')" 1 k => $-1`)

		u.transact("DEL atomic1 atomic2", "-REFUSED…")
		u.send(encode("SETNX", "zero1", "v") + encode("SETNX", "zero2", "v"))
		u.reply()
		u.reply()
		got := w.server.Refusals()

		want := [][2]string{
			{"SETNX 2", "linearizable"},
			{"MULTI 1", "Upgrade all members"},
			{"ZADD 1", "No setting"},
			{"EVAL 1", "bucket zero"},
			{"unknown 1", "redis.md"},
			{"EVAL 1", "#!"},
		}

		for i, r := range want {
			if len(got) != len(want) || fmt.Sprint(got[i].Command, " ", got[i].Count) != r[0] ||
				!strings.Contains(got[i].Remedy, r[1]) {
				w.t.Fatalf("got %v, want %v", got, want)
			}
		}

		time.Sleep(refusalRetention + time.Second)
		if len(w.server.Refusals()) > 0 {
			w.t.Error("old refusals are still reported")
		}
	})
}

func TestEachRefusalIsCountedOnce(t *testing.T) {
	large := strings.Repeat("x", 17)
	for commands, want := range map[string]string{
		`EVAL "redis.pcall('ZADD', KEYS[1]) redis.pcall('LPUSH', KEYS[1])" 1 k`: "LPUSH ZADD",
		`EVAL "redis.call('SET', KEYS[1], ARGV[1])" 1 atomic ` + large:          "EVAL",
		`EVAL "redis.set_repl(0)" 0`:                                            "EVAL",
		`EVAL "return ` + strings.Repeat("not ", 400) + `1" 0`:                  "EVAL",
		"SET atomic " + large:                                                   "SET",
		"MULTI;SET atomic " + large + ";EXEC":                                   "SET",
		"MULTI;SETNX zero v;EXEC":                                               "SETNX",
		"GET " + strings.Repeat("k", 1281):                                      "GET",
		"SET k v IFEQ old":                                                      "SET IFEQ",
		"HSCAN k 0 NOVALUES":                                                    "HSCAN NOVALUES",
		"MULTI;ZCARD k;GET k;EXEC":                                              "ZCARD",
		"SELECT 1":                                                              "SELECT",
		"SCRIPT KILL":                                                           "SCRIPT KILL",
		"CLIENT REPLY OFF":                                                      "CLIENT REPLY",
		"EVAL syntax 0;SET k v what;INCRBY k x;CLIENT MAINT_NOTIFICATIONS":      "", // Redis rejects these too.
	} {
		inWorld(t, withPrograms, func(w *world) {
			u := w.dial()
			for command := range strings.SplitSeq(commands, ";") {
				u.do(command)
			}
			if got := refusedCommands(w.server); got != want {
				w.t.Errorf("%.60s: counted %q, want %q", commands, got, want)
			}
		})
	}

	inWorld(t, withPrograms, func(w *world) {
		u := w.dial()
		u.send(encode("SET", "k", strings.Repeat("x", maxCommandBytes)))
		u.reply()
		if refusedCommands(w.server) != "SET" {
			w.t.Errorf("a command that is too large to read: counted %q", refusedCommands(w.server))
		}
	})

	inSecured(t, certs.Require, func(s *secured) {
		s.as("app", "script batch").talk(`GET k => -NOPERM…` + "\n" + `EVAL "redis.pcall('DEL', KEYS[1])" 1 k => $-1`)
		if got := refusedCommands(s.server); got != "DEL GET" {
			s.t.Errorf("commands without a grant: counted %q", got)
		}
	}, withPrograms)
}

// refusedCommands returns one name for each refusal that s has counted, latest first.
func refusedCommands(s *Server) (names string) {
	for _, r := range s.Refusals() {
		names += strings.Repeat(r.Command+" ", int(r.Count))
	}
	return strings.TrimSpace(names)
}

func TestMessages(t *testing.T) {
	plain := program{"k", [][][]byte{withName("get", []byte("k"))}, reads | scripts, true, 7, time.Minute, 16, nil}
	result := programResult{[][]byte{[]byte(":1\r\n")}, "ERR", true, writes, []refusal{{"ZADD", "None."}}, false, ""}
	rpctest.Check(t, rpctest.Partial(
		rpctest.Of("program", plain, programEncoding),
		rpctest.Of("program-result", result, resultEncoding),
	))

	watched, stale := plain, result
	watched.Watched, stale.IsStale = &register.Mark{LastWrite: 512, HasValue: true}, true
	rpctest.Check(t, []rpctest.Message{
		rpctest.Of("program-watched", watched, programEncoding),
		rpctest.Of("program-result-stale", stale, resultEncoding),
		rpctest.Of("find-script-request", script.Digest("return"), findScriptMethod.Request),
		rpctest.Of("find-script-reply", foundScript{"return", true, true}, findScriptMethod.Reply),
		rpctest.Of("load-script-request", "return", loadScriptMethod.Request),
		rpctest.Of("saved-scripts", []string{"return 1", "return 2"}, savedScriptsEncoding),
	})
}
