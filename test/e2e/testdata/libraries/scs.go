package main

import (
	"time"

	"github.com/alexedwards/scs/redisstore"
	"github.com/alexedwards/scs/v2"
	"github.com/gomodule/redigo/redis"
)

func main() {
	sessions := scs.New()
	sessions.Store = redisstore.New(&redis.Pool{Dial: func() (redis.Conn, error) { return redis.Dial("tcp", address) }})
	session := must(sessions.Load(ctx, ""))
	sessions.Put(session, "user", "ada")

	token, _, err := sessions.Commit(session)
	require(err == nil, err)
	user := func() string { return sessions.GetString(must(sessions.Load(ctx, token)), "user") }
	require(user() == "ada", "the session was not saved")
	require(must(connect().TTL(ctx, "scs:session:"+token).Result()) > 23*time.Hour, "the session has no expiry")
	require(sessions.Destroy(session) == nil && user() == "", "the session was not destroyed")
}
