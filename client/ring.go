package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/bits"
	"net"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// ringRetry is the delay after a failed refresh. It is also the minimum interval between
	// refreshes that are triggered by failed requests.
	ringRetry = time.Second
	// ringTries is the maximum number of nodes that one refresh tries.
	ringTries = 3
	// maxProbes is the maximum number of advertised addresses that are tested concurrently.
	maxProbes = 32
	// The client rejects a ring that exceeds these limits or uses another hash.
	maxRingBytes   = 64 << 20
	maxPartitions  = 65536
	maxRingMembers = 4096
	maxRingOwners  = 16
	ringHash       = "xxh64"
)

// ringDocument holds the fields of GET /v1/ring that routing needs. The type Ring in package admin
// describes the whole document.
type ringDocument struct {
	Partitions int                   `json:"partitions"`
	Hash       string                `json:"hash"`
	Members    []ringMember          `json:"members"`
	Owners     [][]uint16            `json:"owners"`
	Buckets    map[string]ringBucket `json:"buckets"`
}

type ringBucket struct {
	StoredName         string `json:"stored_name"`
	PartitionDelimiter string `json:"partition_delimiter"`
}

type ringMember struct {
	ID    string `json:"id"`
	HTTP  string `json:"http"`
	Zone  string `json:"zone"`
	Alive bool   `json:"alive"`
}

// check returns an error if the ring is malformed or unsupported.
func (d *ringDocument) check() error {
	switch {
	case d.Hash != ringHash:
		return fmt.Errorf("client: ring uses hash %q, but this client supports only %s", d.Hash, ringHash)
	case d.Partitions < 1 || d.Partitions > maxPartitions || bits.OnesCount(uint(d.Partitions)) != 1:
		return fmt.Errorf("client: ring has an invalid partition count of %d", d.Partitions)
	case len(d.Owners) != d.Partitions:
		return fmt.Errorf("client: ring has %d partitions but lists owners for %d", d.Partitions, len(d.Owners))
	case len(d.Members) > maxRingMembers:
		return fmt.Errorf("client: ring has too many members (%d)", len(d.Members))
	}

	for p, owners := range d.Owners {
		if len(owners) > maxRingOwners {
			return fmt.Errorf("client: partition %d has too many owners (%d)", p, len(owners))
		}
		for _, i := range owners {
			if int(i) >= len(d.Members) {
				return fmt.Errorf(
					"client: partition %d has owner index %d, but the ring has only %d members",
					p, i, len(d.Members))
			}
		}
	}

	return nil
}

// refresher holds the state of the background ring refresh. At most one refresh runs at a time, in
// a goroutine that Close waits for.
type refresher struct {
	next    atomic.Int64 // When the next refresh is due, by [Client.now].
	running atomic.Bool
	isStale atomic.Bool // This client has changed a bucket since the last refresh began.
	// Only the running refresh accesses the remaining fields.

	// etag and members are from the last ring.
	etag    string
	members []ringMember
	// allOwnersUsable is false if the last ring showed an owner as down. The ETag does not cover
	// liveness, so only an unconditional request reveals that the owner has recovered.
	allOwnersUsable bool
	hasWarnedOfZone bool
}

// maybeRefreshRing starts a background refresh of the ring if one is due. It does not block.
func (c *Client) maybeRefreshRing() {
	if c.opts.DisableRing || int64(c.now()) < c.ring.next.Load() && !c.ring.isStale.Load() {
		return
	}

	if c.ring.running.Swap(true) || !c.beginTask() {
		return
	}

	go func() {
		defer c.tasks.Done()
		defer c.ring.running.Store(false)

		c.ring.isStale.Store(false)
		pause := c.opts.RingRefresh
		if err := c.fetchRing(); err != nil {
			pause = min(pause, ringRetry)
			c.opts.Logger.Debug("failed to refresh ring", "err", err)
		}

		c.confirmMembers()
		c.ring.next.Store(int64(c.now() + pause))
	}()
}

// refreshRingSoon moves the next refresh forward. It is called when a node does not respond,
// because a newer ring may show which nodes are down.
func (c *Client) refreshRingSoon() {
	retryAt := int64(c.now() + ringRetry)
	for {
		next := c.ring.next.Load()
		if next <= retryAt || c.ring.next.CompareAndSwap(next, retryAt) {
			return
		}
	}
}

