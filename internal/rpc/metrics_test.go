package rpc

import (
	"context"
	"maps"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/prometheus/client_golang/prometheus"

	"starling/ring"
	"starling/store/object"
)

func TestMetrics(t *testing.T) {
	reg := prometheus.NewRegistry()
	c := newCluster(t)
	o := c.options(nodeB)
	o.Metrics = reg

	tr := c.transport(o) // calls itself: both sides count in one registry
	tr.SetHandlers((&fakeNode{
		read: func(context.Context, readRequest) (readReply, error) {
			return readReply{}, nil
		},
		write: func(context.Context, writeRequest) error { panic("boom") },
	}).handlers()...)

	c.serve(tr, listen(t, "127.0.0.1:0"))
	for range 3 {
		_, err := readMethod.Call(short(t), tr, nodeB, readRequest{Ref: object.Ref{Bucket: "b", Key: "k"}})
		wantErr(t, err, nil)
	}

	_, err := writeMethod.Call(short(t), tr, nodeB, testWrite())
	wantErr(t, err, ErrUnknown)
	_, err = readMethod.Call(short(t), tr, ring.NodeID{0xdd}, readRequest{})
	wantErr(t, err, ErrUnreachable)

	got := gather(t, reg)
	const bytes = "starling_rpc_bytes_total direction="
	for ctx := short(t); (got["starling_rpc_frames_total direction=out"] < 8 || got[bytes+"out"] < got[bytes+"in"]) &&
		ctx.Err() == nil; {
		got = gather(t, reg) // a flush is counted after it was written
	}

	for name, want := range map[string]float64{
		"starling_rpc_requests_total method=read result=ok side=client":          3,
		"starling_rpc_requests_total method=read result=ok side=server":          3,
		"starling_rpc_requests_total method=write result=error side=client":      1,
		"starling_rpc_requests_total method=write result=panic side=server":      1,
		"starling_rpc_requests_total method=read result=unreachable side=client": 1,
		"starling_rpc_connections side=client":                                   1,
		"starling_rpc_connections side=server":                                   1,
		"starling_rpc_in_flight_requests side=client":                            0,
		"starling_rpc_frames_total direction=in":                                 8,
		"starling_rpc_frames_total direction=out":                                8,
		"starling_rpc_dial_failures_total":                                       0,
		"starling_rpc_refused_total side=server":                                 0,
	} {
		if v, ok := got[name]; !ok || v != want {
			t.Errorf("%s = %v, %v; want %v", name, v, ok, want)
		}
	}

	if in, out := got[bytes+"in"], got[bytes+"out"]; in == 0 || in != out {
		t.Errorf("%v bytes in, %v out", in, out)
	}

	for _, method := range []string{"read", "write"} { // a node that calls itself receives all that it sends
		in := got["starling_rpc_message_bytes_total direction=in method="+method]
		if out := got["starling_rpc_message_bytes_total direction=out method="+method]; in == 0 || in != out {
			t.Errorf("%s: %v bytes in, %v out", method, in, out)
		}
	}
}

// Requests and replies count towards the zones that the nodes have when they are sent, although the
// connection stays open (docs/reference/metrics.md).
func TestBytesBetweenZones(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var zoneOfB atomic.Value
		zoneOf := func(id ring.NodeID) string {
			if id == nodeA {
				return "a"
			}
			return zoneOfB.Load().(string)
		}

		atA, atB := prometheus.NewRegistry(), prometheus.NewRegistry()
		caller, _, _ := pipePair(t, &fakeNode{}, func(a, b *Options) {
			a.Metrics, a.ZoneOf = atA, zoneOf
			b.Metrics, b.ZoneOf = atB, zoneOf
		})

		const sent, crossed = "starling_rpc_bytes_total direction=out", "starling_rpc_cross_zone_bytes_total"
		want := map[string]float64{}
		for _, zone := range []string{"", "b", "a", "c"} {
			zoneOfB.Store(zone)
			sentByA, sentByB := gather(t, atA)[sent], gather(t, atB)[sent]
			wantErr(t, Ping(short(t), caller, nodeB), nil)
			synctest.Wait()

			if zone != "" && zone != "a" {
				want[crossed+" from_zone=a to_zone="+zone] = gather(t, atA)[sent] - sentByA
				want[crossed+" from_zone="+zone+" to_zone=a"] = gather(t, atB)[sent] - sentByB
			}
		}

		got := gather(t, atA)
		maps.Copy(got, gather(t, atB))
		maps.DeleteFunc(got, func(name string, _ float64) bool { return !strings.HasPrefix(name, crossed) })
		same(t, got, want)
	})
}

func gather(t *testing.T, reg *prometheus.Registry) map[string]float64 {
	t.Helper()
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}

	values := map[string]float64{}
	for _, f := range families {
		for _, m := range f.GetMetric() {
			name := f.GetName()
			for _, l := range m.GetLabel() {
				name += " " + l.GetName() + "=" + l.GetValue()
			}
			values[name] = m.GetCounter().GetValue() + m.GetGauge().GetValue()
		}
	}

	return values
}
