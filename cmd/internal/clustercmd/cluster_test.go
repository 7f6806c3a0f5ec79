package clustercmd

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/cmd/internal/clitest"
	"starling/internal/words"
)

// runAwaitRemoval waits for a member to leave, while a fake node reports the member's states in
// order and then repeats the last. A nil state means that the node does not respond.
func runAwaitRemoval(t *testing.T, timeout time.Duration, responses ...map[string]any) (output string, failed error) {
	t.Helper()
	requests := 0
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		doc := responses[min(requests, len(responses)-1)]
		requests++
		if doc == nil {
			clitest.WriteProblem(w, http.StatusServiceUnavailable, "not-ready", "")
			return
		}
		_ = json.NewEncoder(w).Encode(map[string]any{"cluster_id": "ab", "node": "n1", "members": []any{doc}})
	}))
	defer other.Close()

	var out bytes.Buffer
	a := &cli.App{
		Err:          &out,
		EndpointFlag: []string{clitest.ClosedAddress(t)},
		Timeout:      timeout,
		Env:          func(string) string { return "" },
	}

	failed = awaitRemoval(context.Background(), a, "03", []string{other.URL}, time.Millisecond)
	return out.String(), failed
}

func TestAwaitRemoval(t *testing.T) {
	member := func(state string, alive bool) map[string]any {
		return map[string]any{"name": "n3", "id": "03", "state": state, "alive": alive, "settled": 2}
	}

	removed := member("removed", false)
	leaving := member("leaving", true)
	dead := member("leaving", false)
	for name, tc := range map[string]struct {
		responses        []map[string]any
		output, wantText string
	}{
		"until removed": {[]map[string]any{leaving, nil, leaving, removed}, "", ""},
		"across an outage": {
			[]map[string]any{leaving, dead, dead, leaving, removed},
			"n3 is not alive; it will resume leaving when it is restarted\n",
			"",
		},
		"no node responds": {[]map[string]any{leaving, nil}, "", "The detail. (HTTP 503)"},
		"unknown member":   {[]map[string]any{{"id": "04"}}, "", "is not in the queried node's member list"},
	} {
		output, err := runAwaitRemoval(t, 0, tc.responses...)
		if output != tc.output || (err == nil) != (tc.wantText == "") ||
			err != nil && !strings.Contains(err.Error(), tc.wantText) {
			t.Errorf("%s: waiting for the removal printed %q and returned %v, want %q and the error text %q",
				name, output, err, tc.output, tc.wantText)
		}
	}

	_, err := runAwaitRemoval(t, 30*time.Millisecond, leaving)
	if err == nil || !strings.Contains(err.Error(), "continues to leave") || cli.ExitCode(err) != cli.ExitFailed {
		t.Errorf("a wait that is cut short: %v", err)
	}
}

func TestPlanFormatting(t *testing.T) {
	for want, got := range map[string]string{
		"no data needs to be transferred": formatTransfers(&admin.Plan{}),
		"transfers 1 replica of 1 partition, 7 B in total": formatTransfers(&admin.Plan{
			Partitions: 1,
			Replicas:   1,
			Bytes:      7,
		}),
		"none (a partition has no quorum)": formatTolerance(
			admin.FaultTolerance{Nodes: -1, Zones: -1},
		),
		"0 nodes or 2 zones":                              formatTolerance(admin.FaultTolerance{Zones: 2}),
		"3 partitions (4, 2, 9)":                          formatPartitions([]int{4, 2, 9}),
		"11 partitions (0, 0, 0, 0, 0, 0, 0, 0, 0, 0, …)": formatPartitions(make([]int, 11)),
		"0 B":         words.Bytes(0),
		"1023 B":      words.Bytes(1023),
		"1.0 KiB":     words.Bytes(1 << 10),
		"999.9 KiB":   words.Bytes(1023897),
		"1.0 MiB":     words.Bytes(1<<20 - 1),
		"1.5 GiB":     words.Bytes(3 << 29),
		"8.0 EiB":     words.Bytes(1<<63 - 1),
		"1 s":         formatDuration(0.2),
		"119 s":       formatDuration(118.5),
		"10 min 10 s": formatDuration(610),
		"2 min 00 s":  formatDuration(120),
		"1 h 00 min":  formatDuration(3600),
		"30 h 05 min": formatDuration(30*3600 + 359),
		"would be lost (no complete replica left): 1 partition (3)": strings.Join(describeLoss([]int{3}, nil), ";"),
	} {
		if got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

func TestConfirmRequiresTerminal(t *testing.T) {
	a := &cli.App{In: strings.NewReader("y\n"), Err: io.Discard, Env: func(string) string { return "" }}
	err := confirmChange(context.Background(), a, memberChange{question: "q"}, false)
	if cli.ExitCode(err) != cli.ExitUsage {
		t.Error(err)
	}
}
