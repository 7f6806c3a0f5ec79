package server

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"net/http"
	"testing"
)

// BenchmarkLargePut overwrites 128 keys with values of 1 MiB on three nodes in one process. B/op is
// what all three nodes allocate for one put, including flushes and compactions.
func BenchmarkLargePut(b *testing.B) {
	nodes := form(b, 3, "STARLING_CACHE_BYTES=256MiB", "STARLING_MEMORY_LIMIT=0")
	value := make([]byte, 1<<20)
	put := func(i int) {
		_, _ = rand.Read(value) // It never fails.
		req, _ := http.NewRequest(http.MethodPut,
			fmt.Sprintf("http://%s/v1/buckets/b/keys/%d", nodes[i%3].HTTPAddr(), i%128), bytes.NewReader(value))
		resp, err := http.DefaultClient.Do(req)
		if err != nil || resp.Body.Close() != nil || resp.StatusCode != http.StatusNoContent {
			b.Fatal(resp, err)
		}
	}

	for i := range 128 {
		put(i)
	}

	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		put(i)
	}
}
