package httpapi

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"starling/coordinator/admit"
	"starling/internal/waittest"
	"starling/store/bucket"
	"starling/store/datatype"
)

func TestLargeRequestsQueueBeforeTheirBodiesAreRead(t *testing.T) {
	kv := newHeldKV(8)
	queue := admit.New(admit.Options{
		Requests:       2,
		Bytes:          100_000,
		MinWindowBytes: 1,
		Queued:         1,
		MaxWait:        time.Minute,
		TargetLatency:  time.Minute,
	})

	f := serve(t, func(o *Options) {
		o.KV, o.MaxValueBytes = kv, 100_000
		o.Admission = queue
		o.DefaultTimeout = time.Minute
	})

	answers := make(chan *answer, 3)
	put := func(size int) { go func() { answers <- f.do("PUT", testKey, strings.Repeat("x", size)) }() }
	put(60_000)
	<-kv.entered
	put(50_000)
	waittest.Eventually(t, "a request is queued", func() bool { return queue.Stats().Queued == 1 })
	if got := f.admitted().BufferBytes; got != 60_000 {
		t.Errorf("%d bytes of bodies are counted, want only the first request's", got)
	}

	f.raw(fmt.Sprintf("PUT %s HTTP/1.1\r\nHost: localhost\r\nContent-Length: 50000\r\n\r\n", testKey)).
		wantProblem(503, "overloaded", "enough memory", "Nothing was written")
	put(10) // The queued request does not count towards max_inflight.
	if sib := <-kv.entered; len(sib.Value) != 10 {
		t.Errorf("a value of %d bytes was admitted, want the small one", len(sib.Value))
	}

	close(kv.leave)
	for range 3 {
		(<-answers).want(204)
	}

	waittest.Eventually(t, "admission is released", func() bool {
		return queue.Stats().UsedBytes == 0 && f.admitted().Requests == 0
	})
}

func TestRequestForAMapIsChargedForDecodingIt(t *testing.T) {
	kv := newHeldKV(1)
	queue := admit.New(admit.Options{
		Bytes:          1 << 20,
		MinWindowBytes: 1,
		Queued:         1,
		MaxWait:        time.Minute,
		TargetLatency:  time.Minute,
	})

	buckets := &fakeBuckets{t: t}
	f := serve(t, func(o *Options) { o.KV, o.Admission, o.Admin.Buckets = kv, queue, buckets })
	buckets.cluster = f.cluster
	buckets.declare("b", bucket.Properties{Mode: datatype.Map})
	doc := `{"a":[` + strings.Repeat("0,", 1000) + `0]}`
	answers := make(chan *answer)
	go func() { answers <- f.do("PUT", testKey, doc) }()
	<-kv.entered
	if got, want := queue.Stats().UsedBytes, int64(mapExpansion*len(doc)); got != want {
		t.Errorf("the request is charged %d bytes, want %d", got, want)
	}

	close(kv.leave)
	(<-answers).want(204)
}
