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

// Set makes keys, of 32 bytes each, those that are accepted, and the first of them the one that
// encrypts. Without any the ring stays as it is: memberlist takes an empty one as leave to send
// and accept plain traffic.
func (k *Keyring) Set(keys [][]byte) error {
	if len(keys) == 0 {
		return nil
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	err := errors.Join(k.ring.AddKey(keys[0]), k.ring.UseKey(keys[0]))
	unwanted := func(key []byte) bool {
		return !slices.ContainsFunc(keys, func(wanted []byte) bool { return bytes.Equal(key, wanted) })
	}
	// Keys go from the end: to remove any other, memberlist 0.7.0 shifts the slice that its
	// packet reader may be looking at.
	for have := k.ring.GetKeys(); err == nil && slices.ContainsFunc(have, unwanted); have = k.ring.GetKeys() {
		err = k.ring.RemoveKey(have[len(have)-1])
	}
	for _, key := range keys[1:] {
		err = errors.Join(err, k.ring.AddKey(key))
	}
	return err
}