// fetchRing fetches the ring, trying up to ringTries nodes.
func (c *Client) fetchRing() error {
	var tried []*endpoint
	var err error
	for range ringTries {
		e, rank := (&routes{all: c.routes.Load().all}).pick(0, c.rotation.Add(1), tried, c.now())
		if len(tried) > 0 && !rank.isFresh() {
			break
		}
		tried = append(tried, e)
		if err = c.fetchRingFrom(e); err == nil {
			return nil
		}
	}

	return err
}

func (c *Client) fetchRingFrom(e *endpoint) error {
	etag := ""
	if c.ring.allOwnersUsable {
		etag = c.ring.etag
	}

	doc, etag, err := c.requestRing(e, etag)
	if doc != nil {
		c.ring.etag, c.ring.members = etag, doc.Members
		c.ring.allOwnersUsable = c.installRing(doc, e.url.Scheme)
		c.warnOfUnknownZone(doc.Members)
	}
	return err
}

func (c *Client) warnOfUnknownZone(members []ringMember) {
	var zones []string
	for _, m := range members {
		zones = append(zones, m.Zone)
	}
	if c.opts.Zone == "" || slices.Contains(zones, c.opts.Zone) || c.ring.hasWarnedOfZone {
		return
	}

	c.ring.hasWarnedOfZone = true
	slices.Sort(zones)
	c.opts.Logger.Warn("starling: no member is in the client's zone, so calls go to all zones",
		"zone", c.opts.Zone, "zones", slices.Compact(zones))
}

// hasConfiguredRoute reports whether requests to e take the same route as those to a configured
// endpoint. For example, NO_PROXY often names the cluster's host name, but not the addresses of its
// members.
func (c *Client) hasConfiguredRoute(e *endpoint) bool {
	proxyFor := http.ProxyFromEnvironment // Any other transport probably wraps the default transport.
	if t, ok := c.http.Load().Transport.(*http.Transport); ok {
		proxyFor = t.Proxy
	}
	if proxyFor == nil {
		return true
	}

	routeOf := func(e *endpoint) string {
		return fmt.Sprint(proxyFor(&http.Request{URL: e.resolve("/", "", ""), Host: e.url.Host, Header: http.Header{}}))
	}
	return slices.ContainsFunc(c.configured, func(given *endpoint) bool { return routeOf(given) == routeOf(e) })
}

// confirmMembers requests the ring from each advertised address that is not confirmed yet, and
// confirms the addresses at which this cluster responds. No call waits for the result, so an
// address that drops packets delays nothing.
func (c *Client) confirmMembers() {
	var probes sync.WaitGroup
	defer probes.Wait()

	slots := make(chan struct{}, maxProbes)
	for _, e := range c.routes.Load().all {
		if e.isUsable() {
			continue
		}

		slots <- struct{}{}
		probes.Go(func() {
			defer func() { <-slots }()
			doc, _, err := c.requestRing(e, c.ring.etag)
			if err == nil && doc != nil && !doc.sharesMember(c.ring.members) {
				err = errors.New("the node belongs to another cluster")
			}
			if err != nil {
				c.opts.Logger.Debug("not using a member's advertised address",
					"node", e.url.Host, "err", err)
				return
			}
			e.confirmed.Store(true)
		})
	}
}

// sharesMember reports whether the ring contains one of members.
func (d *ringDocument) sharesMember(members []ringMember) bool {
	return slices.ContainsFunc(d.Members, func(m ringMember) bool {
		return slices.ContainsFunc(members, func(other ringMember) bool { return other.ID == m.ID })
	})
}

