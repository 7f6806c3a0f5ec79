package client

// QueryDocument is a page of an index query.
type QueryDocument struct {
	Bucket string        `json:"bucket"`
	Index  string        `json:"index"`
	Keys   []KeyDocument `json:"keys"`
	// Cursor continues the query at any node. It is empty if Complete is true.
	Cursor   string `json:"cursor,omitempty"`
	Complete bool   `json:"complete"`
	// Partial reports whether this or an earlier page was read from too few owners.
	Partial bool `json:"partial,omitempty"`
}

// IndexCount is the approximate number of documents that an index query selects.
type IndexCount struct {
	// Count is the number of matching entries. A document counts more than once if a range covers
	// several members of its array, or several of its siblings.
	Count int64 `json:"count"`
	// Estimated reports whether Count was extrapolated, which can happen above 100,000 entries.
	// It is also true if the index has a document whose entries exceed the limit.
	Estimated bool `json:"estimated"`
	// Partial reports whether some partition was counted at too few owners.
	Partial bool `json:"partial,omitempty"`
}

// IndexesDocument describes the indexes of a bucket, sorted by name.
type IndexesDocument struct {
	Bucket  string        `json:"bucket"`
	Indexes []IndexStatus `json:"indexes"`
}

// IndexStatus describes an index, and how far the members have built it.
type IndexStatus struct {
	Name string `json:"name"`
	// Fields holds the JSON Pointers of the index.
	Fields []string `json:"fields"`
	// Ready reports whether enough members are ready and reachable for a query at [Quorum].
	Ready bool `json:"ready"`
	// Progress is the mean progress of the members that have responded, from 0 to 1.
	Progress float64           `json:"progress"`
	Nodes    []IndexNodeStatus `json:"nodes"`
}

// IndexNodeStatus describes an index at one member.
type IndexNodeStatus struct {
	Node  string     `json:"node"`
	State IndexState `json:"state"`
	// Progress is the share of the partitions that the member's build has covered, from 0 to 1.
	Progress float64 `json:"progress"`
	// KeysRead is the number of keys that the build has read.
	KeysRead int64 `json:"keys_read"`
	// DiskBytes estimates the compressed size of the entries. It omits the most recent writes.
	DiskBytes int64 `json:"disk_bytes"`
}

// IndexState is the state of an index at one member.
type IndexState string

// The values of [IndexState].
const (
	IndexBuilding    IndexState = "building"
	IndexReady       IndexState = "ready"
	IndexUnreachable IndexState = "unreachable"
)
