package client_test

import (
	"flag"
	"fmt"
	"log"
	"os"
	"testing"

	"starling/client"
	"starling/client/starlingtest"
)

// examplesWithNode matches the examples that call connect.
const examplesWithNode = "^Example(WatchJSON|Client_(UpdateBucket|Patch|Put|Delete|Lock|Elect|Watch|Batch|Keys|Scan|" +
	"Query))"

// TestMain selects the binary for the examples that need a node: $STARLING_BIN, or else the result
// of "make build". Without either, it skips them, so that this module can be tested on its own.
func TestMain(m *testing.M) {
	const built = "../bin/starling"

	if os.Getenv("STARLING_BIN") == "" {
		if _, err := os.Stat(built); err == nil {
			_ = os.Setenv("STARLING_BIN", built) // The name is valid.
		} else {
			fmt.Println("Skipping the examples that need a node: run make build, or set STARLING_BIN.")
			_ = flag.Set("test.skip", examplesWithNode) // Package testing defines the flag.
		}
	}

	m.Run()
}

// exampleTB lets an example, which has no testing.T, use package starlingtest.
type exampleTB struct{ testing.TB }

func (exampleTB) Helper()                           {}
func (exampleTB) Fatalf(format string, args ...any) { log.Fatalf(format, args...) }

// connect returns a client for a temporary node. An application calls [client.FromEnv] instead.
func connect() *client.Client {
	c, err := client.New(client.Options{Endpoints: []string{starlingtest.StartShared(exampleTB{})}})
	if err != nil {
		log.Fatal(err)
	}
	return c
}

// must ends an example if a call has failed.
func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
