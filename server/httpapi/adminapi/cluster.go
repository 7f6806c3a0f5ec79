package adminapi

import (
	"context"
	"encoding/hex"
	"fmt"
	"net/http"
	"sync"
	"time"

	"starling/client/admin"
	"starling/coordinator"
	"starling/gossip/state"
	"starling/ring"
	"starling/server/httpapi/gate"
	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
)

// layout holds the placement of every partition for one cluster map, in the form used by responses.
type layout struct {
	hash uint64 // hash of the cluster map
	view *ring.View
	// owners and pending are indexed by partition. Their elements are indices into the map's member
	// list.
	owners, pending [][]uint16
	// ownedCount and pendingCount hold the number of partitions per member, indexed like the map's
	// member list.
	ownedCount, pendingCount []int
}

// layoutCache caches the most recently requested layout. With many partitions, a layout takes
// milliseconds to compute, and it rarely changes.
type layoutCache struct {
	mu   sync.Mutex
	last *layout
}

// get returns the layout of m. It returns an error if no ring can be built from m.
func (c *layoutCache) get(m state.Map) (*layout, error) {
	hash := m.Hash()
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.last != nil && c.last.hash == hash {
		return c.last, nil
	}

	var prev *ring.View
	if c.last != nil {
		prev = c.last.view
	}

	view, err := m.ViewFrom(prev)
	if err != nil {
		return nil, err
	}

	c.last = newLayout(m, view, hash)
	return c.last, nil
}

func newLayout(m state.Map, view *ring.View, hash uint64) *layout {
	l := &layout{
		hash:         hash,
		view:         view,
		ownedCount:   make([]int, len(m.Members)),
		pendingCount: make([]int, len(m.Members)),
	}

	index := make(map[ring.NodeID]int, len(m.Members))
	for i, r := range m.Members {
		index[r.ID] = i
	}

	indices := func(ids []ring.NodeID, count []int) []uint16 {
		list := make([]uint16, len(ids))
		for i, id := range ids {
			list[i] = uint16(index[id])
			count[list[i]]++
		}
		return list
	}

	partitions := view.Ring().Config().Partitions
	l.owners = make([][]uint16, partitions)
	l.pending = make([][]uint16, partitions)
	for p := range partitions {
		pl := view.Placement(p)
		l.owners[p] = indices(pl.Owners, l.ownedCount)
		l.pending[p] = indices(pl.Pending, l.pendingCount)
	}

	return l
}

// hashName is the name of the hash function used by [ring.Hash], as reported to clients.
const hashName = "xxh64"

func (api *API) getRing(w http.ResponseWriter, r *http.Request) *problem.Problem {
	grants, err := api.node.Guard.Grants(&requestOf(r).Caller)
	if err != nil {
		return gate.AuthProblem(err)
	}
	if api.node.Cluster.View() == nil {
		return api.gate.NotReady(op.Admin)
	}

	m := api.node.Cluster.Map()
	l, err := api.layouts.get(m)
	if err != nil {
		return api.problemOf(err)
	}

	doc := admin.Ring{
		Partitions: int(m.Settings.Partitions),
		Replicas:   int(m.Settings.Replicas),
		Hash:       hashName,
		MapHash:    hexHash(l.hash),
		Members:    make([]admin.RingMember, len(m.Members)),
		Owners:     l.owners,
		Pending:    l.pending,
		Buckets:    ringBuckets(m, grants.AllowsAny),
	}

	for i, mem := range m.Members {
		doc.Members[i] = admin.RingMember{
			Name:   mem.Name,
			ID:     mem.ID.String(),
			HTTP:   mem.HTTP,
			Zone:   mem.Zone,
			Weight: int(mem.Weight),
			State:  mem.State.String(),
			Alive:  api.node.Cluster.Alive(mem.ID),
			Owns:   l.ownedCount[i],
		}
	}

	etag := ringETag(&doc)
	h := w.Header()
	h.Set("Etag", etag)
	h["Cache-Control"] = wire.NoCache
	if wire.MatchesETag(r.Header["If-None-Match"], etag) {
		w.WriteHeader(http.StatusNotModified)
		return nil
	}

	wire.WriteJSON(w, http.StatusOK, doc)
	return nil
}

