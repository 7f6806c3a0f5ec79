package top

import (
	"sync"
	"time"

	"starling/coordinator/admit"
	"starling/internal/rpc"
	"starling/ring"
	"starling/server/health/traffic"
)

const (
	// A summary covers numPeriods periods, the last of which is still in progress.
	periodLength = 10 * time.Second
	numPeriods   = 6
	// recentPeriods is the number of periods that cover the time that a finding is based on.
	recentPeriods = 3
)

// Options configures a [Recorder]. The zero value is for a lone node without declared buckets.
type Options struct {
	// Peers reaches the members that OtherMembers returns.
	Peers        rpc.Caller
	OtherMembers func() []ring.NodeID
	// IsDeclared reports whether a bucket is declared. It must not block.
	IsDeclared func(bucket string) bool
	// SlowRequests is [admit.Controller.SlowRequests].
	SlowRequests func() []admit.SlowRequest
}

// Recorder records the requests of one node's clients. Create it with [New]. It is safe for
// concurrent use.
type Recorder struct {
	opts   Options
	origin time.Time // the start of period 0

	mu        sync.Mutex
	periods   [numPeriods]period
	name      []byte // scratch space
	metrics   bucketMetrics
	gathering *gathering // nil unless a call to Gather is in progress
}

// A period holds the requests that ended within one periodLength.
type period struct {
	number   int64
	total    Stats
	sketches [numRankings]sketch
}

// New returns an empty recorder.
func New(o Options) *Recorder {
	if o.OtherMembers == nil {
		o.OtherMembers = func() []ring.NodeID { return nil }
	}
	if o.IsDeclared == nil {
		o.IsDeclared = func(string) bool { return false }
	}
	if o.SlowRequests == nil {
		o.SlowRequests = func() []admit.SlowRequest { return nil }
	}

	// Align the periods of all nodes. Unlike Truncate, Add keeps the monotonic clock reading.
	now := time.Now()
	origin := now.Add(now.Truncate(periodLength).Sub(now))

	return &Recorder{opts: o, origin: origin, metrics: newBucketMetrics(o.IsDeclared)}
}

// currentPeriod is never negative, even if a test enters virtual time after it has called New.
func (r *Recorder) currentPeriod() int64 { return max(0, int64(time.Since(r.origin)/periodLength)) }

// Request describes a finished request, or one operation of a request for several keys.
type Request struct {
	// Tenant.Bucket must be empty if the user has no rights on the bucket or key. The request then
	// counts only for its user. Otherwise an operator could send a request for a guessed name, and
	// see which alias or hidden key gains a request.
	admit.Tenant
	// PartitionKey is the [ring.PartitionPrefix] of the request's key or range. It is empty if the
	// bucket has no partition delimiter, or if the request is not confined to one partition key.
	PartitionKey string
	Write        bool
	// Admitted is the kind of work as which the request was admitted, if it was. It matters only
	// for listings and queries, which cost more than other reads.
	Admitted admit.Kind
	// Failed is true after a server error, which includes a rejection by an overloaded node.
	Failed bool
	// OverQuota is true if the quota of a bucket has refused the request.
	OverQuota         bool
	BytesIn, BytesOut int
	// Duration includes the time in the admission queue.
	Duration time.Duration
}

func (q *Request) load() uint64 {
	kind := admit.Read
	switch {
	case q.Admitted == admit.Listing, q.Admitted == admit.Query:
		kind = q.Admitted
	case q.Write:
		kind = admit.Write
	}

	// Most of the work of a long export was done before the time that a summary covers.
	duration := min(q.Duration, numPeriods*periodLength)
	return uint64(kind.Cost() * max(duration.Microseconds(), 1))
}

func (s *Stats) record(q *Request, latencyIndex int, load uint64) {
	if q.Write {
		s.Counts[traffic.Writes]++
	} else {
		s.Counts[traffic.Reads]++
	}
	if q.Failed {
		s.Counts[traffic.Failed]++
	}
	if q.OverQuota && q.Write { // The reads of a refused transaction do not count.
		s.OverQuota++
	}

	s.Counts[latencyIndex]++
	s.BytesIn += uint64(q.BytesIn)
	s.BytesOut += uint64(q.BytesOut)
	s.Load += load
}

