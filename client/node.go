package client

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// Node is what a node says of itself.
type Node struct {
	Name string `json:"node"`
	ID   string `json:"id"`
	// ClusterID is empty before the node has joined a cluster.
	ClusterID string `json:"cluster_id"`
	// Version is the release, Revision the commit if the build knows it, Go the
	// version of the toolchain.
	Version  string `json:"version"`
	Revision string `json:"revision"`
	Go       string `json:"go"`
	OS       string `json:"os"`
	Arch     string `json:"arch"`
	CPUs     int    `json:"cpus"`
	Started  Time   `json:"started"`
	// Now is the node's wall clock.
	Now Time `json:"now"`
	// Settings are in the order of the documentation, secrets left out.
	Settings []Setting `json:"settings"`
}

// Setting is a setting in force, and where it came from.
type Setting struct {
	Name   string `json:"name"`
	Value  string `json:"value"`
	Source string `json:"source"`
}

// Setting is the value of a setting; empty if the node does not know it.
func (n *Node) Setting(name string) string {
	for _, s := range n.Settings {
		if s.Name == name {
			return s.Value
		}
	}
	return ""
}

// Reach is how a node reaches the other members just now.
type Reach struct {
	// Node is the name of the one that tried.
	Node  string      `json:"node"`
	Peers []PeerReach `json:"peers"`
}

// PeerReach is how a node reaches one other.
type PeerReach struct {
	Name string `json:"name"`
	ID   string `json:"id"`
	// Alive is the opinion of the asked node's failure detector.
	Alive bool `json:"alive"`
	// UDP is a packet of failure detection, RPC a request between nodes.
	UDP Way `json:"udp"`
	RPC Way `json:"rpc"`
}

// Way is one way to a node: the round trip where there was an answer, else the
// error.
type Way struct {
	OK          bool    `json:"ok"`
	RoundTripMS float64 `json:"round_trip_ms"`
	Error       string  `json:"error"`
}

// Bounds of a pace that is set for a while: bytes per second where it does not hold
// the transfers, and how long it lasts.
const (
	MinPace    = 64 << 10
	MaxPace    = 64 << 30
	MaxPaceFor = 24 * time.Hour
)

// Pace is the pace at which a node transfers partitions, in bytes per second.
type Pace struct {
	Node string `json:"node"`
	// BytesPerSecond is in force; 0, and Held, where transfers are held.
	BytesPerSecond int64 `json:"bytes_per_second"`
	Held           bool  `json:"held"`
	// Setting is what they go at unless somebody has changed it for a while.
	Setting int64 `json:"setting"`
	// Until is when that change ends; zero: the setting is in force.
	Until Time `json:"until,omitzero"`
}

// Probe is the answer of a node that is live, or ready.
type Probe struct {
	// Status is "ok" or "ready".
	Status  string `json:"status"`
	Node    string `json:"node"`
	Version string `json:"version"`
}

// Node asks the node at an address, such as [Member.HTTP], about itself.
func (c *Client) Node(ctx context.Context, address string) (*Node, error) {
	return askNode[Node](ctx, c, address, &call{op: "node", method: http.MethodGet, path: "/v1/node"})
}

// Ready asks the node at an address whether it is ready for clients. One that is
// not answers a [*Problem] of status 503.
func (c *Client) Ready(ctx context.Context, address string) (*Probe, error) {
	return askNode[Probe](ctx, c, address, &call{op: "ready", method: http.MethodGet, path: "/readyz"})
}

// Reach has the node at an address try its ways to the others, which takes it up to
// two seconds.
func (c *Client) Reach(ctx context.Context, address string) (*Reach, error) {
	return askNode[Reach](ctx, c, address, &call{op: "reach", method: http.MethodGet, path: "/v1/node/peers"})
}

const pacePath = "/v1/node/pace"

// Pace asks the node at an address how fast it transfers partitions.
func (c *Client) Pace(ctx context.Context, address string) (*Pace, error) {
	return askNode[Pace](ctx, c, address, &call{op: "pace", method: http.MethodGet, path: pacePath})
}

// SetPace has the node at an address transfer partitions at a rate, from [MinPace]
// to [MaxPace], or hold them where it is 0. That ends by itself after span, which is
// rounded up to seconds, [MaxPaceFor] at most, and with the node's process.
func (c *Client) SetPace(ctx context.Context, address string, bytesPerSecond int64, span time.Duration) (*Pace, error) {
	if bytesPerSecond != 0 && (bytesPerSecond < MinPace || bytesPerSecond > MaxPace) || span <= 0 || span > MaxPaceFor {
		return nil, fmt.Errorf("%w: a pace of %d bytes per second for %v: 0 or %d to %d, and for %v at most, are allowed",
			ErrInvalid, bytesPerSecond, span, MinPace, MaxPace, MaxPaceFor)
	}
	body := fmt.Appendf(nil, `{"bytes_per_second":%d,"seconds":%d}`, bytesPerSecond, (span+time.Second-1)/time.Second)
	return askNode[Pace](ctx, c, address, &call{op: "set-pace", method: http.MethodPut, path: pacePath, body: body, write: true})
}

// ResetPace has the node at an address transfer partitions at the pace of its
// setting again.
func (c *Client) ResetPace(ctx context.Context, address string) (*Pace, error) {
	return askNode[Pace](ctx, c, address, &call{op: "reset-pace", method: http.MethodDelete, path: pacePath, write: true})
}

// Fetch reads what the node at an address answers to a GET, as it is: for what has
// no method of its own, such as "/metrics" or "/debug/pprof/heap", and for documents
// that are kept and not read. The path may have a query.
func (c *Client) Fetch(ctx context.Context, address, path string) ([]byte, error) {
	e, err := c.endpoint(address)
	if err != nil {
		return nil, err
	}
	path, query, _ := strings.Cut(path, "?")
	a, err := c.do(ctx, &call{op: "fetch", method: http.MethodGet, path: path, query: query, only: e, header: make(http.Header)})
	if err != nil {
		return nil, err
	}
	return a.body, nil
}
