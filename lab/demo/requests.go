package demo

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"starling/client"
	"starling/internal/patchtext"
	"starling/lab"
	"starling/lab/clients"
	"starling/store/object"
	"starling/store/version"
)

// maxContexts limits the number of causal contexts saved for the demo's users. When it is reached,
// all contexts are discarded.
const maxContexts = 10_000

// escape splits BUCKET/KEY and escapes both parts for use in a URL path.
func escape(name string) (bucket, key string) {
	bucket, key, _ = strings.Cut(name, "/")
	return url.PathEscape(bucket), client.EscapeKey(key)
}

func (n node) keyURL(name string) string {
	bucket, key := escape(name)
	return n.URL + "/v1/buckets/" + bucket + "/keys/" + key
}

// send sends a request without retrying. header holds alternating names and values.
func (d *Demo) send(ctx context.Context, method, target, body string, header ...string) clients.Response {
	return clients.Send(ctx, d.http, clients.Request{Method: method, URL: target, Body: body, Header: header})
}

func (c *call) get(ctx context.Context) error    { return c.request(ctx, http.MethodGet, "", "") }
func (c *call) put(ctx context.Context) error    { return c.request(ctx, http.MethodPut, "", c.args[1]) }
func (c *call) delete(ctx context.Context) error { return c.request(ctx, http.MethodDelete, "", "") }

func (c *call) add(ctx context.Context) error {
	delta, err := c.number(-1e9, 1e9)
	if err != nil {
		return err
	}
	return c.request(ctx, http.MethodPost, "/add", fmt.Sprintf(`{"delta":%d}`, delta))
}

func (c *call) patch(ctx context.Context) error {
	body, err := patchtext.Parse(strings.Fields(c.args[1]))
	if err != nil {
		return err
	}
	return c.request(ctx, http.MethodPatch, "", string(body))
}

// transfer moves an amount between two keys of a bucket, unless the first would become negative.
func (c *call) transfer(ctx context.Context) error {
	amount, err := c.number(1, 1e9)
	if err != nil {
		return err
	}

	bucket, from, _ := strings.Cut(c.args[0], "/")
	body, err := json.Marshal(client.BatchDocument[map[string]any]{Operations: []map[string]any{
		{"op": client.OpAdd, "key": from, "delta": -amount, "min": 0},
		{"op": client.OpAdd, "key": c.args[1], "delta": amount},
	}})
	if err != nil {
		return err
	}
	return c.requestURL(ctx, http.MethodPost, c.via.URL+"/v1/buckets/"+url.PathEscape(bucket)+"/transaction",
		string(body))
}

func (c *call) bucket(ctx context.Context) error {
	name, mode := c.args[1], c.args[3]
	if c.args[0] != "create" || c.args[2] != "--conflicts" {
		return errors.New("usage: bucket create NAME --conflicts MODE")
	}

	if err := lab.Declare(ctx, c.via.URL, name, mode); err != nil {
		return err
	}
	c.printf("The bucket %s now has conflicts=%s.", name, mode)
	return nil
}

// request sends a request for the command's key.
func (c *call) request(ctx context.Context, method, suffix, body string) error {
	return c.requestURL(ctx, method, c.via.keyURL(c.args[0])+suffix, body)
}

// requestURL sends a request without retrying, and prints the response and the request's path
// through the nodes.
func (c *call) requestURL(ctx context.Context, method, target, body string) error {
	trace := rand.Text()
	caller := c.takeOption("as")
	header := []string{"X-Starling-Trace", trace}
	memory := [2]string{caller, c.args[0]}
	if id := c.takeOption("id"); id != "" {
		header = append(header, "Idempotency-Key", id)
	}

	switch condition := c.takeOption("if"); condition {
	case "":
	case "absent":
		header = append(header, "If-None-Match", "*")
	default:
		return fmt.Errorf("there is no condition %q: use if=absent", condition)
	}

	if method == http.MethodPut {
		header = append(header, "Prefer", "return=representation", "Content-Type", "text/plain")
	}

	c.mu.Lock()
	seen := c.contexts[memory]
	c.mu.Unlock()

	if caller != "" && (method == http.MethodPut || method == http.MethodPatch || method == http.MethodDelete) {
		header = append(header, "X-Starling-Context", cmp.Or(seen, client.NoContext))
	}

	a := c.send(ctx, method, target+"?"+c.options.Encode(), body, header...)
	if seen := a.Header.Get("X-Starling-Context"); caller != "" && seen != "" {
		c.mu.Lock()
		if len(c.contexts) >= maxContexts {
			clear(c.contexts)
		}
		c.contexts[memory] = seen
		c.mu.Unlock()
	}

	j := &journey{Request: c.line, Response: c.describe(method, a)}
	if a.Header.Get("Starling-Partial-Read") != "" {
		j.Response += "\nThis is a partial read: fewer than R replicas responded."
	}
	if a.Status != 0 {
		j.Hops = traceHops(c.awaitTrace(ctx, trace), cmp.Or(caller, "client"))
	}

	c.show(j)
	return nil
}

