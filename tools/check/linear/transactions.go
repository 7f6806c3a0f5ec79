package linear

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"starling/client"
	"starling/internal/sleep"
	"starling/lab/clients"
	"starling/lab/oracle"
	"starling/lab/scenario"
)

// Transactions runs clients that change and read a group of accounts in two buckets. They use
// transactions, single requests, listings and Redis's RENAME. They move to a new group regularly,
// and sometimes return to an old one, whose deleted keys may have been purged.
type Transactions struct {
	Options
	// DialRedis connects to the Redis port of a random node, which must route the keys that begin
	// with the name of the bucket [scenario.Accounts] to that bucket.
	DialRedis func() (net.Conn, error)

	clock        atomic.Int64
	clockOffsets sync.Map

	mu      sync.Mutex
	byGroup map[int][]*transaction
	// chosen holds the transactions with a durable idempotency key that have taken effect.
	chosen []*transaction
}

// bucketOf returns the bucket of an account. The last one is in a bucket of its own.
func bucketOf(account int) string {
	if account == groupSize-1 {
		return scenario.Orders
	}
	return scenario.Accounts
}

func groupPrefix(group int) string { return fmt.Sprintf("%s-%d-", scenario.Accounts, group) }

func keyOf(group, account int) string { return fmt.Sprint(groupPrefix(group), account) }

// Run runs one client until ctx ends.
func (h *Transactions) Run(ctx context.Context, rng *rand.Rand) {
	began := time.Now()
	for sleep.For(ctx, time.Duration(rng.ExpFloat64()*float64(meanPause))) == nil {
		group := int(time.Since(began) / h.Keys)
		if rng.IntN(8) == 0 {
			group = rng.IntN(group + 1)
		}

		switch ctx, order := context.WithoutCancel(ctx), rng.Perm(groupSize); rng.IntN(12) {
		case 0:
			h.list(ctx, group)
		case 1:
			h.rename(group, rng.Perm(groupSize-1))
		case 2, 3:
			h.call(ctx, &transaction{group: group, parts: readParts(order)})
		case 4:
			h.call(ctx, &transaction{group: group, parts: readParts(order[:1]), isSingle: true})
		case 5:
			t := &transaction{group: group, parts: []part{randomAdd(rng, order[0])}, isSingle: true}
			t.isDurable = rng.IntN(2) == 0
			h.call(ctx, t)
		default:
			h.call(ctx, &transaction{group: group, parts: randomWrites(rng, order), isDurable: rng.IntN(4) == 0})
		}
	}
}

func readParts(accounts []int) (parts []part) {
	for _, account := range accounts {
		parts = append(parts, part{kind: getPart, account: account})
	}
	return parts
}

func randomAdd(rng *rand.Rand, account int) part {
	return part{kind: addPart, account: account, amount: rng.Int64N(1000) - 300}
}

func randomWrites(rng *rand.Rand, accounts []int) []part {
	parts := make([]part, 2+rng.IntN(2))
	for i := range parts {
		parts[i] = randomAdd(rng, accounts[i])
		if kinds := []partKind{createPart, deletePart, deletePart, checkPart}; rng.IntN(3) == 0 {
			parts[i].kind = kinds[rng.IntN(len(kinds))]
		}
	}

	if !slices.ContainsFunc(parts, func(p part) bool { return p.kind != checkPart }) {
		parts[0].kind = deletePart
	}
	return parts
}