// ringBuckets returns the visible buckets whose keys a client cannot place by the bucket's name.
func ringBuckets(m state.Map, isVisible func(bucket string) bool) map[string]admin.RingBucket {
	buckets := make(map[string]admin.RingBucket)
	for _, r := range m.Buckets {
		if stored := r.StoredName(); stored != r.Name && isVisible(r.Name) {
			buckets[r.Name] = admin.RingBucket{StoredName: stored, PartitionDelimiter: r.Properties.PartitionDelimiter}
		}
	}

	return buckets
}

// ringETag returns a weak ETag, because the members' liveness can change while the map stays the
// same. It also covers the buckets, which depend on the caller's grants.
func ringETag(doc *admin.Ring) string {
	tag := doc.MapHash
	if len(doc.Buckets) > 0 {
		tag = hexHash(ring.Hash(tag, string(wire.MustJSON(doc.Buckets))))
	}
	return `W/"` + tag + `"`
}

// partitionKeyName returns the JSON representation of a key's partition key, if the bucket with
// the given stored name has a delimiter.
func partitionKeyName(stored, key string) admin.PartitionKeyName {
	if _, delimiter := ring.CutDelimiter(stored); delimiter == "" {
		return admin.PartitionKeyName{}
	}

	key, _ = ring.PartitionKey(stored, key)
	name := wire.KeyName(stored, key)
	return admin.PartitionKeyName{PartitionKey: &name.Key, PartitionKeyEncoding: name.KeyEncoding}
}

func (api *API) getKeyRing(w http.ResponseWriter, r *http.Request) *problem.Problem {
	bucket, key, p := wire.ParseKeyPath(r.URL, "/v1/ring/", "/")
	if p != nil {
		return p
	}

	grants, err := api.node.Guard.Grants(&requestOf(r).Caller)
	if err != nil {
		return gate.AuthProblem(err)
	}

	// Read the view before the map, so that the map contains every member of the view.
	view := api.node.Cluster.View()
	if view == nil {
		return api.gate.NotReady(op.Admin)
	}

	m := api.node.Cluster.Map()
	stored := m.Buckets.Find(bucket).StoredName()
	partition := ring.Partition(stored, key, view.Ring().Config().Partitions)
	pl := view.Placement(partition)
	doc := admin.Placement{
		Partition: partition,
		Owners:    nodeNames(m, pl.Owners),
		Pending:   nodeNames(m, pl.Pending),
		Fallbacks: []string{},
	}
	if grants.AllowsAny(bucket) {
		doc.PartitionKeyName = partitionKeyName(stored, key)
	}

	// An outgoing node becomes a fallback when its handover ends.
	doc.Fallbacks = append(doc.Fallbacks, nodeNames(m, pl.Outgoing)...)
	for id := range view.Fallbacks(partition) {
		if !pl.IsLearner(id) { // A learner is listed as pending.
			doc.Fallbacks = append(doc.Fallbacks, problem.NodeName(m, id))
		}
	}

	w.Header()["Cache-Control"] = wire.NoCache
	wire.WriteJSON(w, http.StatusOK, doc)
	return nil
}

func nodeNames(m state.Map, ids []ring.NodeID) []string {
	names := make([]string, len(ids))
	for i, id := range ids {
		names[i] = problem.NodeName(m, id)
	}
	return names
}

