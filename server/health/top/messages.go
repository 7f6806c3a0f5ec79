package top

import (
	"math"

	"starling/client"
	"starling/internal/rpc"
)

// The method is interactive, because a flood of listings fills the bulk connection.
var topMethod = rpc.NewMethod(34, "top", rpc.Interactive, rpc.None, rpc.Message(codeSummary))

const maxNameBytes = client.MaxBucketBytes + len("/") + client.MaxKeyBytes

func codeSummary(c *rpc.Codec, s *Summary) {
	rpc.One(c, 1, &s.Total, codeStats)
	rpc.One(c, 2, &s.Rankings[Buckets], codeRanking)
	rpc.One(c, 3, &s.Rankings[Users], codeRanking)
	rpc.One(c, 4, &s.Rankings[Keys], codeRanking)
	rpc.One(c, 5, &s.Rankings[PartitionKeys], codeRanking)
}

func codeRanking(c *rpc.Codec, r *Ranking) {
	rpc.List(c, 1, &r.Rows, MaxRows, codeRow)
	rpc.Number(c, 2, &r.MaxError, math.MaxUint64)
}

func codeRow(c *rpc.Codec, r *Row) {
	c.Text(1, &r.Name, maxNameBytes)
	rpc.One(c, 2, &r.Stats, codeStats)
}

func codeStats(c *rpc.Codec, s *Stats) {
	var counts []uint64
	if !c.Reading() {
		counts = s.Counts[:]
	}

	rpc.Varints(c, 1, &counts, len(s.Counts))
	rpc.Number(c, 2, &s.BytesIn, math.MaxUint64)
	rpc.Number(c, 3, &s.BytesOut, math.MaxUint64)
	rpc.Number(c, 4, &s.Load, math.MaxUint64)
	rpc.Number(c, 5, &s.Slow, math.MaxUint64)

	if c.Reading() && copy(s.Counts[:], counts) != len(s.Counts) {
		c.FailMessage("%d counts, want %d", len(counts), len(s.Counts))
	}
}
