package client

// The states of a [Trace].
const (
	TraceWaiting  = "waiting"  // no request has come yet
	TraceRunning  = "running"  // more is to come, even if the client has its answer
	TraceComplete = "complete" // every span has ended
)

// Trace is the way of one request to the replicas: the document of GET /v1/trace/{name}.
type Trace struct {
	// State is [TraceWaiting], [TraceRunning] or [TraceComplete].
	State string `json:"state"`
	// TraceID is the W3C trace ID, 32 hex digits; empty while waiting.
	TraceID string `json:"trace_id,omitempty"`
	// Spans has the request itself first, and parents before their children.
	Spans []Span `json:"spans"`
	// Missing names the nodes that the request was forwarded to and whose spans are not known.
	Missing []string `json:"missing,omitempty"`
	// Omitted counts the spans beyond the 128 that a node records of one request.
	Omitted int `json:"omitted,omitempty"`
}

// Span is one step of a request. docs/tracing.md lists the names, outcomes and attributes.
type Span struct {
	// ID and Parent are 16 hex digits. The first span has a parent only if the request had a traceparent.
	ID     string `json:"id"`
	Parent string `json:"parent,omitempty"`
	Name   string `json:"name"`
	// Node recorded the span. Peer is the node that it called, if any.
	Node string `json:"node"`
	Peer string `json:"peer,omitempty"`
	// StartMS counts from the start of the request. DurationMS is the time so far while the span runs.
	StartMS    float64 `json:"start_ms"`
	DurationMS float64 `json:"duration_ms"`
	// Outcome is empty while the span runs.
	Outcome    string            `json:"outcome,omitempty"`
	Failed     bool              `json:"failed,omitempty"`
	Attributes map[string]string `json:"attributes,omitempty"`
}
