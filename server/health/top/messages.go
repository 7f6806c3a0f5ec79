package top

import (
	"math"

	"starling/client"
	"starling/internal/rpc"
	"starling/store/codec"
)

// The method is interactive, because a flood of listings fills the bulk connection.
var topMethod = rpc.NewMethod(34, "top", rpc.Interactive, rpc.None, rpc.Message(codeSummary))

const maxNameBytes = client.MaxBucketBytes + len("/") + client.MaxKeyBytes

func codeSummary(c *codec.Codec, s *Summary) {
	codec.One(c, 1, &s.Total, codeStats)
	codec.One(c, 2, &s.Rankings[Buckets], codeRanking)
	codec.One(c, 3, &s.Rankings[Users], codeRanking)
	codec.One(c, 4, &s.Rankings[Keys], codeRanking)
	codec.One(c, 5, &s.Rankings[PartitionKeys], codeRanking)
}

func codeRanking(c *codec.Codec, r *Ranking) {
	codec.List(c, 1, &r.Rows, MaxRows, codeRow)
	codec.Number(c, 2, &r.MaxError, math.MaxUint64)
}

func codeRow(c *codec.Codec, r *Row) {
	c.Text(1, &r.Name, maxNameBytes)
	codec.One(c, 2, &r.Stats, codeStats)
}

func codeStats(c *codec.Codec, s *Stats) {
	var counts []uint64
	if !c.Reading() {
		counts = s.Counts[:]
	}

	codec.Varints(c, 1, &counts, len(s.Counts))
	codec.Number(c, 2, &s.BytesIn, math.MaxUint64)
	codec.Number(c, 3, &s.BytesOut, math.MaxUint64)
	codec.Number(c, 4, &s.Load, math.MaxUint64)
	codec.Number(c, 5, &s.Slow, math.MaxUint64)
	codec.Number(c, 6, &s.OverQuota, math.MaxUint64)

	if c.Reading() && copy(s.Counts[:], counts) != len(s.Counts) {
		c.FailMessage("%d counts, want %d", len(counts), len(s.Counts))
	}
}
