package link

import (
	"context"
	"sync"
	"time"
)

// claimPatience is how long a puller waits for a key while the puller that has claimed it makes no
// progress. That puller's site may be unreachable.
const claimPatience = time.Second

// keyClaims keeps the pullers of one node from fetching a key from several sites at the same time.
// During a first copy or after an outage, all of those sites offer the same keys in the same order.
// Claims only save traffic: a key may safely be fetched twice.
//
// The zero value has no claims. It is safe for concurrent use.
type keyClaims struct {
	mu    sync.Mutex
	byKey map[claimedKey]*claim
}

type claimedKey struct{ bucket, key string }

// A claim reserves the keys of one group for one puller.
type claim struct {
	keys []claimedKey
	// done is closed when the keys are released. advancedAt is guarded by keyClaims.mu.
	done       chan struct{}
	advancedAt time.Time
}

// claim reserves the keys of versions that no other puller is working on, and returns them as own.
// The others are returned as busy, and holder is the claim on one of them. The caller must pass c
// to release.
func (k *keyClaims) claim(bucket string, versions []keyVersion) (c *claim, own, busy []keyVersion, holder *claim) {
	k.mu.Lock()
	defer k.mu.Unlock()

	if k.byKey == nil {
		k.byKey = map[claimedKey]*claim{}
	}

	c = &claim{done: make(chan struct{}), advancedAt: time.Now()}
	for _, v := range versions {
		key := claimedKey{bucket, v.Key}
		if other := k.byKey[key]; other != nil && other != c && time.Since(other.advancedAt) < claimPatience {
			busy, holder = append(busy, v), other
			continue
		}

		k.byKey[key] = c
		c.keys, own = append(c.keys, key), append(own, v)
	}

	return c, own, busy, holder
}

// advance records that the holder of c has made progress.
func (k *keyClaims) advance(c *claim) {
	k.mu.Lock()
	defer k.mu.Unlock()
	c.advancedAt = time.Now()
}

// release ends c.
func (k *keyClaims) release(c *claim) {
	k.mu.Lock()
	defer k.mu.Unlock()

	for _, key := range c.keys {
		if k.byKey[key] == c {
			delete(k.byKey, key)
		}
	}
	close(c.done)
}

// await waits until c is released, or may have run out of patience. It returns ctx.Err().
func (k *keyClaims) await(ctx context.Context, c *claim) error {
	k.mu.Lock()
	timer := time.NewTimer(time.Until(c.advancedAt.Add(claimPatience)))
	k.mu.Unlock()
	defer timer.Stop()

	select {
	case <-c.done:
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err()
}
