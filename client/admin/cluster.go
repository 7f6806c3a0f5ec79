package admin

import (
	"context"
	"net/http"
	"net/url"

	"starling/client"
	"starling/client/internal/bridge"
)

// Cluster is one node's view of the cluster.
type Cluster struct {
	// ID is empty if the node has not joined a cluster yet.
	ID         string `json:"cluster_id" schema:"pattern: '^([0-9a-f]{32})?$'"`
	MapHash    string `json:"map_hash" schema:"Hash"`
	Partitions int    `json:"partitions" schema:"minimum: 0"`
	// Replicas is the replication factor.
	Replicas int `json:"replicas" schema:"minimum: 0"`
	// Node is the name of the node that responded.
	Node string `json:"node"`
	// WaitingFor is set only if the node has not joined a cluster yet. It is a human-readable
	// description of what the node is waiting for, such as a cluster to join or a second member,
	// and of what to do.
	WaitingFor string   `json:"waits_for,omitempty"`
	Members    []Member `json:"members"`
	// Features lists the features that the responding node supports and earlier releases do not,
	// oldest first.
	Features []Feature `json:"features,omitempty"`
}

// Feature is a capability that earlier releases do not support.
type Feature struct {
	Name string `json:"name"`
	// Permanent reports whether the first use of the feature makes it Required. Releases that lack
	// a required feature can no longer run in the cluster.
	Permanent bool `json:"permanent"`
	Required  bool `json:"required"`
	// UnsupportedBy names the members that must be upgraded before the feature can be used. It is
	// empty if the feature is enabled.
	UnsupportedBy []string `json:"lacking,omitempty"`
}

// Member is one node of a [Cluster].
type Member struct {
	Name string `json:"name"`
	ID   string `json:"id" schema:"NodeID"`
	// State is "joining", "active", "leaving" or "removed".
	State string `json:"state" schema:"State"`
	// Alive reports whether the responding node's failure detector considers the member alive.
	Alive  bool   `json:"alive"`
	HTTP   string `json:"http"` // HTTP, RPC and Gossip are host:port addresses.
	RPC    string `json:"rpc"`
	Gossip string `json:"gossip"`
	Zone   string `json:"zone"`
	Weight int    `json:"weight"`
	// Boot is the number of times that the member has started. Version is the version of its record
	// in the cluster map, in the form BOOT.N, where N counts changes. The versions of all records
	// form the version of the cluster map.
	Boot    uint64 `json:"boot" schema:"minimum: 0"`
	Version string `json:"version" schema:"pattern: '^[0-9]+\\.[0-9]+$'"`
	// InSync is the number of partitions that the member owns and has in sync. Pending is the
	// number that it is still bootstrapping.
	InSync  int `json:"settled" schema:"minimum: 0"`
	Pending int `json:"pending" schema:"minimum: 0"`
	// Responded reports whether the member returned its status. If it did not, Hints is 0, and
	// HintBytes, Draining, Transfer and Leaving are not set.
	Responded bool `json:"answered"`
	// Hints and HintBytes are the number and the size on disk of the hints that the member stores
	// for other nodes.
	Hints     int64  `json:"hints" schema:"minimum: 0"`
	HintBytes *int64 `json:"hint_bytes,omitempty" schema:"minimum: 0"`
	// Draining reports whether the member is shutting down.
	Draining *bool `json:"draining,omitempty"`
	// Transfer is the member's bootstrap progress, or nil if it has no partitions to bootstrap.
	Transfer *Transfer `json:"transfer,omitempty"`
	// Leaving is a human-readable description of what a leaving member is waiting for. Programs
	// must not parse it. It is empty for other members.
	Leaving string `json:"leaving,omitempty" schema:"minLength: 1"`
	// Peer describes the responding node's connection to the member. It is nil for the responding
	// node itself, so check it before you read Usable or another of its fields.
	*Peer
}

// Transfer is a member's progress in bootstrapping partitions.
type Transfer struct {
	// Pending is the number of partitions that the member reports as incomplete.
	Pending int `json:"pending" schema:"minimum: 1"`
	// BytesDone is the amount received since the bootstrap started. BytesTotal is the estimated
	// total, or 0 if there is no estimate yet.
	BytesDone  int64 `json:"bytes_done" schema:"minimum: 0"`
	BytesTotal int64 `json:"bytes_total" schema:"minimum: 0"`
}

