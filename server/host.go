package server

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/gossip/state"
	"starling/internal/rpc"
	"starling/server/httpapi/adminapi"
)

// host exposes information about this process and its connectivity to the HTTP API.
type host struct{ n *Node }

// Report implements [adminapi.Host]. It includes all settings, since none is secret. The cluster's
// secrets are in the cluster map, which is not reported.
func (h host) Report() admin.Node {
	r := admin.Node{
		Version:  h.n.version,
		Revision: revision(),
		Go:       runtime.Version(),
		OS:       runtime.GOOS,
		Arch:     runtime.GOARCH,
		CPUs:     runtime.GOMAXPROCS(0),
		Started:  client.Time{Time: h.n.started},
	}

	for _, s := range h.n.cfg.Settings() {
		r.Settings = append(r.Settings, admin.Setting{Name: s.Name, Value: s.Value, Source: s.Source})
	}
	return r
}

// ProbeMembers implements [adminapi.Host]. It probes all members concurrently, with one UDP ping
// and one RPC each.
func (h host) ProbeMembers(ctx context.Context) []adminapi.Reachability {
	g := h.n.gossip.Load()
	if g == nil {
		return nil
	}

	var results []adminapi.Reachability
	for _, m := range g.Map().Members {
		if m.ID != h.n.id && m.State != state.Removed {
			results = append(results, adminapi.Reachability{Node: m.ID, Alive: g.Alive(m.ID)})
		}
	}

	var probes sync.WaitGroup
	for i := range results {
		result := &results[i]
		probes.Go(func() { result.UDP.RTT, result.UDP.Err = g.Ping(ctx, result.Node) })
		probes.Go(func() {
			start := time.Now()
			result.RPC.Err = rpc.Ping(ctx, h.n.transport, result.Node)
			result.RPC.RTT = time.Since(start)
			if errors.Is(result.RPC.Err, context.DeadlineExceeded) {
				result.RPC.Err = errors.New("timed out waiting for a response")
			}
		})
	}

	probes.Wait()
	return results
}
