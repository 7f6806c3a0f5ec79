package client

// QueryDocument is a page of an index query.
type QueryDocument struct {
	Bucket string        `json:"bucket"`
	Index  string        `json:"index"`
	Keys   []KeyDocument `json:"keys" schema:"maxItems: 1000"`
	// Cursor continues the query at any node, as the "cursor" of the next request. It is URL-safe.
	Cursor string `json:"cursor,omitempty"`
	// Complete reports whether this is the last page, in which case there is no Cursor.
	Complete bool `json:"complete"`
	// Partial reports whether this or an earlier page was read from too few owners.
	Partial bool `json:"partial,omitempty" schema:"IsPartial"`
}

// IndexCount is the number of documents that an index query selects.
type IndexCount struct {
	Count int64 `json:"count" schema:"minimum: 0"`
	// Estimated is false if Count is exact. It is true if the replicas differ, and can be true
	// above 100,000 entries, or until an upgraded cluster has built the index again.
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
	Fields []string `json:"fields" schema:"items: {$ref: '#/components/schemas/FieldPointer', type: null}"`
	// Ready reports whether enough members are ready and reachable for a query at [Quorum].
	Ready bool `json:"ready"`
	// Progress is the mean progress of the members that have responded, from 0 to 1.
	Progress float64 `json:"progress" schema:"minimum: 0, maximum: 1"`
	// SkippedKeys is the sum of the members' skipped keys, divided by the number of replicas.
	SkippedKeys int64             `json:"skipped_keys,omitempty" schema:"minimum: 0"`
	Nodes       []IndexNodeStatus `json:"nodes"`
}

// IndexNodeStatus describes an index at one member.
type IndexNodeStatus struct {
	Node  string     `json:"node"`
	State IndexState `json:"state"`
	// Progress is the share of the partitions that the member's build has covered, from 0 to 1.
	Progress float64 `json:"progress" schema:"minimum: 0, maximum: 1"`
	// KeysRead is the number of keys that the build has read.
	KeysRead int64 `json:"keys_read" schema:"minimum: 0"`
	// DiskBytes estimates the compressed size of the entries. It omits the most recent writes.
	DiskBytes int64 `json:"disk_bytes" schema:"minimum: 0"`
	// SkippedKeys counts up to 100,000 keys with a value that the index cannot hold: one that is no
	// JSON object, or whose first indexed field is an object, a nested array or no valid JSON.
	SkippedKeys int64 `json:"skipped_keys,omitempty" schema:"minimum: 0"`
	// Reason says why the index is paused.
	Reason string `json:"reason,omitempty"`
}

// IndexState is the state of an index at one member.
type IndexState string

// The values of [IndexState].
const (
	IndexBuilding    IndexState = "building"
	IndexPaused      IndexState = "paused"
	IndexReady       IndexState = "ready"
	IndexUnreachable IndexState = "unreachable"
)
