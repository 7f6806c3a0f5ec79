package clustercmd

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/cmd/internal/clitest"
)

// runAwaitRepair waits for a repair, while a fake node returns the responses in order and then
// repeats the last. It also returns the progress output.
func runAwaitRepair(
	t *testing.T, timeout time.Duration, begun map[string]any, responses ...any,
) (last *admin.RepairStatus, progress string, failed error) {
	t.Helper()
	requests := 0
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		doc := responses[min(requests, len(responses)-1)]
		requests++
		if r.Method != http.MethodGet || doc == nil {
			clitest.WriteProblem(w, http.StatusServiceUnavailable, "not-ready", "")
			return
		}
		_ = json.NewEncoder(w).Encode(doc)
	}))
	defer srv.Close()

	var out bytes.Buffer
	a := &cli.App{Err: &out, EndpointFlag: []string{srv.URL}, Timeout: timeout, Env: func(string) string { return "" }}
	raw, err := json.Marshal(begun)
	if err != nil {
		t.Fatal(err)
	}

	first := &admin.RepairStatus{}
	if err := json.Unmarshal(raw, first); err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	last, failed = awaitRepair(ctx, a, first, time.Millisecond)
	return last, out.String(), failed
}

func TestRepairWait(t *testing.T) {
	none := []string{}
	begun := clitest.RepairStatusDoc(none, clitest.MemberRepairDoc("n1", 3, 0, 20),
		clitest.MemberRepairDoc("n2", 1, 0, 14), clitest.MemberRepairDoc("n3", 9, 0, 0))
	half := clitest.RepairStatusDoc(none, clitest.MemberRepairDoc("n1", 3, 20, 20),
		clitest.MemberRepairDoc("n2", 1, 7, 14))
	done := clitest.RepairStatusDoc(none, clitest.MemberRepairDoc("n1", 3, 20, 20),
		clitest.MemberRepairDoc("n2", 1, 14, 14))

	for name, tc := range map[string]struct {
		begun     map[string]any
		responses []any
		wantText  string // empty if every pair was compared
		pairs     int    // in the last status
	}{
		"nothing to do":    {clitest.RepairStatusDoc(none, clitest.MemberRepairDoc("n1", 1, 0, 0)), []any{nil}, "", 0},
		"until finished":   {begun, []any{begun, half, done}, "", 34},
		"across an outage": {begun, []any{half, nil, clitest.RepairStatusDoc([]string{"n2"}), done}, "", 34},
		"a member did not start": {
			clitest.RepairStatusDoc([]string{"n4"}, clitest.MemberRepairDoc("n1", 3, 0, 20)), []any{done},
			"n4 did not start", 34,
		},
		"a member could not reach another": {
			begun,
			[]any{
				clitest.RepairStatusDoc(none, clitest.MemberRepairDoc("n1", 3, 20, 20, "n4", "n5"),
					clitest.MemberRepairDoc("n2", 1, 14, 14)),
			},
			"incomplete: n1 could not reach n4, n5",
			34,
		},
		"a member abandoned pairs": {
			begun,
			[]any{clitest.RepairStatusDoc(none, clitest.IncompleteRepair("n1", 3, 17, 20),
				clitest.MemberRepairDoc("n2", 1, 14, 14))},
			"n1 skipped 3 pairs",
			31,
		},
		"a member restarted": {
			begun,
			[]any{clitest.RepairStatusDoc(none, clitest.MemberRepairDoc("n1", 3, 20, 20),
				clitest.MemberRepairDoc("n2", 0, 0, 0))},
			"n2: restarted or started another repair",
			20,
		},
		"a member is gone": {
			begun,
			[]any{half, clitest.RepairStatusDoc([]string{"n2"}, clitest.MemberRepairDoc("n1", 3, 20, 20))},
			"n2: stopped responding",
			20,
		},
		"all are gone": {begun, []any{half, nil}, "n2: The detail. (HTTP 503)", 27},
	} {
		last, progress, err := runAwaitRepair(t, 0, tc.begun, tc.responses...)
		if (err == nil) != (tc.wantText == "") ||
			err != nil && (!strings.Contains(err.Error(), tc.wantText) || cli.ExitCode(err) != cli.ExitFailed) {
			t.Errorf("%s: waiting for the repair returned %v, want the failure text %q", name, err, tc.wantText)
		}
		if last.PairsDone != tc.pairs || progress != "" {
			t.Errorf("%s: last %+v, printed %q where there is no terminal", name, last, progress)
		}
	}

	_, _, err := runAwaitRepair(t, 30*time.Millisecond, begun, begun)
	if err == nil || !strings.Contains(err.Error(), "the repair continues") || cli.ExitCode(err) != cli.ExitFailed {
		t.Errorf("a wait that is cut short: %v", err)
	}
}

// The command stops waiting for a member after one long outage, but not after many short ones.
func TestRepairWatchDropsUnresponsiveMember(t *testing.T) {
	begun := admin.RepairStatus{Members: []admin.MemberRepair{{Node: "n1", ID: 1, Running: true}}}
	w := watchRepair(&begun)
	silence := func(polls int) {
		for range polls {
			w.update(&admin.RepairStatus{}, "silence")
		}
	}

	for range 3 {
		silence(maxFailedPolls - 1)
		w.update(&begun, "")
		if w.done() {
			t.Fatal("the command stopped waiting for a member that responds intermittently")
		}
	}

	silence(maxFailedPolls)
	if err := w.result(); !w.done() || err == nil || !strings.Contains(err.Error(), "n1: silence") {
		t.Errorf("over %v, %v", w.done(), err)
	}
}

func TestRepairProgressLine(t *testing.T) {
	for want, c := range map[string]admin.RepairCount{
		"[------------------------]   0% repairing: 0 of 34 pairs, 0 keys transferred": {PairsTotal: 34},
		"[############------------]  50% repairing: " +
			"17 of 34 pairs, 7 keys transferred": {PairsDone: 17, PairsTotal: 34, KeysShipped: 7},
		"[########################] 100% repairing: 0 of 0 pairs, 0 keys transferred": {},
	} {
		if got := repairProgressLine(c); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
