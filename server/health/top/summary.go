package top

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"starling/client/admin"
	"starling/server/health/traffic"
)

// MaxRows is the number of rows that a [Ranking] has at most.
const MaxRows = admin.MaxTopRows

// Stats describes a set of requests.
type Stats struct {
	// Counts holds the reads, writes, failures and latencies.
	traffic.Counts
	BytesIn, BytesOut uint64
	// Load is the sum of each request's cost multiplied by its duration in microseconds.
	Load uint64
	// Slow counts the requests that are still waiting for a slow client.
	Slow uint64
	// OverQuota counts the writes that a bucket's quota has refused.
	OverQuota uint64
}

func (s *Stats) merge(o *Stats) {
	s.Add(&o.Counts)
	s.BytesIn += o.BytesIn
	s.BytesOut += o.BytesOut
	s.Load += o.Load
	s.Slow += o.Slow
	s.OverQuota += o.OverQuota
}

// Row holds the statistics of a bucket, a user, a key or a partition key. The last two are named
// "BUCKET/KEY".
type Row struct {
	Name string
	Stats
}

// Ranking lists the heaviest names, in descending order of weight.
type Ranking struct {
	Rows []Row
	// MaxError is the most weight that a row may lack, or that a name without a row may have.
	MaxError uint64
}

// Indexes into [Summary].Rankings.
const (
	Buckets = iota
	Users
	Keys
	PartitionKeys
	numRankings
)

// ranksKeys reports whether a ranking lists keys or partition keys.
func ranksKeys(ranking int) bool { return ranking == Keys || ranking == PartitionKeys }

// weightIn returns the figure by which a ranking is ordered.
func (s *Stats) weightIn(ranking int) uint64 {
	if ranksKeys(ranking) {
		return s.Requests()
	}
	return s.Load
}

// Summary describes the requests of the last minute.
type Summary struct {
	Total    Stats
	Rankings [numRankings]Ranking
}

// A tally adds up the rows of several sketches or rankings. Their order does not affect the result.
type tally struct {
	rows     map[string]*Row
	maxError uint64
}

func newTally() *tally { return &tally{rows: map[string]*Row{}} }

// add takes ownership of row.
func (t *tally) add(row *Row) {
	if sum := t.rows[row.Name]; sum != nil {
		sum.merge(&row.Stats)
	} else {
		t.rows[row.Name] = row
	}
}

// rank returns the heaviest rows.
func (t *tally) rank(ranking int) Ranking {
	rows := slices.SortedFunc(maps.Values(t.rows), func(a, b *Row) int {
		return cmp.Or(cmp.Compare(b.weightIn(ranking), a.weightIn(ranking)), strings.Compare(a.Name, b.Name))
	})

	result := Ranking{MaxError: t.maxError}
	if len(rows) > MaxRows {
		result.MaxError += rows[MaxRows].weightIn(ranking)
		rows = rows[:MaxRows]
	}

	for _, row := range rows {
		result.Rows = append(result.Rows, *row)
	}
	return result
}

// combine returns the sum of the summaries of different nodes. It modifies their rows.
func combine(summaries []Summary) (sum Summary) {
	for i := range summaries {
		sum.Total.merge(&summaries[i].Total)
	}

	for ranking := range numRankings {
		t := newTally()
		for i := range summaries {
			part := summaries[i].Rankings[ranking]
			t.maxError += part.MaxError
			for j := range part.Rows {
				t.add(&part.Rows[j])
			}
		}
		sum.Rankings[ranking] = t.rank(ranking)

		// The sketches also hold whichever keys happened to arrive last. Those keys are not busy.
		if r := &sum.Rankings[ranking]; ranksKeys(ranking) {
			r.Rows = slices.DeleteFunc(r.Rows, func(row Row) bool { return row.Requests() <= t.maxError })
		}
	}

	return sum
}
