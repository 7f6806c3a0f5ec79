package main

import (
	"time"

	"github.com/go-redis/redis_rate/v10"
)

func main() {
	l := redis_rate.NewLimiter(connect())
	limit := redis_rate.PerHour(100)
	checkLimit(func() bool { return must(l.Allow(ctx, "user", limit)).Allowed == 1 })
	wait := must(l.Allow(ctx, "user", limit)).RetryAfter
	require(wait > 0 && wait <= time.Hour/100, wait)
	require(must(l.AllowAtMost(ctx, "other", limit, 7)).Allowed == 7, "another key was limited")
}
