package main

import (
	"time"

	"github.com/ulule/limiter/v3"
	"github.com/ulule/limiter/v3/drivers/store/redis"
)

func main() {
	l := limiter.New(must(redis.NewStore(connect())), limiter.Rate{Period: time.Minute, Limit: 100})
	checkLimit(func() bool { return !must(l.Get(ctx, "user")).Reached })
	require(must(l.Peek(ctx, "user")).Reached, "Peek does not see the requests")
	must(l.Reset(ctx, "user"))
	require(must(l.Get(ctx, "user")).Remaining == 99, "the count was not reset")
}
