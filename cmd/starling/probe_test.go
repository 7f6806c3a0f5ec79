package main

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"starling/cmd/internal/cli"
	"starling/cmd/internal/clitest"
)

func TestProbe(t *testing.T) {
	var requests atomic.Int32
	node := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1) <= 2 {
			clitest.WriteProblem(w, http.StatusServiceUnavailable, "not-ready", "")
			return
		}
		_, _ = io.WriteString(w, `{"status":"ready","node":"n1","version":"v1.2.0"}`)
	}))

	_, port, _ := net.SplitHostPort(node.Listener.Addr().String())
	probe := func(wait string) outcome {
		return newCLI(t).run("probe", "--http", ":"+port, "--certs-dir", "unreadable", "--wait", wait)
	}

	if got := probe("0s"); got.code != cli.ExitFailed {
		t.Errorf("not ready: %+v", got)
	}
	if got := probe("1m"); got.code != cli.ExitDone || got.out != "n1 is ready (version v1.2.0)\n" {
		t.Errorf("ready at the second try: %+v", got)
	}

	node.Close()
	if got := probe("0s"); got.code != cli.ExitUnreachable {
		t.Errorf("stopped: %+v", got)
	}
}
