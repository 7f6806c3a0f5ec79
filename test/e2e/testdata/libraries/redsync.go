package main

import (
	"fmt"
	"math/rand/v2"
	"os"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
)

func newMutex(options ...redsync.Option) *redsync.Mutex {
	return redsync.New(goredis.NewPool(connect())).NewMutex("go-lock", options...)
}

func main() {
	if os.Args[1] == "contend" {
		together(6, contend)
	}

	a, b := newMutex(), newMutex()
	require(a.Lock() == nil && b.TryLock() != nil, "the lock must have one holder")
	require(must(a.Extend()) && must(a.Unlock()), "the holder cannot extend or release the lock")
	require(b.TryLock() == nil, "the lock was not released")
	released, _ := a.Unlock()
	require(!released && must(b.Unlock()), "a former holder released the lock")
}

// contend prints each interval, in Unix milliseconds, in which this goroutine was entitled to the
// lock.
func contend() {
	const lease = 2 * time.Second
	for m := newMutex(redsync.WithExpiry(lease)); ; time.Sleep(rand.N(50 * time.Millisecond)) {
		if m.TryLock() != nil {
			continue
		}

		start := time.Now()
		time.Sleep(50 * time.Millisecond)
		_, _ = m.Extend()
		if rand.N(50) == 0 { // Outlive the lease, and then try to release the lock of the next holder.
			time.Sleep(lease + 100*time.Millisecond)
		}

		fmt.Println("interval", start.UnixMilli(), min(time.Now().UnixMilli(), m.Until().UnixMilli()))
		_, _ = m.Unlock()
	}
}
