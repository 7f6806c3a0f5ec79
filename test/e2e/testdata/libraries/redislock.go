package main

import (
	"errors"
	"time"

	"github.com/bsm/redislock"
)

func main() {
	a, b := redislock.New(connect()), redislock.New(connect())
	first := must(a.Obtain(ctx, "lock", time.Minute, nil))
	_, err := b.Obtain(ctx, "lock", time.Minute, nil)
	require(errors.Is(err, redislock.ErrNotObtained), "the lock must have one holder")
	require(
		first.Refresh(ctx, time.Hour, nil) == nil && must(first.TTL(ctx)) > time.Minute, "the lock was not extended",
	)

	require(first.Release(ctx) == nil, "the holder cannot release the lock")
	second := must(b.Obtain(ctx, "lock", time.Minute, nil))
	require(
		errors.Is(first.Release(ctx), redislock.ErrLockNotHeld) && must(second.TTL(ctx)) > 0,
		"a former holder released the lock",
	)
}
