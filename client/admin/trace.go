package admin

// The states of a [Trace].
const (
	TraceWaiting = "waiting" // The request has not arrived yet.
	// Some spans are still open, even if the client has received its response.
	TraceRunning  = "running"
	TraceComplete = "complete" // All spans have ended.
)

// Trace records the path of one request to the replicas. It is the response body of GET
// /v1/trace/{name}.
type Trace struct {
	// State is [TraceWaiting], [TraceRunning] or [TraceComplete]. A trace may still be running
	// after the response was sent to the client.
	State string `json:"state" schema:"enum: [waiting, running, complete]"`
	// TraceID is the W3C trace ID as 32 hex digits. It is empty in the state [TraceWaiting].
	TraceID string `json:"trace_id,omitempty"`
	// Spans starts with the span of the whole request, and lists parents before their children.
	Spans []Span `json:"spans"`
	// Missing names the nodes that the request was forwarded to and whose spans are not known.
	Missing []string `json:"missing,omitempty"`
	// Omitted is the number of spans that were dropped because a node records at most 128 per
	// request.
	Omitted int `json:"omitted,omitempty"`
}

// Span is one step of a request. docs/operate/tracing.md lists the names, outcomes and attributes.
type Span struct {
	// ID and Parent are 16 hex digits. The first span has a parent only if the request had a
	// traceparent.
	ID     string `json:"id"`
	Parent string `json:"parent,omitempty"`
	Name   string `json:"name"`
	// Node is the node that recorded the span. Peer is the node that it called, if any.
	Node string `json:"node"`
	Peer string `json:"peer,omitempty"`
	// StartMS is the offset from the start of the request. For a running span, DurationMS is the
	// time elapsed so far.
	StartMS    float64 `json:"start_ms"`
	DurationMS float64 `json:"duration_ms"`
	// Outcome is the HTTP status of the request, or one word for a step. It is empty while the span
	// runs.
	Outcome    string            `json:"outcome,omitempty"`
	Failed     bool              `json:"failed,omitempty"`
	Attributes map[string]string `json:"attributes,omitempty"`
}