// Record counts a request. key is empty unless the request is for a single key. The caller must
// have validated the lengths of all names. Record does not retain them.
func (r *Recorder) Record(q Request, key []byte) {
	r.recordInSketches(&q, key).observe(&q)
}

// recordInSketches returns the bucket's metrics, which the caller can update without the lock.
func (r *Recorder) recordInSketches(q *Request, key []byte) *series {
	now := r.currentPeriod()
	latencyIndex, load := traffic.Bucket(q.Duration), q.load()

	r.mu.Lock()
	defer r.mu.Unlock()

	p := &r.periods[now%numPeriods]
	if p.number < now {
		p.reset(now)
	}
	p.total.record(q, latencyIndex, load)

	r.name = append(r.name[:0], q.User...)
	p.sketches[Users].add(r.name, load).record(q, latencyIndex, load)

	if q.Bucket == "" {
		return r.metrics.other
	}

	r.name = append(r.name[:0], q.Bucket...)
	p.sketches[Buckets].add(r.name, load).record(q, latencyIndex, load)

	r.name = append(r.name, '/')
	keyStart := len(r.name)
	if len(key) > 0 {
		r.name = append(r.name, key...)
		p.sketches[Keys].add(r.name, 1).record(q, latencyIndex, load)
	}
	if q.PartitionKey != "" {
		r.name = append(r.name[:keyStart], q.PartitionKey...)
		p.sketches[PartitionKeys].add(r.name, 1).record(q, latencyIndex, load)
	}

	return r.metrics.seriesOf(q.Bucket, now)
}

func (p *period) reset(number int64) {
	p.number = number
	p.total = Stats{}
	for i := range p.sketches {
		p.sketches[i].reset()
	}
}

// visitPeriods calls visit for each of the last n periods. It releases the lock between the calls,
// so that requests are delayed only briefly.
func (r *Recorder) visitPeriods(n int64, visit func(*period)) {
	now := r.currentPeriod()
	for i := range r.periods {
		r.mu.Lock()
		if p := &r.periods[i]; p.number > now-n {
			visit(p)
		}
		r.mu.Unlock()
	}
}

// summarize returns the summary of this node, including the requests that slow clients hold up.
func (r *Recorder) summarize() (s Summary) {
	tallies := [numRankings]*tally{newTally(), newTally(), newTally(), newTally()}

	r.visitPeriods(numPeriods, func(p *period) {
		s.Total.merge(&p.total)
		for ranking, t := range tallies {
			t.maxError += p.sketches[ranking].floor
			for _, e := range p.sketches[ranking].entries {
				t.add(&Row{Name: string(e.name), Stats: e.stats})
			}
		}
	})

	for _, slow := range r.opts.SlowRequests() {
		q := Request{Write: slow.IsWrite, Duration: slow.Waited}
		stats := Stats{Slow: 1}
		stats.record(&q, traffic.Bucket(q.Duration), q.load())

		s.Total.merge(&stats)
		tallies[Users].add(&Row{Name: slow.User, Stats: stats})
		if slow.Bucket != "" {
			tallies[Buckets].add(&Row{Name: slow.Bucket, Stats: stats})
		}
	}

	for ranking, t := range tallies {
		s.Rankings[ranking] = t.rank(ranking)
	}
	return s
}

// HeaviestBucket returns the bucket with the most load on this node in the last 20 to 30 seconds,
// and that load. The name is empty if there were no requests.
func (r *Recorder) HeaviestBucket() (name string, load uint64) {
	loads := map[string]uint64{}

	r.visitPeriods(recentPeriods, func(p *period) {
		for _, e := range p.sketches[Buckets].entries {
			bucket := string(e.name)
			loads[bucket] += e.stats.Load
			if loads[bucket] > load {
				name, load = bucket, loads[bucket]
			}
		}
	})

	return name, load
}