// Peer describes the health of one node's connection to another node.
type Peer struct {
	// Usable reports whether requests are currently sent to the peer. This field and the following
	// ones are the responding node's observations, which it does not have for itself.
	Usable bool `json:"usable"`
	// Breaker is the state of the circuit breaker: "closed", "half_open" or "open".
	Breaker string `json:"breaker" schema:"enum: [closed, half_open, open]"`
	// InFlight is the number of calls in progress to the peer.
	InFlight int `json:"in_flight" schema:"minimum: 0"`
	// ReadP95MS and WriteP95MS are the peer's recent 95th percentile latencies in milliseconds, or
	// 0 if unknown.
	ReadP95MS  float64 `json:"read_p95_ms" schema:"minimum: 0"`
	WriteP95MS float64 `json:"write_p95_ms" schema:"minimum: 0"`
}

// Explanation shows what each replica and fallback node stores for a key.
type Explanation struct {
	client.KeyName
	PartitionKeyName
	// Node is the name of the node that queried the others.
	Node      string `json:"node"`
	Partition int    `json:"partition" schema:"minimum: 0"`
	// Agree reports whether all owners and pending nodes responded and store identical data.
	Agree bool `json:"agree"`
	// Summary is a human-readable explanation of Agree. Programs must not parse it.
	Summary string `json:"verdict" schema:"minLength: 1"`
	// Replicas lists the owners and the pending, outgoing and fallback nodes in the order of the
	// ring.
	Replicas []ExplainedReplica `json:"replicas"`
}

// ExplainedReplica is one node's part of an [Explanation].
type ExplainedReplica struct {
	Node string `json:"node"`
	// Role is "owner", "pending", "outgoing" or "fallback". An outgoing node was an owner until the
	// ring changed.
	Role string `json:"role" schema:"enum: [owner, pending, outgoing, fallback]"`
	// Hash is equal for identical replicas. It is empty if the node stores nothing for the key.
	Hash string `json:"hash" schema:"pattern: '^([0-9a-f]{16})?$'"`
	// Hinted reports whether Hash, Vector and Siblings describe the node's first hint for the key
	// instead of its own replica. HeldFor lists all hints.
	Hinted bool `json:"hinted"`
	// Vector is the version vector. It maps each actor, in hexadecimal, to its latest write that
	// the replica has seen.
	Vector map[string]uint64 `json:"vector" schema:"additionalProperties: {type: integer, minimum: 1}"`
	// Siblings holds the values and deletes as they are stored, before the bucket's conflict mode
	// resolves them for a read.
	Siblings []ExplainedSibling `json:"siblings"`
	// Promised is the highest ballot promised, and Accepted is the ballot of the replica's value,
	// in the form EPOCH.TERM.STEP. They replace Vector in a linearizable bucket.
	Promised string `json:"promised,omitempty"`
	Accepted string `json:"accepted,omitempty"`
	// LockedBy is the node whose transaction holds the key. Other requests wait for that
	// transaction.
	LockedBy string `json:"locked_by,omitempty"`
	// CommitRecords is the number of transactions that have committed at this key, and whose other
	// keys may not all have been updated yet.
	CommitRecords int `json:"commit_records,omitempty" schema:"minimum: 1"`
	// Hints is the number of hints that the node stores for the key. HeldFor lists their target
	// nodes.
	Hints   int       `json:"hints" schema:"minimum: 0"`
	HeldFor []HeldFor `json:"held_for"`
	// Leaf is the leaf of the node's Merkle tree that covers the key. It is nil for a fallback and
	// for a node that did not respond.
	Leaf *Leaf `json:"leaf,omitempty"`
	// Error explains why the node did not respond. It is empty if the node responded.
	Error string `json:"error"`
}

// ExplainedSibling describes one value that a node stores, without its content.
type ExplainedSibling struct {
	Dot string `json:"dot" schema:"Dot"`
	// Bytes is the size of the value, or 0 if the value has expired and been dropped.
	Bytes    int         `json:"bytes" schema:"minimum: 0"`
	Modified client.Time `json:"modified"`
	// Expires is zero for a value without a TTL.
	Expires client.Time `json:"expires,omitzero"`
	// Deleted reports whether the sibling is a tombstone.
	Deleted bool `json:"deleted"`
}

