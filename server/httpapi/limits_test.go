package httpapi

import "time"

// The names and limits that a client can observe, as the tests of the whole handler expect them.
const (
	hAccessAge         = "X-Starling-Access-Age"
	transferLimitRoute = "/v1/node/pace"

	maxFanOuts    = 64
	changeTimeout = 2 * time.Second
	safetyTimeout = 10 * time.Second

	eventChunkBytes   = 16 << 10
	lastEventsTimeout = time.Second

	maxOverLimit = 128
	maxStreams   = 128
	minCostly    = 16
	streamBytes  = 32 << 10

	readHeaderTimeout = 10 * time.Second
	readTimeout       = time.Minute
	slowHeader        = time.Second
	drainPause        = time.Second
	drainTime         = 10 * time.Second
	expectPause       = 100 * time.Millisecond
	quietPoll         = 20 * time.Millisecond
	quietTime         = 500 * time.Millisecond
	reconnectTime     = 50 * time.Millisecond
)