// request returns the request of t, whose URL is only a path.
func (t *transaction) request() clients.Request {
	r := clients.Request{Method: "POST"}
	if t.isDurable {
		r.Header = []string{"Prefer", "idempotency=durable"}
	}

	query := fmt.Sprint("?conflicts=linearizable&timeout=", timeout)
	if p := t.parts[0]; t.isSingle {
		r.URL = fmt.Sprintf("/v1/buckets/%s/keys/%s", bucketOf(p.account), keyOf(t.group, p.account))
		if p.kind == getPart {
			r.Method, r.URL = "GET", r.URL+query
		} else {
			r.URL, r.Body = r.URL+"/add"+query, fmt.Sprintf(`{"delta":%d,"min":0}`, p.amount)
		}
		return r
	}

	ops := make([]string, len(t.parts))
	for i, p := range t.parts {
		fields := map[partKind]string{
			getPart:    `"op":"get"`,
			addPart:    fmt.Sprintf(`"op":"add","delta":%d,"min":0`, p.amount),
			createPart: fmt.Sprintf(`"op":"put","value":"%d","if_none_match":"*"`, p.amount),
			deletePart: `"op":"delete"`,
			checkPart:  `"op":"check","if_match":"*"`,
		}[p.kind]
		ops[i] = fmt.Sprintf(`{%s,"bucket":%q,"key":%q}`, fields, bucketOf(p.account), keyOf(t.group, p.account))
	}

	r.URL = "/v1/buckets/" + scenario.Accounts + "/transaction" + query
	r.Body = `{"operations":[` + strings.Join(ops, ",") + "]}"
	return r
}

// call sends t with its retries, and records it.
func (h *Transactions) call(ctx context.Context, t *transaction) {
	t.began, t.outcome = h.clock.Add(1), failed

	x := newAttempts(&h.Options, &h.clockOffsets, t.began)
	for ; time.Since(x.began) < scenario.RetryWindow; time.Sleep(meanPause / 2) {
		if a, mayRepeat := x.send(ctx, t.request()); !mayRepeat && h.handleResponse(t, a) {
			break
		}
	}
	h.record(t)
}

func (h *Transactions) record(t *transaction) {
	t.ended = h.clock.Add(1)
	h.Recorder.Notef("%v", t)
	h.Recorder.Count("transactions "+string(t.outcome), 1)

	h.mu.Lock()
	defer h.mu.Unlock()

	if h.byGroup == nil {
		h.byGroup = map[int][]*transaction{}
	}
	if t.outcome != failed {
		h.byGroup[t.group] = append(h.byGroup[t.group], t)
	}
	if t.outcome == done && t.isDurable {
		h.chosen = append(h.chosen, t)
	}
}

// handleResponse records a response and reports whether it ends the call.
func (h *Transactions) handleResponse(t *transaction, a clients.Response) bool {
	var err error
	var problem client.Problem
	if a.Status >= http.StatusBadRequest {
		err = json.Unmarshal(a.Body, &problem)
	}

	switch a.Status {
	case http.StatusOK:
		t.outcome, err = done, t.parseResults(a.Body)
	case http.StatusNotFound:
		t.outcome, t.parts[0].result = done, &balance{}
	case http.StatusPreconditionFailed:
		t.namesFailures = !t.isSingle
		t.outcome = rejected
		for _, f := range problem.Failures {
			t.parts[f.Index].hasFailed = true
		}
	case http.StatusUnprocessableEntity:
		if t.outcome != unknown || problem.Type != "/problems/idempotency-key-reused" {
			err = errors.New("no earlier attempt can have been refused")
		}
		t.outcome = failed
	case 0, http.StatusConflict, http.StatusServiceUnavailable,
		http.StatusGatewayTimeout, http.StatusInsufficientStorage:
		if problem.Applied {
			t.outcome = done
		} else if t.parts[0].kind != getPart && a.IsInDoubt() {
			t.outcome = unknown
		}
		return a.Status == http.StatusConflict
	default:
		err = fmt.Errorf("the status is %d", a.Status)
	}

	if err != nil {
		h.Recorder.Violatef(oracle.Failed, "%v received the unexpected response %s: %v", t, a.Body, err)
	}
	return true
}

func parseBalance(text string) (*balance, error) {
	n, err := strconv.ParseInt(text, 10, 64)
	return &balance{true, n}, err
}

// parseResults sets the results of the parts from the body of a successful response.
func (t *transaction) parseResults(body []byte) (err error) {
	if p := &t.parts[0]; t.isSingle && p.kind == getPart {
		p.result, err = parseBalance(string(body))
		return err
	} else if t.isSingle {
		var doc client.CountDocument
		err = json.Unmarshal(body, &doc)
		p.result = &balance{true, doc.Value}
		return err
	}

	var doc client.TransactionResultsDocument
	if err := json.Unmarshal(body, &doc); err != nil || len(doc.Results) != len(t.parts) {
		return fmt.Errorf("want %d results: %w", len(t.parts), err)
	}

	for i, r := range doc.Results {
		switch {
		case r.Status == http.StatusOK && err == nil:
			t.parts[i].result, err = parseBalance(r.Value)
		case r.Status == http.StatusNotFound:
			t.parts[i].result = &balance{}
		}
	}
	return err
}