// HeldFor describes a hint by its target node and the hash of the hinted object.
type HeldFor struct {
	Node string `json:"node"`
	Hash string `json:"hash" schema:"pattern: '^([0-9a-f]{16})?$'"`
}

// Leaf is a leaf of a Merkle tree.
type Leaf struct {
	Number int    `json:"number" schema:"minimum: 0"`
	Keys   uint64 `json:"keys" schema:"minimum: 0"`
	Sum    string `json:"sum" schema:"Hash"`
}

// Hints summarizes the writes that one node stores for delivery to other nodes.
type Hints struct {
	// Node is the name of the node that stores the hints.
	Node    string       `json:"node"`
	Hints   int64        `json:"hints" schema:"minimum: 0"`
	Bytes   int64        `json:"bytes" schema:"minimum: 0"`
	Targets []HintTarget `json:"targets"`
}

// HintTarget summarizes the hints that a node stores for one target node.
type HintTarget struct {
	Target string `json:"target"`
	ID     string `json:"id" schema:"NodeID"`
	Hints  int64  `json:"hints" schema:"minimum: 0"`
	Bytes  int64  `json:"bytes" schema:"minimum: 0"`
	// State is "waiting" while the target is down, "draining" while hints are being delivered, and
	// "idle" if there is nothing to deliver.
	State string `json:"state" schema:"enum: [waiting, draining, idle]"`
	// Delivered counts the hints delivered since the node started.
	Delivered int64 `json:"delivered" schema:"minimum: 0"`
	// LastError is the error of the last delivery, or empty if it succeeded.
	LastError string `json:"last_error"`
}

// Cluster returns the cluster's membership as seen by an arbitrary node.
func (c *Client) Cluster(ctx context.Context) (*Cluster, error) {
	return callJSON[Cluster](ctx, c, &bridge.Call{Op: "cluster", Path: "/v1/cluster"})
}

// Explain returns what every replica and fallback node stores for a key. The key need not exist.
// Any node can serve the request.
func (c *Client) Explain(ctx context.Context, bucket, key string) (*Explanation, error) {
	return callJSONForKey[Explanation](ctx, c, "explain", "/v1/explain/", bucket, key)
}

// Hints returns a summary of the hints stored by the node at address, such as [Member.HTTP].
func (c *Client) Hints(ctx context.Context, address string) (*Hints, error) {
	return callJSON[Hints](ctx, c, directTo(address, &bridge.Call{Op: "hints", Path: "/v1/hints"}))
}

// ReplayHints makes the node at address start delivering its hints for target, which is a member's
// name or ID. An empty target selects all members. ReplayHints returns the number of pending hints
// without waiting for their delivery. It is idempotent.
func (c *Client) ReplayHints(ctx context.Context, address, target string) (pending int64, err error) {
	k := &bridge.Call{Op: "replay", Method: http.MethodPost, Path: "/v1/hints/replay"}
	if target != "" {
		k.Query = url.Values{"target": {target}}.Encode()
	}

	doc, err := callJSON[ReplayDocument](ctx, c, directTo(address, k))
	if err != nil {
		return 0, err
	}
	return doc.Pending, nil
}

// relayPrefix starts the addresses that [Relayed] returns. No host name contains a space.
const relayPrefix = "relayed to "

// Relayed returns an address for the methods that call a single node, such as [Client.Node] and
// [Client.Fetch]. The client sends such a call to one of its endpoints, which passes it on to the
// member with the given name or ID. Use it if the member's own address cannot be reached.
//
// Relaying requires the operate permission. If the endpoint cannot reach the member, the error is a
// [*client.Problem] of type "/problems/unreachable".
func Relayed(member string) string { return relayPrefix + member }

// ReplayDocument is the response to a hint replay request. Pending is the number of hints still to
// be delivered.
type ReplayDocument struct {
	// Pending is the number of hints waiting to be delivered.
	Pending int64 `json:"pending" schema:"minimum: 0"`
}
