package dynamodb

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"hash/crc32"
	"net/http"
	"strconv"
	"strings"
	"time"

	"starling/client/admin"
	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/gossip/state"
	"starling/internal/trace"
	"starling/ring"
	"starling/server/auth"
	"starling/server/health/top"
	"starling/server/health/traffic"
	"starling/server/httpapi/gate"
	"starling/server/httpapi/internal/metrics"
	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
	"starling/store/bucket"
	"starling/store/table"
)

const (
	// maxBodyBytes is DynamoDB's limit on a request.
	maxBodyBytes = 16 << 20
	// bodyCopies counts the body, its decoded form, and the items that are encoded from that.
	bodyCopies = 3
)

// A call holds the state of one request.
type call struct {
	gate.Request
	api    *API
	r      *http.Request
	name   string // of the operation, or "unknown"
	kind   op.Kind
	start  time.Time
	body   []byte
	caller auth.Caller
	// cluster is the map in which the call resolves all its tables.
	cluster state.Map
	// deadline is set once the call has been admitted.
	deadline time.Time

	isWrite bool
	// accesses lists the keys that the call may access. A query has only a prefix, or none.
	accesses []access
	capacity capacity
}

type access struct {
	table, key string
	isPrefix   bool
}

// ServeHTTP serves a request that [Matches].
func (api *API) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	service, name, _ := strings.Cut(r.Header.Get(targetHeader), ".")
	o, isKnown := operations[name]
	c := &call{api: api, r: r, name: name, kind: o.kind, start: time.Now()}
	if !isKnown || service != "DynamoDB_20120810" {
		c.name, c.kind = "unknown", op.Admin
		o.serve = func(*call) (any, error) { return nil, unsupportedOperation(service, name) }
	}

	api.gate.Begin(&c.Request, w, r, c.kind)
	defer api.gate.Conns.Finish(&c.Exchange, r)
	defer c.Leave()
	defer api.gate.HandlePanic(&c.Exchange, r)

	parent := wire.TraceParent(r)
	span := api.gate.Tracer.Begin(c.name, parent, "")
	if span != nil {
		c.r = r.WithContext(trace.With(r.Context(), span))
	}

	var response any
	err := c.receive()
	if err == nil {
		response, err = o.serve(c)
	}

	failure, size := c.respond(response, err)
	c.record(failure, size, parent)
	if span != nil {
		span.End(strconv.Itoa(failure.counted), failure.counted >= http.StatusInternalServerError)
	}
}

// receive authenticates the caller, and reads the body.
func (c *call) receive() error {
	g := c.api.gate
	c.caller = auth.Caller{From: c.r.RemoteAddr, Action: c.name}

	sig, err := c.beginAuthentication()
	if err != nil {
		return err
	}

	tooLarge := func(limit int) *problem.Problem {
		return problem.KindValueSize.Newf("The request exceeds the limit of %d bytes.", limit)
	}
	if c.r.ContentLength > maxBodyBytes {
		return errorOf(tooLarge(maxBodyBytes))
	}

	// Until its signature has been checked, a request uses the share of anonymous callers.
	p := c.Enter(admit.Tenant{User: c.caller.User}, false)
	if p == nil {
		c.body, p = c.Receive(maxBodyBytes, bodyCopies, tooLarge, "Nothing was written.")
	}
	if p != nil {
		return errorOf(p)
	}

	if err := c.finishAuthentication(sig); err != nil {
		return err
	}
	if g.Cluster.View() == nil {
		return errorOf(g.NotReady(c.kind))
	}

	c.cluster = g.Cluster.Map()
	return nil
}

var decodeOptions = json.JoinOptions(table.JSONOptions, json.RejectUnknownMembers(true))

// maxDecodedValues exceeds the number of parameters in any valid request, where an item counts as
// one. A value of a few bytes can take a hundred bytes of memory once it is decoded.
const maxDecodedValues = 1 << 18

// limitValues returns the option that stops a decoder at maxDecodedValues.
func limitValues() json.Options {
	n := 0
	return json.WithUnmarshalers(json.UnmarshalFromFunc(func(*jsontext.Decoder, any) error {
		if n++; n > maxDecodedValues {
			return table.Invalidf("The request has over %d parameters and elements", maxDecodedValues)
		}
		return errors.ErrUnsupported // The value is decoded as usual.
	}))
}

func (c *call) decode(request any) error {
	options := decodeOptions
	if len(c.body) > 2*maxDecodedValues {
		options = json.JoinOptions(options, limitValues())
	}

	err := json.Unmarshal(c.body, request, options)
	semantic, isSemantic := errors.AsType[*json.SemanticError](err)
	invalid, isInvalid := errors.AsType[*table.InvalidError](err)

	switch {
	case err == nil:
		return nil
	case isInvalid:
		return invalid
	case errors.Is(err, json.ErrUnknownName):
		return table.Invalidf("Starling does not support the parameter %.200s of %s",
			strings.TrimPrefix(string(semantic.JSONPointer), "/"), c.name)
	case isSemantic && semantic.JSONPointer != "":
		return table.Invalidf("The parameter %.200s has the wrong type, or is out of range", semantic.JSONPointer[1:])
	}
	return table.Invalidf("The request is not a valid JSON object: %.300v", err)
}

// A target is a table as a call has found it.
type target struct {
	bucket.Handle
	*table.Schema
}

