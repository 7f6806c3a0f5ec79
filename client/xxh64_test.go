package client

import (
	"crypto/sha256"
	"fmt"
	"testing"
)

// The expected values in this file were computed with libxxhash 0.8.1, the reference
// implementation.

func TestXXH64EqualsReference(t *testing.T) {
	var input []byte
	hashes := sha256.New()
	for range 300 { // Every length up to 299 bytes is covered.
		h := xxh64(input)
		fmt.Fprintf(hashes, "%016x", h)
		input = append(input, byte(h))
	}

	const want = "39f3f684fd8ec12ef17254e53ab445a09212fdd41566f92fe29e744a69aace66"
	if got := fmt.Sprintf("%x", hashes.Sum(nil)); got != want {
		t.Errorf("the digest of all hashes is %s, want %s", got, want)
	}
}

func TestKeyHash(t *testing.T) {
	for k, want := range map[[2]string]uint64{
		{"b", "k"}:                        0x41cd9702e90c3104,
		{"carts", "alice"}:                0xeefd962c0fdd79b4,
		{"b", "\x00"}:                     0x118f4c7577052cdb,
		{"b", string(make([]byte, 1024))}: 0x7e9444153bc5c17a,
	} {
		if got := keyHash(k[0], k[1]); got != want {
			t.Errorf("%q: %x, want %x", k, got, want)
		}
	}
}
