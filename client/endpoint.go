package client

import (
	"cmp"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// An endpoint that does not respond is avoided for minSuspension. The period doubles with each
// further failure, up to maxSuspension.
const (
	minSuspension = 500 * time.Millisecond
	maxSuspension = 15 * time.Second
)

// headerNoQuorum is sent by a node that cannot accept a quorum write. The node then lacks the
// writes that were made elsewhere.
const headerNoQuorum = "Starling-No-Quorum"

// endpoint is a node's HTTP address together with its recent failure history. Times are durations
// since the client was created, so wall clock steps do not affect them.
type endpoint struct {
	url            url.URL
	failures       atomic.Int32
	suspendedUntil atomic.Int64
	// advertised is set if the address comes from the ring and not from Options.Endpoints.
	advertised bool
	// confirmed is set once the cluster has responded at an advertised address.
	confirmed atomic.Bool
	// cluster is the cluster that last responded at a configured endpoint.
	cluster clusterID
	// wasIdentified is set once the endpoint has responded to [Client.identify]. It is not queried
	// again, even if a proxy has removed the headers.
	wasIdentified atomic.Bool
	// lacksQuorum is set if the node's last response had headerNoQuorum.
	lacksQuorum atomic.Bool

	respondedAt atomic.Int64 // When the headers of a response last arrived.
	clock       nodeClock
	slowness
}

// isUsable reports whether requests may be sent to the endpoint. From where the client runs, a
// member's address may lead nowhere, or to another cluster.
func (e *endpoint) isUsable() bool { return !e.advertised || e.confirmed.Load() }

func (e *endpoint) hasRespondedSince(since time.Duration) bool {
	return e.respondedAt.Load() > int64(max(since, 0))
}

// address returns the host, port and path of the endpoint.
func (e *endpoint) address() string { return e.url.Host + e.url.Path }

// resolve returns the URL of an API path at the endpoint. rawPath is the escaped form of path, or
// empty for the default escaping.
func (e *endpoint) resolve(path, rawPath, query string) *url.URL {
	u := e.url
	if rawPath != "" {
		rawPath = u.EscapedPath() + rawPath
	}

	u.Path = u.Path + path
	u.RawPath = rawPath
	u.RawQuery = query
	return &u
}

// isSuspended reports whether the endpoint should be avoided at time now.
func (e *endpoint) isSuspended(now time.Duration) bool { return int64(now) < e.suspendedUntil.Load() }

// recordFailure suspends the endpoint, for longer after each consecutive failure, and returns the
// length of the suspension.
func (e *endpoint) recordFailure(now time.Duration) time.Duration {
	n := e.failures.Add(1)
	pause := min(minSuspension<<min(n-1, 10), maxSuspension)
	e.suspendedUntil.Store(int64(now + pause))
	return pause
}

// suspendFor suspends an endpoint that responded with a Retry-After delay.
func (e *endpoint) suspendFor(now, pause time.Duration) {
	e.suspendedUntil.Store(int64(now + min(pause, maxSuspension)))
}

// recordResponse resets the failure count and ends a suspension that was caused by failures.
func (e *endpoint) recordResponse() {
	if e.failures.Load() != 0 {
		e.failures.Store(0)
		e.suspendedUntil.Store(math.MinInt64)
	}
}

// recordQuorum notes whether the node has a write quorum, unless the response is from a proxy.
func (e *endpoint) recordQuorum(header http.Header) {
	if header[headerCluster] != nil {
		e.lacksQuorum.Store(header[headerNoQuorum] != nil)
	}
}

// A rank orders the endpoints for an attempt. The lowest rank is preferred.
type rank int

const (
	rankHealthy rank = iota
	rankSlow
	rankOverloaded // It has asked the client to retry later.
	rankNoQuorum
	rankSilent // It has failed, and no probe has succeeded since.
	rankUnreachable
	rankTried
	rankTriedNoQuorum
	rankTriedSuspended
)

// isFresh reports whether an endpoint of this rank is neither tried nor suspended.
func (r rank) isFresh() bool { return r < rankUnreachable && r != rankOverloaded }

// rank returns the rank of the endpoint at time now, for a call that has tried the given endpoints.
func (e *endpoint) rank(tried []*endpoint, now time.Duration) rank {
	isSuspended, hasFailed := e.isSuspended(now), e.failures.Load() > 0
	if slices.Contains(tried, e) {
		switch {
		case isSuspended:
			return rankTriedSuspended
		case e.lacksQuorum.Load():
			return rankTriedNoQuorum
		}
		return rankTried
	}

	switch {
	case isSuspended && (hasFailed || e.lacksQuorum.Load()):
		return rankUnreachable
	case hasFailed && e.isSlow.Load():
		return rankSilent
	case e.lacksQuorum.Load():
		return rankNoQuorum
	case isSuspended:
		return rankOverloaded
	case e.isSlow.Load():
		return rankSlow
	}
	return rankHealthy
}

// routes is an immutable snapshot of the endpoints that requests can be sent to. It is replaced
// whenever a new ring is fetched.
type routes struct {
	// all holds the configured endpoints, followed by the other live members of the ring.
	all []*endpoint
	// near holds the members in Options.Zone.
	near []*endpoint
	// members is indexed like ringDocument.Members. An entry is nil if the member is down or has no
	// usable address.
	members []*endpoint
	// owners holds, for each partition, the indexes of its owners in members. An owner in
	// Options.Zone comes first. It is nil until a ring has been fetched.
	owners [][]uint16
	// shift converts a key hash to a partition number. It is 64 if there is only one partition.
	shift uint
	// buckets is [ringDocument.Buckets].
	buckets map[string]ringBucket
}

func (r *routes) countUsable() (n int) {
	for _, e := range r.all {
		if e.isUsable() {
			n++
		}
	}
	return n
}

// locate returns the ring position of the keys that k accesses. ok is false if they may be in
// several partitions.
func (r *routes) locate(k *call) (hash uint64, ok bool) {
	name, key := k.bucket, k.key
	if name == "" {
		name, key = k.listedBucket, k.prefix
	}

	b := r.buckets[name]
	isDelimited := false
	if b.PartitionDelimiter != "" {
		key, _, isDelimited = strings.Cut(key, b.PartitionDelimiter)
	}

	return keyHash(cmp.Or(b.StoredName, name), key), k.bucket != "" || isDelimited
}

// ownersOf returns the indexes of the members that own the given key hash.
func (r *routes) ownersOf(hash uint64) []uint16 {
	if len(r.owners) == 0 {
		return nil
	}
	return r.owners[hash>>r.shift]
}

// pick chooses the endpoint for an attempt. Among the endpoints with the best [rank], it prefers
// live owners of the key to other members in the client's zone, and those to other endpoints. Among
// slow endpoints, it prefers the endpoint that responded last.
//
// hash and rotation choose among equally good candidates. If rotation is 0, the owners are tried in
// ring order, so that a single replica assigns the key's dots and the version vector stays short.
func (r *routes) pick(hash, rotation uint64, tried []*endpoint, now time.Duration) (*endpoint, rank) {
	owners := r.ownersOf(hash)
	candidate := func(i int) *endpoint {
		if i < len(owners) {
			return r.members[owners[(uint64(i)+rotation)%uint64(len(owners))]]
		}

		list := r.near
		i -= len(owners)
		if i >= len(list) {
			list, i = r.all, i-len(list)
		}
		return list[(uint64(i)+hash>>1+rotation)%uint64(len(list))]
	}

	var best *endpoint
	bestRank := rankTriedSuspended
	for i := range len(owners) + len(r.near) + len(r.all) {
		e := candidate(i)
		if e == nil || !e.isUsable() {
			continue
		}

		switch rank := e.rank(tried, now); {
		case rank == rankHealthy:
			return e, rank
		case best == nil || rank < bestRank:
			best, bestRank = e, rank
		case rank == bestRank && (rank == rankSlow || rank == rankSilent):
			if e.respondedAt.Load() > best.respondedAt.Load() {
				best = e
			}
		}
	}

	return best, bestRank
}