// describe returns a human-readable description of a response.
func (c *call) describe(method string, a clients.Response) string {
	var problem client.Problem
	var receipt client.Receipt
	var transaction client.TransactionResultsDocument
	switch {
	case a.Status == 0 && strings.Contains(string(a.Body), "Timeout"):
		return fmt.Sprintf("No answer from %v within %v.", c.via, c.http.Timeout)
	case a.Status == 0:
		return fmt.Sprintf("No answer from %v: %v", c.via, a)
	case a.Status >= 400 && json.Unmarshal(a.Body, &problem) == nil:
		return describeProblem(method, problem)
	case a.Status == http.StatusMultipleChoices:
		return "300 Siblings: " + formatValues(a)
	case method == http.MethodGet || method == http.MethodPatch:
		return "200 OK: " + formatValues(a)
	case json.Unmarshal(a.Body, &transaction) == nil && transaction.Repeated:
		return "200 OK: an earlier request has done this, so nothing changed"
	case json.Unmarshal(a.Body, &receipt) == nil && receipt.Dot != "":
		actor, event, _ := strings.Cut(receipt.Dot, ":")
		if a.Header.Get("Starling-Fence") != "" { // a linearizable key's versions are not associated with a node
			return "200 OK: agreed on version " + event
		}
		seq, _ := strconv.ParseUint(event, 10, 64)
		return "200 OK: stored as version " + c.versionName(actor, receipt.Coordinator, seq)
	default:
		return fmt.Sprint(a.Status, " OK")
	}
}

func describeProblem(method string, p client.Problem) string {
	text := fmt.Sprintf("%d %s.", p.Status, p.Title)
	switch {
	case p.QuorumFailure != nil:
		text += fmt.Sprintf(" Needed %d, got %d.", p.Required, p.Received)
	case strings.HasPrefix(p.Detail, p.Title) && p.Status == http.StatusPreconditionFailed:
		return fmt.Sprint(p.Status, " ", p.Detail)
	case p.Status != http.StatusNotFound && p.Status < 500:
		return text + "\n" + p.Detail
	}

	switch {
	case p.MaybeApplied == nil, method == http.MethodGet:
		return text
	case *p.MaybeApplied:
		return text + "\nThe write may have been applied."
	default:
		return text + "\nNothing was written."
	}
}

// formatValues formats the values in the response to a get for display on a terminal.
func formatValues(a clients.Response) string {
	show := func(value string) string {
		value = strings.TrimSpace(value)
		if len(value) <= 200 && json.Valid([]byte(value)) && strconv.CanBackquote(value) {
			return value
		}
		return fmt.Sprintf("%.200q", value)
	}

	var doc client.SiblingsDocument
	if a.Status != http.StatusMultipleChoices || json.Unmarshal(a.Body, &doc) != nil {
		return show(string(a.Body))
	}

	var all []string
	for _, s := range doc.Siblings {
		all = append(all, show(s.Value))
	}

	slices.Sort(all)
	return strings.Join(all, " and ")
}

// actorName returns a display name for an actor ID in the key's version vector. Once the actor's
// node is known, the name is derived from it. A node gets a new actor ID after a crash, so its
// successive actors are named n1, n1' and so on.
func (c *call) actorName(id, node string) string {
	c.mu.Lock()
	defer c.mu.Unlock()

	names := c.actors[c.args[0]]
	if node != "" && names[id] == "" && len(c.actors) < maxContexts {
		if names == nil {
			names = map[string]string{}
			c.actors[c.args[0]] = names
		}
		for slices.Contains(slices.Collect(maps.Values(names)), node) {
			node += "'"
		}
		names[id] = node
	}

	return cmp.Or(names[id], fmt.Sprintf("%.4s", id))
}

// versionName formats a version for display, numbering each actor's writes from 1. The ballot
// numbers of a linearizable key are shown unchanged.
func (c *call) versionName(actor, node string, seq uint64) string {
	if actor != object.AcceptedActor.String() && actor != object.PromisedActor.String() {
		seq /= version.SeqStep
	}
	return fmt.Sprint(c.actorName(actor, node), ":", seq)
}
