package node

import (
	"bytes"
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store"
	"starling/store/object"
)

// TestExpiredValuesAreDropped runs an expirer among members whose clocks are right or
// not. A value has gone within half a minute after it expired, and never before that
// by the clock of anybody who answered.
func TestExpiredValuesAreDropped(t *testing.T) {
	const ttl, hour = 30 * time.Minute, time.Hour
	for name, tt := range map[string]struct {
		own    time.Duration   // how far the clock is ahead
		others []time.Duration // so are those of others; nil: there are none
		silent time.Duration   // from when on none of them answers; 0: never
		drops  time.Duration   // when the value goes, or up to half a minute later; 0: never
		past   time.Duration   // another value has expired for so long, by a right clock; 0: there is none
	}{
		"alone":                             {drops: ttl},
		"others agree":                      {others: []time.Duration{0, 0}, drops: ttl},
		"own clock ahead":                   {own: hour, others: []time.Duration{0, 0}, drops: ttl},
		"another ahead":                     {others: []time.Duration{hour, 0}, drops: ttl},
		"another behind":                    {others: []time.Duration{0, -hour}, drops: ttl + hour},
		"own clock behind":                  {own: -hour, others: []time.Duration{0, 0}, drops: ttl + hour},
		"own clock behind, a value is due":  {own: -hour, others: []time.Duration{0, 0}, drops: ttl + hour, past: 2 * hour},
		"others went down":                  {others: []time.Duration{0}, silent: ttl / 2, drops: ttl},
		"others went down, own clock ahead": {own: hour, others: []time.Duration{0}, silent: ttl / 2, drops: ttl},
		"nobody ever answered":              {own: hour, others: []time.Duration{0}, silent: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, err := store.Open(store.Options{Dir: "data", FS: vfs.NewMem()})
				if err != nil {
					t.Fatal(err)
				}
				begun := time.Now()
				e := &expirer{
					rows: s, now: func() time.Time { return time.Now().Add(tt.own) }, pressure: func() float64 { return 0 }, log: slog.New(slog.DiscardHandler),
					clocks: func(context.Context) (clocks []time.Time, alone bool) {
						if tt.silent == 0 || time.Since(begun) < tt.silent {
							for _, ahead := range tt.others {
								clocks = append(clocks, time.Now().Add(ahead))
							}
						}
						return clocks, tt.others == nil
					},
				}
				put := func(key string, ttl time.Duration) object.Ref {
					ref := object.Ref{Bucket: "b", Key: key}
					sib := object.Sibling{Value: bytes.Repeat([]byte(key), 1000), ExpiresMS: begun.Add(ttl).UnixMilli()}
					if _, err := s.Put(ref, nil, sib); err != nil {
						t.Fatal(err)
					}
					return ref
				}
				has := func(ref object.Ref) bool {
					o, err := s.Get(ref)
					if err != nil || len(o.Siblings) != 1 {
						t.Fatal(o, err)
					}
					return len(o.Siblings[0].Value) > 0
				}
				short, long := put("short", ttl), put("long", 10*hour)
				late := short // lives by this clock alone
				if tt.past > 0 {
					put("past", -tt.past)
					late = put("late", -tt.past/4)
				}
				ctx, stop := context.WithCancel(t.Context())
				ended := make(chan error)
				go func() { ended <- e.Run(ctx) }()

				drops := tt.drops
				if drops == 0 {
					drops = 3 * hour
				}
				time.Sleep(ttl / 2)
				synctest.Wait()
				if !has(late) {
					t.Error("a value went that this node shows")
				}
				time.Sleep(drops - ttl/2)
				synctest.Wait()
				if !has(short) {
					t.Error("the value went too early")
				}
				time.Sleep(30 * time.Second)
				synctest.Wait()
				if has(short) != (tt.drops == 0) {
					t.Errorf("half a minute later it is there: %v", has(short))
				}
				if !has(long) {
					t.Error("a value went that lives")
				}
				stop()
				if err := <-ended; err != nil {
					t.Error(err)
				}
				if err := s.Close(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}
