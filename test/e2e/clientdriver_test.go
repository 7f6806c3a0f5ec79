//go:build clients

package e2e

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// fields is a call or its result, as in testdata/clients/conformance.yaml.
type fields = map[string]any

// A driver passes a call to one client and returns the result. Both are JSON objects whose keys and
// values are in base64. It is safe for concurrent use.
type driver func(ctx context.Context, call fields) []byte

// installed returns the absolute path of a file that `make install-clients` has created.
func installed(t *testing.T, name string) string {
	t.Helper()
	path, err := filepath.Abs(filepath.Join(root, "bin", ".clients", name))
	noError(t, err)
	if _, err := os.Stat(path); err != nil {
		t.Fatalf("%v: run these tests with make test-clients", err)
	}
	return path
}

// nodeCommand returns a command that runs a script with the installed npm package.
func nodeCommand(t *testing.T, script string) *exec.Cmd {
	text, err := os.ReadFile(script)
	noError(t, err)
	cmd := exec.CommandContext(t.Context(), "node", "--input-type=module", "--eval", string(text))
	cmd.Dir = installed(t, "app")
	return cmd
}

// pythonCommand returns a command that runs Python with the installed wheel.
func pythonCommand(t *testing.T, args ...string) *exec.Cmd {
	return exec.CommandContext(t.Context(), installed(t, "venv/bin/python"), append([]string{"-Bu"}, args...)...)
}

// startDrivers returns a driver for each client, by name. They end with the test.
func startDrivers(t *testing.T, env ...string) map[string]driver {
	return map[string]driver{
		"go":         newGoDriver(t),
		"python":     startDriver(t, pythonCommand(t, "testdata/clients/driver.py", "blocking"), env),
		"asyncio":    startDriver(t, pythonCommand(t, "testdata/clients/driver.py", "asyncio"), env),
		"typescript": startDriver(t, nodeCommand(t, "testdata/clients/driver.js"), env),
	}
}

// startDriver starts a program that reads one call per line, runs the calls concurrently, and
// prints each result with the "id" of its call.
func startDriver(t *testing.T, cmd *exec.Cmd, env []string) driver {
	var stderr bytes.Buffer
	cmd.Env = append(os.Environ(), env...)
	cmd.Stderr = &stderr
	stdin, err := cmd.StdinPipe()
	noError(t, err)

	stdout, err := cmd.StdoutPipe()
	noError(t, err)
	noError(t, cmd.Start())
	var waiting sync.Map
	var lastID atomic.Int64

	exited := make(chan struct{})
	go func() {
		defer close(exited)
		for lines := json.NewDecoder(stdout); ; {
			var line json.RawMessage
			var result struct{ ID int64 }
			if lines.Decode(&line) != nil || json.Unmarshal(line, &result) != nil {
				return
			}
			if caller, ok := waiting.LoadAndDelete(result.ID); ok {
				caller.(chan []byte) <- line
			}
		}
	}()

	t.Cleanup(func() {
		<-exited
		if err := cmd.Wait(); t.Failed() && stderr.Len() > 0 {
			t.Logf("%s: %v\n%s", cmd.Path, err, tail(stderr.Bytes(), 2000))
		}
	})

	return func(ctx context.Context, call fields) []byte {
		result := make(chan []byte, 1)
		call["id"] = lastID.Add(1)
		waiting.Store(call["id"], result)
		_ = json.NewEncoder(stdin).Encode(call) // It fails only if the program has exited.

		select {
		case line := <-result:
			return line
		case <-exited:
			return []byte(`{"error": "the driver exited"}`)
		case <-ctx.Done():
			return []byte(`{"error": "the call did not return"}`)
		}
	}
}

var binaryFields = []string{"key", "keys", "prefix", "after", "before", "next", "value", "values", "siblings"}

// do makes a call, and converts keys and values to and from base64.
func (d driver) do(ctx context.Context, call fields) fields {
	ctx, cancel := context.WithTimeout(ctx, 40*time.Second)
	defer cancel()

	convert := func(f fields, codec func(string) string) fields {
		return mapStrings("", f, func(name, s string) any {
			if slices.Contains(binaryFields, name) {
				return codec(s)
			}
			return s
		}).(fields)
	}

	decoder := json.NewDecoder(bytes.NewReader(d(ctx, convert(call, func(s string) string {
		return base64.StdEncoding.EncodeToString([]byte(s))
	}))))

	decoder.UseNumber()
	var result fields
	if err := decoder.Decode(&result); err != nil {
		return fields{"error": err.Error()}
	}

	return convert(result, func(s string) string {
		b, _ := base64.StdEncoding.DecodeString(s) // A malformed value fails its comparison.
		return string(b)
	})
}

// mapStrings copies a tree, and replaces each string by the result of f, which also receives the
// name of the string's field.
func mapStrings(name string, tree any, f func(name, s string) any) any {
	switch tree := tree.(type) {
	case string:
		return f(name, tree)
	case []any:
		out := make([]any, len(tree))
		for i, v := range tree {
			out[i] = mapStrings(name, v, f)
		}
		return out
	case fields:
		out := fields{}
		for name, v := range tree {
			out[name] = mapStrings(name, v, f)
		}
		return out
	}

	return tree
}