var errNoTable = newError("ResourceNotFoundException", "Requested resource not found")

// findTable returns the table with a valid name or ARN, if the caller has any right on it.
func (c *call) findTable(name string) (*target, error) {
	name = nameIn(name)
	if err := c.api.gate.Guard.CheckBucket(&c.caller, name); err != nil {
		return nil, err
	}

	t := &target{Handle: c.cluster.Buckets.Resolve(name)}
	if t.Schema = t.Handle.Schema(); t.Schema == nil {
		return nil, errNoTable
	}
	return t, nil
}

// authorize checks that the caller has the rights on a key, or on all keys with a prefix.
func (c *call) authorize(t *target, key string, rights ...admin.Right) error {
	for _, right := range rights {
		if err := c.api.gate.Guard.Check(&c.caller, right, t.Name, key); err != nil {
			return err
		}
	}

	c.accesses = append(c.accesses, access{t.Name, key, rights[0] == admin.RightList})
	return nil
}

// consistency returns the consistency of every read and write of t.
func (t *target) consistency() coordinator.Consistency {
	return coordinator.Consistency{}.WithBucketDefaults(t.Properties)
}

// admit waits until the call may do the given work for the first table that it accesses. It returns
// the context for that work. All calls of admit share one deadline.
func (c *call) admit(work admit.Work) (context.Context, context.CancelFunc, error) {
	if c.deadline.IsZero() {
		c.deadline = time.Now().Add(c.api.gate.DefaultTimeout)
		if p := c.Reenter(admit.Tenant{User: c.caller.User, Bucket: c.accesses[0].table}); p != nil {
			return nil, nil, errorOf(p)
		}
	}

	if p := c.Queue(c.r.Context(), work, time.Until(c.deadline)); p != nil {
		return nil, nil, errorOf(p)
	}
	if c.Ticket.Waited > 0 { // The credential may have been revoked during the wait.
		if err := c.api.gate.Guard.CheckBucket(&c.caller, c.accesses[0].table); err != nil {
			return nil, nil, err
		}
	}

	ctx, cancel := context.WithDeadline(c.r.Context(), c.deadline)
	return ctx, cancel, nil
}

// rowBytes estimates the size of n items of the call's first table.
func (c *call) rowBytes(n int) int64 {
	return c.api.gate.Admission.BucketRowBytes(c.accesses[0].table, n)
}

var contentType = []string{"application/x-amz-json-1.0"}

// A rawItem is the JSON of an item. It is omitted from a response if it is nil.
type rawItem = jsontext.Value

// respond sends the response or the error. It returns the error that it has sent, which for a
// success has only a status, and the size of the body.
func (c *call) respond(response any, err error) (sent *apiError, size int) {
	body, isEncoded := response.(jsontext.Value)
	if err == nil && !isEncoded {
		body, err = json.Marshal(response, table.JSONOptions)
	}
	if err == nil && !c.isWrite && !c.ReserveResponse(int64(len(body))) {
		err = errorOf(c.BytesOverloaded())
	}

	sent = &apiError{status: http.StatusOK, counted: http.StatusOK}
	if err != nil {
		if sent = c.convert(err); sent.isAudited {
			c.api.gate.Conns.LimitAnonymous(&c.Exchange, c.r)
		}
		c.PrepareRejection()
		body, _ = json.Marshal(sent, table.JSONOptions, jsontext.AllowInvalidUTF8(true)) // It cannot fail.
	}

	h := c.Header()
	h["Content-Type"] = contentType
	h["Content-Length"] = []string{strconv.Itoa(len(body))}
	h["X-Amz-Crc32"] = []string{strconv.FormatUint(uint64(crc32.ChecksumIEEE(body)), 10)}
	h["X-Amzn-Requestid"] = []string{rand.Text()}

	c.WriteHeader(sent.status)
	_, _ = c.Write(body) // It fails only if the client has left.
	return sent, len(body)
}

// record counts a finished call for the metrics, the health findings and top.
func (c *call) record(sent *apiError, bytesOut int, parent trace.Parent) {
	g, elapsed := c.api.gate, time.Since(c.start)-c.Receiving
	c.api.requests.WithLabelValues(c.name, cmp.Or(sent.code(), "ok")).Inc()
	if c.kind == op.Admin {
		return
	}

	hasFailed := sent.counted >= http.StatusInternalServerError
	isBulk := c.kind == op.Batch || c.kind == op.Scan
	g.Metrics.Count(traffic.Request{Write: c.isWrite, Bulk: isBulk, Failed: hasFailed, Duration: elapsed})
	g.Metrics.Observe(c.kind, metrics.LabelNone, sent.counted, elapsed, parent)

	n := len(c.accesses)
	for _, a := range c.accesses {
		usage := top.Request{
			Tenant:       admit.Tenant{User: c.caller.User, Bucket: a.table},
			PartitionKey: ring.PartitionPrefix(a.key, table.Delimiter),
			Write:        c.isWrite,
			Admitted:     c.Ticket.Kind(),
			Failed:       hasFailed,
			OverQuota:    sent.isOverQuota,
			BytesIn:      c.BytesIn / n,
			BytesOut:     bytesOut / n,
			Duration:     elapsed / time.Duration(n),
		}
		if a.isPrefix {
			a.key = ""
		}
		g.Top.Record(usage, []byte(a.key))
	}
}
