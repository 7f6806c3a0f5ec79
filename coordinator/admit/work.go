package admit

// A Kind is a type of request.
type Kind uint8

// The values of [Kind].
const (
	Read      Kind = iota
	Write          // a request that may write
	RangeRead      // one page of the keys in one partition
	Listing        // one page of the keys in all partitions
	Query          // one page or the count of an index query
	Watch          // the reads of a request that has a place in a [Pool]
	Census         // a count of the keys in all buckets
	numKinds
)

// Work describes what a request is about to do.
type Work struct {
	Kind Kind
	// Keys is the number of keys that the request accesses, or the limit of a page. Zero means one.
	Keys int
	// Bytes estimates the memory for the request's body and rows.
	Bytes int64
	// SerialKey, unless empty, is the request's only key. The requests for that key must wait for
	// each other, as the requests for a linearizable key do.
	SerialKey string
	// deadRows estimates the deleted and expired rows that a page makes its owners read.
	deadRows int64
}

// The unit of cost is the CPU time for reading a small value. The figures need only be roughly
// right, because a request holds its cost for as long as it runs.
const (
	writeCost     = 2
	rangeReadCost = 4
	queryCost     = 16
	listingCost   = 128
	// One more unit pays for this many keys in a page, or this many bytes in any other request.
	keysPerUnit  = 16
	bytesPerUnit = 16 << 10
	// deadRowsPerUnit is higher than keysPerUnit, because such rows are usually not sent anywhere.
	deadRowsPerUnit = 64
	// A request that costs at least bulkCost waits in a separate lane.
	bulkCost = 16
)

// Cost returns the cost of the smallest request of this kind.
func (k Kind) Cost() int64 {
	return Work{Kind: k}.need(false)[load]
}

// maxListings limits the pages that are fetched concurrently, because replicas limit their scans.
const maxListings = 32

// maxCensuses limits the concurrent counts. A count can far outlast its lease, so each tenant may
// run only one.
const maxCensuses = 4

// need returns the resources that w occupies.
func (w Work) need(hasWindow bool) usage {
	keys := int64(max(w.Keys, 1))
	need := usage{slots: 1, load: keys + w.Bytes/bytesPerUnit}

	switch w.Kind {
	case Write:
		need[load] += (writeCost - 1) * keys
	case RangeRead:
		need[load], need[listings] = rangeReadCost+keys/keysPerUnit, 1
	case Listing:
		need[load], need[listings] = listingCost+keys/keysPerUnit, 1
	case Query: // Most queries return far fewer documents than their limit.
		need[load], need[listings] = queryCost+keys/4, 1
	case Census:
		need[load], need[censuses] = listingCost, 1
	case Watch:
		need[slots] = 0
	}

	need[load] += w.deadRows / deadRowsPerUnit
	if hasWindow && w.Bytes > smallBytes {
		need[windowBytes] = w.Bytes
	}
	return need
}

// laneOf returns the name of the queue for a request within its bucket. Lanes keep small requests
// from waiting behind the tenant's own bulk work, and reads from waiting behind stalled writes.
func laneOf(kind Kind, need usage) string {
	isBulk := need[load] >= bulkCost || need[windowBytes] > 0
	switch {
	case need[listings] > 0:
		return "listings"
	case kind == Write && isBulk:
		return "bulk writes"
	case kind == Write:
		return "writes"
	case isBulk:
		return "bulk reads"
	}
	return "reads"
}

// busyKeyRequests is the number of requests for one serial key beyond which the key is busy. The
// requests of a busy key have their own lane. They mostly wait for each other, so their latency
// says nothing about the load of the node.
const busyKeyRequests = 4

// serialKey identifies a [Work.SerialKey] across users.
type serialKey struct{ bucket, key string }

// openLane adds t to the lane for its work. c.mu must be held.
func (c *Controller) openLane(t *Ticket) {
	lane := laneOf(t.work.Kind, t.need)

	t.serial, t.hasBusyKey = serialKey{t.Tenant.Bucket, t.work.SerialKey}, false
	if t.serial.key != "" {
		n := c.serialRequests[t.serial] + 1
		c.serialRequests[t.serial] = n
		if t.hasBusyKey = n > busyKeyRequests; t.hasBusyKey {
			lane = "key " + t.serial.key
		}
	}

	t.lane = c.requests.open(t.Tenant.User, t.Tenant.Bucket, lane)
}

// closeLane empties a ticket that is neither queued nor charged. c.mu must be held.
func (c *Controller) closeLane(t *Ticket) {
	if t.serial.key != "" {
		if c.serialRequests[t.serial]--; c.serialRequests[t.serial] == 0 {
			delete(c.serialRequests, t.serial)
		}
	}

	c.requests.close(t.lane)
	t.lane, t.need = nil, usage{}
}
