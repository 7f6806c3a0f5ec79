package source

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"starling/client"
)

// replayRiak replays a real cluster's responses to the same requests, unless instead returns a
// response.
func replayRiak(t *testing.T, instead func(code byte, req message) []byte, buckets ...string) Riak {
	recording := map[string]string{}
	for line := range strings.Lines(string(sample("riak/recording.txt"))) {
		req, response, _ := strings.Cut(strings.TrimSpace(line), " ")
		recording[req] = response
	}

	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, recording[r.RequestURI])
	}))

	l := must(net.Listen("tcp", "127.0.0.1:0"))
	var serving sync.WaitGroup
	var mu sync.Mutex
	serve := func(conn net.Conn) {
		defer conn.Close()
		for size := uint32(0); binary.Read(conn, binary.BigEndian, &size) == nil; {
			req := make([]byte, size)
			if _, err := io.ReadFull(conn, req); err != nil {
				return
			}

			mu.Lock()
			response := instead(req[0], must(parseMessage(req[1:])))
			mu.Unlock()

			if response == nil {
				response = must(hex.DecodeString(recording[fmt.Sprintf("%08x%x", size, req)]))
			}
			if _, err := conn.Write(response); err != nil || len(response) == 0 {
				return
			}
		}
	}

	serving.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			accepted := conn
			serving.Go(func() { serve(accepted) })
		}
	})
	t.Cleanup(func() { web.Close(); _ = l.Close(); serving.Wait() })
	return Riak{Nodes: []string{l.Addr().String()}, HTTP: web.URL, Buckets: buckets, Readers: 3}
}

func riakErrorFrame(text string) []byte { return frame(riakError, request{}.text(1, text)) }

func TestRiak(t *testing.T) {
	// The recording lists a key of 1,025 bytes, but has no request for it.
	lacksLongKey := func(code byte, req message) []byte {
		if len(req.bytes(2)) == 1025 {
			return frame(code+1, nil)
		}
		return nil
	}

	s := replayRiak(t, lacksLongKey, "default", "plain", "counters", "sets",
		"gsets", "maps", "hlls", "counters", "counters/visits")
	golden(t, "riak/records.golden", describe(readAll(t, s)))
	s.Buckets = []string{"nosuch"}
	wantError(t, s, "No bucket-type named 'nosuch'")
	s.Buckets = []string{"nosuch/bucket"}
	wantError(t, s, "read properties of nosuch/bucket")
}

func TestRiakListingsDiffer(t *testing.T) {
	listings := func(key func(n int) string) map[string]Record {
		n := -1
		return readAll(t, replayRiak(t, func(code byte, req message) []byte {
			switch {
			case code == riakListKeys:
				n++
				return frame(code+1, request{}.text(1, key(n)).text(1, key(n)).uint(2, 1))
			case bytes.HasPrefix(req.bytes(2), []byte("new")):
				return frame(code+1, nil)
			}
			return nil
		}, "counters/visits"))
	}

	got := listings(func(n int) string { return []string{"up", "up", "down", "up", "up"}[n] })
	if len(got) != 2 || !hasValue(got["counters.visits/down"], "-3") {
		t.Errorf("a key that one listing has: %s", describe(got))
	}

	long := strings.Repeat("k", client.MaxKeyBytes+1)
	if got = listings(func(int) string { return long }); !strings.Contains(describe(got), BadKey) {
		t.Errorf("a key above the limit is not reported: %s", describe(got))
	}

	got = listings(func(n int) string { return fmt.Sprint("new", n) })
	if !hasNote(got["counters.visits"], LeftOut) {
		t.Errorf("listings that never settle: %s", describe(got))
	}
}

func TestRiakFails(t *testing.T) {
	failing := func(t *testing.T, at byte, times int, response []byte) Riak {
		t.Parallel() // a read pauses before its last attempt
		return replayRiak(t, func(code byte, _ message) []byte {
			if code != at || times == 0 {
				return nil
			}
			times--
			return response
		}, "hlls/uniques")
	}

	t.Run("connection", func(t *testing.T) {
		if got := readAll(t, failing(t, riakGet, 1, []byte{})); !hasValue(got["hlls.uniques/k"], "3") {
			t.Error(describe(got))
		}
	})

	t.Run("key", func(t *testing.T) {
		got := readAll(t, failing(t, riakGet, riakAttempts, riakErrorFrame("bad_crc")))
		if !hasNote(got["hlls.uniques/k"], LeftOut) {
			t.Error(describe(got))
		}
	})

	t.Run("node", func(t *testing.T) {
		wantError(t, failing(t, riakGet, riakAttempts, riakErrorFrame("{pr_val_unsatisfied,3,2}")), "must be up")
	})

	t.Run("listing", func(t *testing.T) {
		wantError(
			t,
			failing(t, riakListKeys, 1,
				append(frame(riakListKeys+1, request{}.text(1, "k")), riakErrorFrame("timeout")...)),
			"timeout",
		)
	})
	t.Run("port", func(t *testing.T) { wantError(t, failing(t, riakPing, 1, []byte("HTTP/1.1 400")), "8087") })
}

func TestMetadataBeyondTheLimits(t *testing.T) {
	meta := map[string][]string{"a": {strings.Repeat("v", client.MaxMetaBytes)}, strings.Repeat("b", 65): nil}
	for i := range 40 {
		meta[fmt.Sprint("c", i)] = nil
	}

	var r Record
	fit := fitMeta(meta, &r)
	if len(fit) != 31 || len(r.Notes) != 11 || r.Notes[0].Detail != "a" || r.Notes[1].Detail[0] != 'b' {
		t.Errorf("kept %d, and noted %v", len(fit), r.Notes)
	}
}