// requestRing returns the ring of one endpoint and its ETag. The ring is nil if its ETag is known.
func (c *Client) requestRing(e *endpoint, known string) (doc *ringDocument, etag string, err error) {
	ctx, cancel := context.WithTimeout(c.ctx, c.opts.AttemptTimeout)
	defer cancel()

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, e.resolve("/v1/ring", "", "").String(), nil)
	if err != nil {
		return nil, "", err
	}
	if known != "" {
		req.Header.Set("If-None-Match", known)
	}
	if id := c.cluster.get(); id != "" {
		req.Header.Set(headerCluster, id)
	}

	resp, err := c.roundTrip(req)
	if err != nil {
		e.recordFailure(c.now())
		return nil, "", err
	}
	defer func() { _ = resp.Body.Close() }()

	e.recordResponse()
	e.recordQuorum(resp.Header)
	c.recordCluster(e, resp.Header)
	switch resp.StatusCode {
	case http.StatusNotModified:
		return nil, known, nil
	case http.StatusOK:
	default:
		return nil, "", fmt.Errorf("client: GET /v1/ring returned %s", resp.Status)
	}

	body, err := readBody(resp, maxRingBytes)
	if err != nil {
		return nil, "", err
	}

	doc = new(ringDocument)
	if err := json.Unmarshal(body, doc); err != nil {
		return nil, "", fmt.Errorf("client: decode ring: %w", err)
	}
	if err := doc.check(); err != nil {
		return nil, "", err
	}

	// A node that is cut off reports the others as down. It has no writes that the client could
	// lose by moving to them.
	for i := range doc.Members {
		doc.Members[i].Alive = doc.Members[i].Alive || resp.Header[headerNoQuorum] != nil
	}
	return doc, resp.Header.Get("Etag"), nil
}

// installRing replaces the client's routes with routes built from doc. Known endpoints keep their
// failure history, and endpoints that have left the ring are dropped. It reports whether every
// owner is alive and has a usable address.
func (c *Client) installRing(doc *ringDocument, scheme string) (allOwnersUsable bool) {
	known := make(map[string]*endpoint)
	old := c.routes.Load()
	for _, e := range old.all {
		known[e.address()] = e
	}

	r := &routes{
		all:     append([]*endpoint(nil), c.configured...),
		members: make([]*endpoint, len(doc.Members)),
		owners:  doc.Owners,
		buckets: doc.Buckets,
		shift:   uint(64 - bits.TrailingZeros(uint(doc.Partitions))),
	}

	for i, m := range doc.Members {
		if host, _, err := net.SplitHostPort(m.HTTP); err != nil || host == "" {
			continue
		}

		// During a split, each side reports the other as down. The calls for a key must not move
		// while their node responds to this client.
		e := known[m.HTTP]
		if !m.Alive && (e == nil || !e.hasRespondedSince(0) || e.failures.Load() > 0 || e.isSlow.Load()) {
			continue
		}

		if e == nil {
			e = &endpoint{url: url.URL{Scheme: scheme, Host: m.HTTP}, advertised: true}
			if !c.hasConfiguredRoute(e) {
				continue
			}
			known[m.HTTP] = e
		}

		r.members[i] = e
		if !slices.Contains(r.all, e) {
			r.all = append(r.all, e)
		}
		if c.opts.Zone != "" && m.Zone == c.opts.Zone {
			r.near = append(r.near, e)
		}
	}

	isNear := func(i uint16) bool { return slices.Contains(r.near, r.members[i]) }
	for _, owners := range r.owners {
		if i := slices.IndexFunc(owners, isNear); i > 0 {
			owners[0], owners[i] = owners[i], owners[0]
		}
	}

	c.routes.Store(r)
	for _, owners := range doc.Owners {
		for _, i := range owners {
			if r.members[i] == nil || !doc.Members[i].Alive {
				return false
			}
		}
	}

	return true
}

// readBody reads a response body. It returns ErrTooLarge if the body exceeds limit bytes.
func readBody(resp *http.Response, limit int64) ([]byte, error) {
	n := resp.ContentLength
	if n > limit {
		return nil, fmt.Errorf("%w: %d bytes; the limit is %d", ErrTooLarge, n, limit)
	}

	if n >= 0 {
		b := make([]byte, n)
		_, err := io.ReadFull(resp.Body, b)
		return b, err
	}

	b, err := io.ReadAll(io.LimitReader(resp.Body, limit+1))
	if err == nil && int64(len(b)) > limit {
		err = fmt.Errorf("%w: more than %d bytes", ErrTooLarge, limit)
	}
	return b, err
}
