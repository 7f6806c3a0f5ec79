package datatype

import (
	"fmt"
	"strings"
	"testing"
)

// BenchmarkMapIncrement measures an increment with an ID, including its response and its part of
// settling. The log is settled whenever it reaches the given number of notes.
func BenchmarkMapIncrement(b *testing.B) {
	for _, tc := range []struct {
		fields, notes int
		minimal       bool
	}{{10, SettleAt, false}, {10, 100, false}, {1000, SettleAt, false}, {1000, SettleAt, true}} {
		b.Run(fmt.Sprintf("fields=%d/notes=%d/minimal=%t", tc.fields, tc.notes, tc.minimal), func(b *testing.B) {
			increments := make([]string, tc.fields)
			for i := range increments {
				increments[i] = fmt.Sprintf("increment /item%d 1", i)
			}
			r := newMapReplica(b).do(strings.Join(increments, "; "))
			r.call(strings.Join(increments, "; ")).settle()

			b.ReportAllocs()
			for i := 1; b.Loop(); i++ {
				m := keyed(i, increments[i*37%tc.fields])
				m.Op.(*Patch).Minimal = tc.minimal
				must(r.try(m))
				r.result()

				if i%(tc.notes-SettleAt/2) == 0 {
					r.object = records{}.settle(r.object, r.mint(), ReadLog(r.object, 0).Oldest(SettleAt/2, tc.notes))
				}
			}
			b.ReportMetric(float64(r.object.Size()), "stored-B")
		})
	}
}
