package gossip

import (
	"bytes"
	"errors"
	"slices"
	"sync"

	"github.com/hashicorp/memberlist"
)

// Keyring holds the AES keys that encrypt and authenticate gossip. The zero Keyring is empty.
// It is safe for concurrent use.
type Keyring struct {
	mu   sync.Mutex
	ring memberlist.Keyring
}

// Set replaces the accepted keys with keys, which must be 32 bytes each, and uses the first for
// encryption. It does nothing if keys is empty, because an empty keyring would make memberlist send
// and accept unencrypted traffic.
func (k *Keyring) Set(keys [][]byte) error {
	if len(keys) == 0 {
		return nil
	}

	k.mu.Lock()
	defer k.mu.Unlock()

	err := k.ring.AddKey(keys[0])
	err = errors.Join(err, k.ring.UseKey(keys[0]))

	unwanted := func(key []byte) bool {
		return !slices.ContainsFunc(keys, func(wanted []byte) bool { return bytes.Equal(key, wanted) })
	}

	// Remove keys only from the end. To remove any other key, memberlist 0.7.0 shifts a slice that
	// its packet reader may be using concurrently.
	for have := k.ring.GetKeys(); err == nil && slices.ContainsFunc(have, unwanted); have = k.ring.GetKeys() {
		err = k.ring.RemoveKey(have[len(have)-1])
	}

	for _, key := range keys[1:] {
		err = errors.Join(err, k.ring.AddKey(key))
	}

	return err
}
