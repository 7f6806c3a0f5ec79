package resp

import (
	"fmt"
	"strings"
	"testing"

	"starling/server/health/top"
	"starling/server/health/traffic"
)

func TestUsageCountsEachKeyOnce(t *testing.T) {
	inWorld(t, nil, func(w *world) {
		u := w.dial()
		for _, command := range []string{"PING", "MSET a 1 b 2", "GET a", "DBSIZE", "MULTI", "SET c 33", "EXEC"} {
			u.do(command)
		}

		for _, isOverloaded := range []bool{false, true} {
			w.isLowOnMemory.Store(isOverloaded)
			u.send(encode("GET", "a") + encode("GET", "b") + encode("GET", "a"))
			for range 3 {
				u.reply()
			}
		}
		u.send(encode("SET", "large", strings.Repeat("x", 2*unchargedBytes)))
		u.reply()

		result := w.server.opts.Top.Gather(t.Context())
		got := fmt.Sprintln(result.Total.Requests(), result.Total.Counts[traffic.Failed])
		for _, r := range result.Rankings[top.Keys].Rows {
			got += fmt.Sprintln(r.Name, r.Requests(), r.Counts[traffic.Failed], r.BytesIn, r.BytesOut)
		}

		if want := "12 4\nzero/a 6 2 7 23\nzero/b 3 1 4 9\nzero/c 1 0 3 9\n"; got != want {
			w.t.Errorf("got\n%swant\n%s", got, want)
		}
	})
}