func (api *API) getCluster(w http.ResponseWriter, r *http.Request) *problem.Problem {
	statuses, peers, p := api.pollMembers(r.Context())
	if p != nil {
		return p
	}

	m := api.node.Cluster.Map()
	doc := admin.Cluster{Node: api.node.Name, Members: make([]admin.Member, len(m.Members))}
	owned := make([]int, len(m.Members))
	pending := make([]int, len(m.Members))

	if m.Settings.IsZero() {
		doc.MapHash = hexHash(m.Hash())
		if err := api.node.Ready(); err != nil {
			doc.WaitingFor = problem.ErrorTextWithin(err, problem.MaxReasonBytes)
		}
	} else {
		l, err := api.layouts.get(m)
		if err != nil {
			return api.problemOf(err)
		}

		doc.ID = hex.EncodeToString(m.Settings.Cluster[:])
		doc.MapHash = hexHash(l.hash)
		doc.Partitions = int(m.Settings.Partitions)
		doc.Replicas = int(m.Settings.Replicas)
		owned, pending = l.ownedCount, l.pendingCount

		for f := range state.Supported().All() {
			doc.Features = append(doc.Features, admin.Feature{
				Name:          f.String(),
				Permanent:     f.IsPermanent(),
				Required:      m.Required.Has(f),
				UnsupportedBy: m.MembersLacking(f),
			})
		}
	}

	for i, mem := range m.Members {
		status, responded := statuses[mem.ID]
		doc.Members[i] = admin.Member{
			Name:      mem.Name,
			ID:        mem.ID.String(),
			State:     mem.State.String(),
			Alive:     api.node.Cluster.Alive(mem.ID),
			HTTP:      mem.HTTP,
			RPC:       mem.RPC,
			Gossip:    mem.Gossip,
			Zone:      mem.Zone,
			Weight:    int(mem.Weight),
			Boot:      mem.Boot,
			Version:   fmt.Sprintf("%d.%d", mem.Version>>32, uint32(mem.Version)),
			InSync:    owned[i],
			Pending:   pending[i],
			Responded: responded,
			Hints:     status.Hints,
			Peer:      peers[mem.ID],
		}

		if responded {
			addMemberStatus(&doc.Members[i], &status, m)
		}
	}

	w.Header()["Cache-Control"] = wire.NoCache
	wire.WriteJSON(w, http.StatusOK, doc)
	return nil
}

// addMemberStatus copies a member's self-reported status into d.
func addMemberStatus(d *admin.Member, status *coordinator.NodeStatus, m state.Map) {
	d.HintBytes = &status.HintBytes
	d.Draining = &status.Draining
	d.Leaving = problem.ReplaceNodeIDs(m, status.Leaving)
	if status.Pending > 0 {
		d.Transfer = &admin.Transfer{
			Pending:    status.Pending,
			BytesDone:  status.TransferDone,
			BytesTotal: status.TransferTotal,
		}
	}
}

// pollMembers collects the status that each member reports, and this node's connection statistics
// for each peer.
func (api *API) pollMembers(
	ctx context.Context,
) (map[ring.NodeID]coordinator.NodeStatus, map[ring.NodeID]*admin.Peer, *problem.Problem) {
	done, p := api.acquireFanOut()
	if p != nil {
		return nil, nil, p
	}
	defer done()

	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	statuses := api.opts.Diagnostics.Statuses(ctx)
	peers := make(map[ring.NodeID]*admin.Peer)
	for _, p := range api.opts.Diagnostics.Peers() {
		peers[p.Node] = &admin.Peer{
			Usable:     p.Usable,
			Breaker:    p.Breaker.String(),
			InFlight:   p.InFlight,
			ReadP95MS:  milliseconds(p.ReadP95),
			WriteP95MS: milliseconds(p.WriteP95),
		}
	}

	delete(peers, api.node.Self)
	return statuses, peers, nil
}

// milliseconds converts d to fractional milliseconds, truncated to microseconds.
func milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

// hexHash formats a 64-bit hash as a hex string, because JSON numbers cannot represent all 64-bit
// integers.
func hexHash(h uint64) string { return fmt.Sprintf("%016x", h) }
