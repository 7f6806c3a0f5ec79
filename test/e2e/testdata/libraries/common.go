// Each other Go file in this directory is built together with this one, and checks one library
// against the server at REDIS_ADDRESS.
package main

import (
	"context"
	"os"
	"sync"
	"sync/atomic"

	"github.com/redis/go-redis/v9"
)

var ctx, address = context.Background(), os.Getenv("REDIS_ADDRESS")

func connect() *redis.Client { return redis.NewClient(&redis.Options{Addr: address}) }

func must[T any](value T, err error) T {
	require(err == nil, err)
	return value
}

func require(ok bool, problem any) {
	if !ok {
		panic(problem)
	}
}

func together(n int, task func()) {
	var tasks sync.WaitGroup
	for range n {
		tasks.Go(task)
	}
	tasks.Wait()
}

// checkLimit sends 150 requests to a limiter whose limit is 100.
func checkLimit(admit func() bool) {
	var admitted atomic.Int64
	together(15, func() {
		for range 10 {
			if admit() {
				admitted.Add(1)
			}
		}
	})
	require(admitted.Load() == 100, admitted.Load())
}
