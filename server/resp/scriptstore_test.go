package resp

import (
	"context"
	"testing"
	"time"

	"starling/internal/rpc/rpctest"
	"starling/ring"
	"starling/server/resp/script"
)

func TestEvaluationDoesNotBringFlushedScriptBack(t *testing.T) {
	inWorld(t, withPrograms, func(w *world) {
		u := w.dial()
		run := "EVALSHA " + u.do(`SCRIPT LOAD "return 1"`) + " 1 k"
		w.beforePut = func() { must(w.t, w.server.scripts.flush(w.t.Context())) }
		u.talk(run + " => :1")
		w.beforePut = nil
		u.talk(run + " => -NOSCRIPT…\n" + `EVAL "return 1" 1 k => :1` + "\n" + run + " => :1")
	})
}

func TestLookupDoesNotBringFlushedScriptBack(t *testing.T) {
	const source = "return 1"
	run := "EVALSHA " + script.Digest(source) + " 0"
	for _, isLoaded := range []bool{false, true} {
		var onFind func() bool // It reports whether the peer has the script.
		peer := findScriptMethod.Handle(func(context.Context, string) (foundScript, error) {
			return foundScript{Source: source, Exists: onFind(), IsLoaded: isLoaded}, nil
		})

		inWorld(t, func(o *Options) {
			withPrograms(o)
			network := rpctest.NewNetwork()
			network.Serve(ring.NodeID{2}, peer)
			o.Peers = network.Caller(ring.NodeID{1})
			o.OtherMembers = func() []ring.NodeID { return []ring.NodeID{{2}} }
		}, func(w *world) {
			u := w.dial()
			flushHere := func() { _, _ = w.server.scripts.handleFlush(w.t.Context(), struct{}{}) }
			fetchAndExpect := func(duringFetch func(), wantLater string) {
				w.t.Helper()
				onFind = func() bool { duringFetch(); return true }
				u.talk(run + " => :1")
				onFind = func() bool { return false }
				time.Sleep(maxFlushTime)
				u.talk(run + " => " + wantLater)
			}

			fetchAndExpect(func() {}, "-NOSCRIPT…") // The node may have flushed just before it restarted.
			fetchAndExpect(flushHere, "-NOSCRIPT…")
			flushHere()
			fetchAndExpect(func() {}, "-NOSCRIPT…")
			fetchAndExpect(func() {}, ":1")
		})
	}
}
