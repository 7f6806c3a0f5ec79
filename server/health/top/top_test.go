package top

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"github.com/prometheus/client_golang/prometheus"

	"starling/client"
	"starling/coordinator/admit"
	"starling/internal/rpc/rpctest"
	"starling/ring"
	"starling/server/health/traffic"
)

func get(bucket string) Request {
	return Request{Tenant: admit.Tenant{User: "app", Bucket: bucket}, BytesOut: 10, Duration: time.Millisecond}
}

// newCluster returns n recorders with the IDs 1 to n. The first can gather from the others.
func newCluster(n int) ([]*Recorder, *rpctest.Network) {
	var others []ring.NodeID
	network := rpctest.NewNetwork()
	nodes := []*Recorder{
		New(Options{Peers: network.Caller(ring.NodeID{1}), OtherMembers: func() []ring.NodeID { return others }}),
	}

	for i := 2; i <= n; i++ {
		id, r := ring.NodeID{byte(i)}, New(Options{})
		network.Serve(id, r.Handlers()...)
		nodes, others = append(nodes, r), append(others, id)
	}
	return nodes, network
}

func TestFindsHotKeyAmongAMillion(t *testing.T) {
	const hot, total = 52_632, 1_052_640

	for _, tt := range []struct {
		name  string
		nodes int
		isHot func(i int) bool
	}{
		{"one node, before all other keys", 1, func(i int) bool { return i < hot }},
		{"spread over seven nodes", 7, func(i int) bool { return i%20 == 0 }},
	} {
		synctest.Test(t, func(t *testing.T) {
			nodes, _ := newCluster(tt.nodes)

			var key []byte
			for i := range total {
				if key = strconv.AppendInt(key[:0], int64(i), 10); tt.isHot(i) {
					key = append(key[:0], "hot"...)
				}
				nodes[i%len(nodes)].Record(get("b"), key)
				if i%20_000 == 0 {
					time.Sleep(time.Second)
				}
			}

			result := nodes[0].Gather(t.Context())
			keys := result.Rankings[Keys]
			if len(keys.Rows) != 1 || keys.Rows[0].Name != "b/hot" || result.Total.Requests() != total {
				t.Fatalf("%s: %d requests, and the keys %v", tt.name, result.Total.Requests(), keys.Rows)
			}
			if got := keys.Rows[0].Requests(); got > hot || got+keys.MaxError < hot || keys.MaxError > total/100 {
				t.Errorf("%s: %d requests with a margin of %d, want %d", tt.name, got, keys.MaxError, hot)
			}
		})
	}
}

// No key is used twice, and only one partition key is.
func TestFindsHotPartitionKey(t *testing.T) {
	nodes, _ := newCluster(3)
	for i := range 10_000 {
		q := get("b")
		if q.PartitionKey = fmt.Sprint(i, "/"); i%20 == 0 {
			q.PartitionKey = "hot/"
		}
		nodes[i%len(nodes)].Record(q, fmt.Append(nil, q.PartitionKey, i))
	}

	rankings := nodes[0].Gather(t.Context()).Rankings
	rows := rankings[PartitionKeys].Rows
	if len(rows) != 1 || rows[0].Name != "b/hot/" || rows[0].Requests() != 500 || len(rankings[Keys].Rows) > 0 {
		t.Errorf("the partition keys are %v, and the keys are %v", rows, rankings[Keys].Rows)
	}
}

func TestListingsOutweighGetsUntilTheyExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := New(Options{})
		listing := get("flood")
		listing.Admitted, listing.Duration = admit.Listing, 100*time.Millisecond
		r.Record(listing, nil)

		for second := range 130 {
			r.Record(get("quiet"), []byte("k"))

			result := r.Gather(t.Context())
			first := result.Rankings[Buckets].Rows[0].Name
			recent, _ := r.HeaviestBucket()
			if (first == "flood") != (second < 60) || (recent == "flood") != (second < 30) {
				t.Fatalf("after %d s, %s ranks first, and %s was recently the heaviest", second, first, recent)
			}

			want := uint64(min(second, int(result.Span.Seconds())) + 1)
			if row := result.Rankings[Keys].Rows[0]; row.Requests() != want || row.BytesOut != 10*want {
				t.Fatalf("after %d s: %v, want %d requests", second, row, want)
			}
			time.Sleep(time.Second)
		}

		time.Sleep(time.Minute)
		if total := r.Gather(t.Context()).Total; total != (Stats{}) {
			t.Errorf("after an idle minute: %v", total)
		}
	})
}

func TestGatherReportsMissingMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, network := newCluster(3)
		for _, r := range nodes {
			r.Record(get("b"), nil)
		}
		network.SetFault(rpctest.Hung, ring.NodeID{3})

		start := time.Now()
		var results [2]*Result
		var callers sync.WaitGroup
		for i := range results {
			callers.Go(func() { results[i] = nodes[0].Gather(t.Context()) })
		}
		callers.Wait()

		got := results[0]
		if got.Total.Requests() != 2 || !slices.Equal(got.Missing, []ring.NodeID{{3}}) {
			t.Errorf("%d requests, and %v are missing", got.Total.Requests(), got.Missing)
		}
		if got != results[1] || time.Since(start) != gatherTimeout {
			t.Errorf("the calls took %v, or did not share one round", time.Since(start))
		}
	})
}

func TestMemoryIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := New(Options{IsDeclared: func(string) bool { return true }})
		key := make([]byte, client.MaxKeyBytes)
		for i := range 6000 {
			name := fmt.Sprintf("%064d", i)
			r.Record(Request{Tenant: admit.Tenant{User: name, Bucket: name}, PartitionKey: string(key)}, key)
			time.Sleep(20 * time.Millisecond)
		}

		size := 0
		for i := range r.periods {
			for _, s := range r.periods[i].sketches {
				size += cap(s.tags) + 8*cap(s.weights) + cap(s.entries)*int(unsafe.Sizeof(entry{}))
				for _, e := range s.entries {
					size += cap(e.name)
				}
			}
		}
		if size > 4<<20 {
			t.Errorf("the sketches have %d bytes", size)
		}

		q := get("b")
		q.PartitionKey = "ada/"
		if allocs := testing.AllocsPerRun(1000, func() { key[0]++; r.Record(q, key) }); allocs > 0 {
			t.Errorf("Record allocates %v times", allocs)
		}
	})
}

func TestMetricsCoverALimitedNumberOfDeclaredBuckets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dropped := ""
		r := New(Options{IsDeclared: func(name string) bool { return strings.HasPrefix(name, "d") && name != dropped }})
		registry := prometheus.NewRegistry()
		registry.MustRegister(r)

		expect := func(series int, bucket string, requests float64) {
			t.Helper()
			families, err := registry.Gather()
			if err != nil {
				t.Fatal(err)
			}

			for _, f := range families {
				values := map[string]float64{}
				for _, m := range f.Metric {
					values[m.Label[0].GetValue()] = m.Counter.GetValue() + float64(m.Histogram.GetSampleCount())
				}
				if len(values) != series || values[bucket] != requests {
					t.Errorf("%s is %v, want %d series and %v for %s", f.GetName(), values, series, requests, bucket)
				}
			}
		}
		fail := func(bucket string) { r.Record(Request{Tenant: admit.Tenant{Bucket: bucket}, Failed: true}, nil) }

		fail("undeclared")
		expect(1, OtherBuckets, 1)
		for i := range maxLabeled + 2 {
			fail(fmt.Sprint("d", i))
		}
		expect(maxLabeled+1, OtherBuckets, 3)

		dropped = "d0"
		expect(maxLabeled, "d0", 0)
		dropped = ""
		fail("d0")
		expect(maxLabeled+1, "d0", 1)

		time.Sleep(11 * time.Minute)
		fail("d1")
		expect(2, "d1", 2)
	})
}

func messages() []rpctest.Message {
	stats := Stats{BytesIn: 1, BytesOut: 2, Load: 3, Slow: 4, OverQuota: 5}
	for i := range len(traffic.Counts{}) {
		stats.Counts[i] = uint64(i + 1)
	}

	r := Ranking{Rows: []Row{{Name: "b/\xff", Stats: stats}}, MaxError: 4}
	summary := Summary{Total: stats, Rankings: [numRankings]Ranking{r, r, r, r}}
	return []rpctest.Message{rpctest.Of("top-reply", summary, topMethod.Reply)}
}

func TestMessages(t *testing.T) { rpctest.Check(t, messages()) }

func FuzzMessages(f *testing.F) { rpctest.Fuzz(f, messages()) }

func BenchmarkRecord(b *testing.B) {
	for _, keys := range []int64{1, 1_000_000} {
		b.Run(fmt.Sprint("keys=", keys), func(b *testing.B) {
			r := New(Options{IsDeclared: func(string) bool { return true }})
			key := []byte("session/0000000")

			b.ReportAllocs()
			for i := int64(0); b.Loop(); i++ {
				r.Record(get("sessions"), strconv.AppendInt(key[:8], i%keys, 10))
			}
		})
	}
}

func TestLongRequestAddsOnlyAMinuteOfLoad(t *testing.T) {
	hour, minute := Request{Duration: time.Hour}, Request{Duration: time.Minute}
	if hour.load() != minute.load() {
		t.Errorf("the load is %d, want %d", hour.load(), minute.load())
	}
}
