package resp

import (
	"fmt"
	"strings"
	"testing"

	"starling/internal/certs"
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

func TestUsageOmitsNamesWithoutRights(t *testing.T) {
	inSecured(t, certs.Require, func(s *secured) {
		s.as("eve").talk("GET guess => -NOPERM…\nDBSIZE => -NOPERM…")

		// An overloaded node rejects commands before it authorizes them.
		u := s.as("app", "read zero/own")
		for _, isOverloaded := range []bool{false, true} {
			s.isLowOnMemory.Store(isOverloaded)
			u.send(encode("GET", "guess") + encode("GET", "own") + encode("GET", "other"))
			for range 3 {
				u.reply()
			}
		}

		got := map[string]uint64{}
		for _, ranking := range s.server.opts.Top.Gather(t.Context()).Rankings {
			for _, r := range ranking.Rows {
				got[r.Name] = r.Requests()
			}
		}

		if want := "map[app:6 eve:2 zero:2 zero/own:2]"; fmt.Sprint(got) != want {
			s.t.Errorf("got %v, want %s", got, want)
		}
	})
}
