package client

import (
	"cmp"
	"math"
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

// routes is an immutable snapshot of the endpoints that requests can be sent to. It is replaced
// whenever a new ring is fetched.
type routes struct {
	// all holds the configured endpoints, followed by the other live members of the ring.
	all []*endpoint
	// near holds the members in Options.Zone.
	near []*endpoint
	// members is indexed like Ring.Members. An entry is nil if the member is down or has no usable
	// address.
	members []*endpoint
	// owners holds, for each partition, the indexes of its owners in members. An owner in
	// Options.Zone comes first. It is nil until a ring has been fetched.
	owners [][]uint16
	// shift converts a key hash to a partition number. It is 64 if there is only one partition.
	shift uint
	// buckets is [Ring.Buckets].
	buckets map[string]RingBucket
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

// pick chooses the endpoint for an attempt. It prefers live owners of the key to other members in
// the client's zone, those to other endpoints, and untried endpoints to those in tried. A slow
// endpoint is chosen only if all others are tried or suspended, and a suspended endpoint only as a
// last resort.
//
// hash and rotation choose among equally good candidates. If rotation is 0, the owners are tried in
// ring order, so that a single replica assigns the key's dots and the version vector stays short.
// fresh reports whether the chosen endpoint is neither tried nor suspended.
func (r *routes) pick(hash, rotation uint64, tried []*endpoint, now time.Duration) (e *endpoint, fresh bool) {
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

	var slow, untried, available, last *endpoint
	for i := range len(owners) + len(r.near) + len(r.all) {
		e := candidate(i)
		if e == nil || !e.isUsable() {
			continue
		}

		seen := slices.Contains(tried, e)
		suspended := e.isSuspended(now)
		switch {
		case !seen && !suspended && !e.isSlow.Load():
			return e, true
		case !seen && !suspended:
			if slow == nil || e.respondedAt.Load() > slow.respondedAt.Load() {
				slow = e
			}
		case !seen && untried == nil:
			untried = e
		case !suspended && available == nil:
			available = e
		}

		if last == nil {
			last = e
		}
	}

	if slow != nil {
		return slow, true
	}
	for _, e := range []*endpoint{untried, available, last} {
		if e != nil {
			return e, false
		}
	}

	return nil, false
}
