package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
)

// echoArgument makes this program call serveEcho instead of running a scenario.
const echoArgument = "echo-server"

// startEcho starts the echo server, which runs in a separate process as the nodes do.
func startEcho() (url string, stop func(), err error) {
	cmd := exec.Command(os.Args[0], echoArgument)
	cmd.Stderr = os.Stderr
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		return "", nil, err
	}

	if _, err := fmt.Fscanln(out, &url); err != nil {
		return "", nil, errors.Join(err, in.Close(), cmd.Wait())
	}
	return url, func() { _, _ = in.Close(), cmd.Wait() }, nil
}

// serveEcho prints the URL of a new echo server, and serves until standard input ends.
func serveEcho() {
	fmt.Println(httptest.NewServer(echoHandler()).URL)
	_, _ = io.Copy(io.Discard, os.Stdin)
}

// echoHandler responds to every GET with a fixed value, and discards the body of every other
// request. Any additional time that a store takes is the cost of the store itself.
func echoHandler() http.HandlerFunc {
	value := bytes.Repeat([]byte("a"), standardTraffic(opGet).valueBytes)
	contentType := []string{"application/octet-stream"}

	return func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet {
			w.Header()["Content-Type"] = contentType
			_, _ = w.Write(value) // The client may have disconnected.
		} else if _, err := io.Copy(io.Discard, r.Body); err == nil {
			w.WriteHeader(http.StatusNoContent)
		}
	}
}