// list lists the accounts of a group in the first bucket. A listing is not a snapshot, so it counts
// as one read of each account.
func (h *Transactions) list(ctx context.Context, group int) {
	ctx, cancel := context.WithTimeout(ctx, 2*timeout)
	defer cancel()

	began := h.clock.Add(1)
	a := clients.Send(ctx, h.HTTP, clients.Request{Method: "GET", URL: fmt.Sprintf(
		"%s/v1/buckets/%s/keys?values=true&conflicts=linearizable&consistency=one&timeout=%v&prefix=%s",
		h.AnyNode(), scenario.Accounts, timeout, url.QueryEscape(groupPrefix(group)))})

	var page struct {
		Keys     []struct{ Key, Value string }
		Complete bool
	}
	if a.Status != http.StatusOK || json.Unmarshal(a.Body, &page) != nil || !page.Complete {
		return
	}

	h.Recorder.Count("listings of accounts", 1)
	for account := range groupSize - 1 {
		p := part{kind: getPart, account: account, result: &balance{}}
		for _, listed := range page.Keys {
			if listed.Key == keyOf(group, account) {
				p.result, _ = parseBalance(listed.Value) // The model rejects a wrong balance.
			}
		}
		h.record(&transaction{group: group, parts: []part{p}, began: began, outcome: done})
	}
}

// rename moves the balance of one account to another, which holds both keys at the coordinator.
func (h *Transactions) rename(group int, accounts []int) {
	conn, err := h.DialRedis()
	if err != nil {
		return
	}
	defer func() { _ = conn.Close() }()

	t := &transaction{group: group, began: h.clock.Add(1), outcome: unknown}
	t.parts = []part{{kind: movePart, account: accounts[0], amount: int64(accounts[1])}}

	_ = conn.SetDeadline(time.Now().Add(scenario.RetryWindow)) // A failure shows in the reply.
	_, _ = fmt.Fprintf(conn, "RENAME %s %s\r\n", keyOf(group, accounts[0]), keyOf(group, accounts[1]))
	reply, _ := bufio.NewReader(conn).ReadString('\n')

	switch word, _, _ := strings.Cut(strings.TrimSpace(reply), " "); word {
	case "+OK", "-APPLIED":
		t.outcome = done
	case "-ERR":
		t.outcome = rejected
	case "-UNAVAILABLE", "-LOADING", "-NODB", "-REFUSED":
		t.outcome = failed
	}
	h.record(t)
}

// Finish repeats some transactions whose keys must still hold, and then reads and writes every
// account. The cluster must be healthy, so each request must succeed.
func (h *Transactions) Finish(ctx context.Context) {
	for _, t := range h.chosen[:min(len(h.chosen), maxRepeats)] {
		r := t.request()
		r.URL = h.AnyNode() + r.URL
		r.Header = append(r.Header, "Idempotency-Key", fmt.Sprint(t.began))

		// The final read shows whether it has counted twice.
		if a := clients.Send(ctx, h.HTTP, r); a.Status == http.StatusPreconditionFailed {
			h.Recorder.Violatef(oracle.Failed, "the repetition of %v was refused: %s", t, a.Body)
		}
		h.Recorder.Count("transactions repeated with their key", 1)
	}

	all := []int{0, 1, 2, 3}
	for _, group := range slices.Sorted(maps.Keys(h.byGroup)) {
		read, write := &transaction{group: group, parts: readParts(all)}, &transaction{group: group}
		for _, account := range all {
			write.parts = append(write.parts, part{kind: addPart, account: account, amount: 1})
		}

		for _, t := range []*transaction{read, write} {
			if h.call(ctx, t); t.outcome != done {
				h.Recorder.Violatef(oracle.Stuck, "after all faults: %v", t)
			}
		}
	}
}

// maxRepeats limits the transactions that Finish repeats.
const maxRepeats = 10
