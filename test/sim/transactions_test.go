package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	api "starling/client"
	"starling/client/admin"
	"starling/internal/certs"
	"starling/server/resp/resptest"
	"starling/tools/check/linear"
)

// startTransactions starts the clients of [scenario.Scenario.Transactions]. finish must be called
// once the cluster has healed.
func (r *run) startTransactions(all *sync.WaitGroup, end time.Duration) (finish func()) {
	h := &linear.Transactions{
		Recorder:    r.Recorder,
		HTTP:        r.http,
		Keys:        2 * r.s.Keys,
		NeedsStamps: r.s.HistoryLimit > 0,
		AnyNode:     func() string { return r.URL(r.anyNode()) },
		DialRedis:   func() (net.Conn, error) { return r.DialRedis(r.anyNode()) },
	}

	for i := range r.s.Transactions {
		all.Go(func() {
			ctx, cancel := context.WithTimeout(r.t.Context(), end-r.now())
			defer cancel()
			h.Run(ctx, rand.New(rand.NewPCG(r.s.Seed, uint64(5000+i))))
		})
	}

	return func() {
		h.Finish(r.t.Context())
		r.Report(h.Check()...)
	}
}

const linearizable = `{"conflicts":"linearizable"}`

func addOp(key string, delta int64) api.Op {
	return api.Op{Kind: api.OpAdd, Key: key, Delta: delta, Min: new(int64(0))}
}

func TestTransactionChangesAllKeysOrNone(t *testing.T) {
	withCluster(t, 4, func(c *Cluster) {
		c.declare("stock", linearizable)
		c.declare("orders", linearizable)
		ctx, client := c.t.Context(), c.clientOfNode(1)
		must(client.Add(ctx, "stock", "tea", 3, nil))
		must(client.Put(ctx, "stock", "shop", []byte(`{"open":true}`), nil))

		order := func(id string, isOpen bool) []api.Op {
			return []api.Op{
				addOp("tea", -2),
				{Kind: api.OpPut, Bucket: "orders", Key: id, Data: []byte("tea"), IfNoneMatch: "*"},
				{
					Kind: api.OpCheck, Key: "shop",
					Data: fmt.Appendf(nil, `[{"op":"test","path":"/open","value":%v}]`, isOpen),
				},
			}
		}
		res := must(client.Transact(ctx, "stock", order("1", true), nil))
		stored := must(client.Get(ctx, "orders", "1", nil))
		if res.Results[0].Count != 1 || res.Results[1].Written.ETag != stored.ETag || res.Repeated {
			t.Errorf("the result is %+v, and the order has the ETag %s", res, stored.ETag)
		}

		for id, want := range map[string][]int{"1": {0, 1, 2}, "2": {0, 2}} {
			_, err := client.Transact(ctx, "stock", order(id, false), nil)
			var got []int
			for _, f := range api.Failures(err) {
				got = append(got, f.Index)
			}
			if !errors.Is(err, api.ErrConditionFailed) || !slices.Equal(got, want) {
				t.Errorf("order %s: the error %v names the operations %v, want %v", id, err, got, want)
			}
		}

		reads := []api.Op{{Kind: api.OpGet, Key: "tea"}, {Kind: api.OpGet, Bucket: "orders", Key: "2"}}
		got := must(client.Transact(ctx, "stock", reads, nil)).Results
		if string(got[0].Value.Data) != "1" || !errors.Is(got[1].Err, api.ErrNotFound) {
			t.Errorf("after the refusals, the keys are %+v", got)
		}
	}, fewPartitions)
}

func TestInvalidTransactionWritesNothing(t *testing.T) {
	withCluster(t, 1, func(c *Cluster) {
		c.declare("b", linearizable)
		c.request(1, "PUT", "/v1/buckets/b/keys/text", "not JSON")

		const put = `{"op":"put","key":"k","value":"v"}`
		for ops, want := range map[string]string{
			``:                                 "must have between 1 and 100",
			strings.Repeat(put+",", 100) + put: "has 101 operations",
			put + `,` + put:                    "is also in operation 0",
			put + `,{"op":"put","bucket":"plain","key":"k","value":""}`:             "but plain has not been declared",
			put + `,{"op":"put","bucket":"a b","key":"k","value":""}`:               "bucket name",
			put + `,{"op":"get","key":"other"}`:                                     "cannot contain a get",
			put + `,{"op":"check","key":"other"}`:                                   "A check needs",
			put + `,{"op":"check","key":"other","if_match":"*","value":""}`:         "not allowed in a check",
			put + `,{"op":"delete","key":"other","idempotency_key":"x"}`:            "one idempotency key",
			put + `,{"op":"check","key":"other","patch":{"state":"open"}}`:          "must be a list of only",
			put + `,{"op":"check","key":"o","patch":[{"op":"remove","path":"/a"}]}`: "must be a list of only",
			put + `,{"op":"swap","key":"other"}`:                                    "Unknown op",
			put + `,{"op":"add","key":"text","delta":1}`:                            "cannot be edited",
		} {
			a := c.request(1, "POST", "/v1/buckets/b/transaction", `{"operations":[`+ops+`]}`)
			if a.Status/100 != 4 || !strings.Contains(string(a.Body), want) {
				t.Errorf("%.120s: got %d %s, want %q", ops, a.Status, a.Body, want)
			}
		}

		if a := c.request(1, "GET", "/v1/buckets/b/keys/k", ""); a.Status != 404 {
			t.Errorf("the key has status %d", a.Status)
		}
	}, fewPartitions)
}

func TestChosenKeyOfATransaction(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		c.declare("b", linearizable)
		ctx, client := c.t.Context(), c.clientOfNode(1)
		ops, chosen := []api.Op{addOp("x", 1), addOp("y", 2)}, &api.TransactOptions{IdempotencyKey: "order-7"}
		must(client.Transact(ctx, "b", ops, chosen))

		for range 70 { // Both keys forget the call.
			time.Sleep(time.Second)
			must(client.Transact(ctx, "b", ops, nil))
		}

		res := must(c.clientOfNode(2).Transact(ctx, "b", ops, chosen))
		if !res.Repeated || res.Results[0].Count != 1 || res.Results[1].Count != 2 {
			t.Errorf("the repeated transaction returns %+v", res)
		}
		c.declare("other", linearizable)
		named := slices.Clone(ops)
		named[0].Bucket, named[1].Bucket = "b", "b"
		if res := must(client.Transact(ctx, "other", named, chosen)); !res.Repeated {
			t.Error("the transaction was applied again through another bucket")
		}
		if _, err := client.Transact(ctx, "b", ops[:1], chosen); !strings.Contains(fmt.Sprint(err), "Idempotency-Key") {
			t.Errorf("another transaction with the key returns %v", err)
		}
		if a := c.request(1, "GET", "/v1/buckets", ""); strings.Contains(string(a.Body), "tokens") {
			t.Errorf("the buckets are %s", a.Body)
		}

		// The keys of a dropped bucket end with it.
		must(client.Add(ctx, "b", "z", 1, &api.AddOptions{IdempotencyKey: "order-8"}))
		c.awaitStatus(204, 1, "DELETE", "/v1/buckets/b?confirm=b", "")
		c.declare("b", linearizable)
		must(client.Add(ctx, "b", "z", 1, &api.AddOptions{IdempotencyKey: "order-8"}))
		if res := must(client.Transact(ctx, "b", ops, chosen)); res.Repeated {
			t.Error("the transaction counts as repeated in a new bucket")
		}
		must(client.Get(ctx, "b", "z", nil))
	}, fewPartitions)
}

func TestRepetitionOfARefusedTransactionBlamesNoOperation(t *testing.T) {
	withCluster(t, 1, func(c *Cluster) {
		c.declare("b", linearizable)
		ctx, client := c.t.Context(), c.clientOfNode(1)
		ops, chosen := []api.Op{addOp("x", 1), addOp("credit", -1)}, &api.TransactOptions{IdempotencyKey: "order-7"}
		for range 2 {
			_, err := client.Transact(ctx, "b", ops, chosen)
			if failures := api.Failures(err); len(failures) != 1 || failures[0].Index != 1 {
				t.Errorf("the error %v names the operations %v, want only the second", err, failures)
			}
		}

		must(client.Add(ctx, "b", "credit", 1, nil))
		_, err := client.Transact(ctx, "b", ops, chosen)
		if api.Failures(err) != nil || !strings.Contains(fmt.Sprint(err), "Use a new Idempotency-Key") {
			t.Errorf("once its conditions hold, the transaction returns %v", err)
		}
	}, fewPartitions)
}

func TestTransactionNeedsTheRightsOnEachKey(t *testing.T) {
	withCA(t, certs.Require, func(t *testing.T, c *secureCluster) {
		ctx, root := t.Context(), c.admin(1)
		time.Sleep(time.Minute) // The new nodes take over their partitions.
		app := c.client(c.ca.Dir, c.token(1).Secret, 1)
		must(admin.New(root).Grant(ctx, "app", admin.ParseGrant("write own")))
		for _, name := range []string{"own", "other"} {
			must(root.CreateBucket(ctx, name, api.BucketProperties{Conflicts: "linearizable"}))
		}

		put := api.Op{Kind: api.OpPut, Key: "k", Data: []byte("v")}
		for _, denied := range []api.Op{
			{Kind: api.OpPut, Bucket: "other", Key: "k"},
			{Kind: api.OpDelete, Key: "x"},
			{Kind: api.OpCheck, Key: "x", IfNoneMatch: "*"},
		} {
			_, err := app.Transact(ctx, "own", []api.Op{put, denied}, nil)
			if p, ok := errors.AsType[*api.Problem](err); !ok || p.Status != 403 {
				t.Errorf("%+v: the error is %v", denied, err)
			}
		}

		put.IfNoneMatch = "*"
		must(app.Transact(ctx, "own", []api.Op{put, {Kind: api.OpPut, Key: "x"}}, nil))
	})
}

// Here n4 dies while its transfers are at every stage, and the bucket of their anchors is dropped
// before anything else can finish them.
func TestDropFinishesTheTransactionsOfItsBucket(t *testing.T) {
	withCluster(t, 4, func(c *Cluster) {
		c.declare("anchors", linearizable)
		c.declare("pairs", linearizable)
		for i := 1; i <= 4; i++ {
			c.net.add(linkFaults{latency: 5 * time.Millisecond}, link{c.ip(4), c.ip(i)})
		}

		const n = 60
		var calls sync.WaitGroup
		for i := range n {
			time.Sleep(time.Millisecond)
			calls.Go(func() {
				c.request(4, "POST", "/v1/buckets/anchors/transaction", fmt.Sprintf(`{"operations":[
					{"op":"add","key":"%d","delta":1},
					{"op":"add","bucket":"pairs","key":"a%[1]d","delta":1},
					{"op":"add","bucket":"pairs","key":"b%[1]d","delta":1}]}`, i))
			})
		}
		c.Kill(4)
		calls.Wait()

		status := func(bucket string, key any) int {
			return c.request(1, "GET", fmt.Sprint("/v1/buckets/", bucket, "/keys/", key), "").Status
		}
		want := make([]int, n)
		for i := range want {
			want[i] = status("anchors", i)
		}
		if !slices.Contains(want, 200) || !slices.Contains(want, 404) {
			t.Fatalf("the node did not die amid its transactions: %v", want)
		}

		c.awaitStatus(200, 1, "DELETE", "/v1/buckets/anchors?confirm=anchors", "")
		for i := range want {
			a, b := status("pairs", fmt.Sprint("a", i)), status("pairs", fmt.Sprint("b", i))
			if a != b || want[i] == 200 && a != 200 {
				t.Errorf("transaction %d has left the statuses %d and %d, and its anchor had %d", i, a, b, want[i])
			}
		}
	}, fewPartitions)
}

// call sends inline commands together, and returns the last reply as one line.
func (r *redisConn) call(commands ...string) (reply string) {
	go func() { _, _ = fmt.Fprint(r, strings.Join(commands, "\r\n"), "\r\n") }() // A failure shows in the replies.

	for range commands {
		var parts []string
		_, err := resptest.ReadReply(r.in, func(e resptest.Element) string {
			if e.Text != nil {
				parts = append(parts, string(e.Text))
			} else if e.Line[0] != '*' || e.Line == "*-1" {
				parts = append(parts, e.Line)
			}
			return ""
		})
		if err != nil {
			r.t.Fatal(err)
		}
		reply = strings.Join(parts, " ")
	}
	return reply
}

func TestRedisCommandsOnSeveralKeys(t *testing.T) {
	withCluster(t, 4, func(c *Cluster) {
		c.declare("redis", linearizable)
		r, other := c.connectRedis(1), c.connectRedis(2)
		defer r.Close()
		defer other.Close()

		const swap = `EVAL "local a = redis.call('GET', KEYS[1])` +
			` redis.call('SET', KEYS[1], redis.call('GET', KEYS[2]))` +
			` redis.call('SET', KEYS[2], a) return a" 2 `
		for _, step := range []struct{ commands, want string }{
			{"MSET a 0 b 2 a 1; MGET a b none a", "1 2 $-1 1"},
			{"MSETNX c 3 b 9; MGET b c", "2 $-1"},
			{"MSETNX c 3 d 4", ":1"},
			{"EXISTS a a none d", ":3"},
			{"DEL c c d none", ":2"},
			{swap + "a b", "1"},
			{"MULTI; INCR a; INCR b; INCR a; PING; MGET a b; EXEC", ":3 :2 :4 +PONG 4 2"},
			{"MULTI; GET a; GET b; EXEC", "4 2"},
			{"MULTI; SADD a x; INCR b; EXEC", "-WRONGTYPE Operation against a key holding the wrong kind of value :3"},
			{"HSET h f v; EXPIRE h 100; MULTI; RENAME h g; HGET g f; TTL g; EXISTS h; EXEC", "+OK v :100 :0"},
			{"RENAME none g", "-ERR no such key"},
			{"RENAMENX a b", ":0"},
			{"RENAME a a; RENAMENX a new; MGET a new", "$-1 4"},
			{"WATCH b none; MULTI; SET e 1; EXEC", "+OK"},
			{"WATCH b; INCR b; MULTI; SET e 2; EXEC", "*-1"},
			{"WATCH b; INCR b; MULTI; INCR b; EXEC", "*-1"},
			{"WATCH b; INCR b; MULTI; RENAME e f; EXEC", "*-1"},
			{"WATCH none; SET none 1; DEL none; MULTI; GET e; GET b; EXEC", "*-1"},
			{"WATCH b; INCR b; UNWATCH; MULTI; GET e; GET b; EXEC", "1 7"},
			{"MULTI; WATCH b; INCR e; EXEC", ":2"},
			// A refusal in one key's script rolls the other keys back.
			{`MULTI; INCR e; EVAL "redis.call('GET', 'x')" 1 b; EXEC; GET e`, "2"},
			{`EVAL "redis.call('INCR', KEYS[1]) return redis.call('GET', 'x')" 2 e b; GET e`, "2"},
		} {
			if got := r.call(strings.Split(step.commands, "; ")...); got != step.want {
				t.Errorf("%s: got %q, want %q", step.commands, got, step.want)
			}
		}

		r.call("WATCH b")
		other.call("INCR b")
		if got := r.call("MULTI", "INCR e", "EXEC"); got != "*-1" {
			t.Errorf("after a write through another node, EXEC returns %q", got)
		}

		// The limit on the replies of a transaction applies to each key.
		reads := []string{"MULTI"}
		for i := range 10 {
			r.call(fmt.Sprintf(`EVAL "redis.call('SET', KEYS[1], string.rep('x', 1e6))" 1 large%d`, i))
			reads = append(reads, fmt.Sprint("GET large", i))
		}
		if got := r.call(append(reads, "EXEC")...); len(got) < 10e6 {
			t.Errorf("reading ten values of 1 MB returns %.200q", got)
		}

		// Atomicity ends at 1,000 keys, but the commands do not.
		for _, n := range []int{1000, 1001} {
			var pairs, keys []string
			for i := range n {
				pairs, keys = append(pairs, fmt.Sprint("k", i, " v")), append(keys, fmt.Sprint("k", i))
			}
			got := r.call("MSET "+strings.Join(pairs, " "), "DEL "+strings.Join(keys, " "))
			if got != fmt.Sprint(":", n) {
				t.Errorf("with %d keys, DEL returns %q", n, got)
			}
		}
	}, fewPartitions)
}

func TestRedisReadersSeeWritesWholeAndInOrder(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		c.declare("redis", linearizable)
		c.net.add(linkFaults{slow: 1}, link{c.ip(1), c.ip(2)}, link{c.ip(3), c.ip(1)})
		writer, reader := c.connectRedis(1), c.connectRedis(2)
		defer writer.Close()
		defer reader.Close()

		writer.call("MSET x 0 y 0 data 0 ready 0")
		done := make(chan struct{})
		go func() {
			defer close(done)
			for i := 1; i < 30; i++ {
				writer.call(fmt.Sprintf("MSET x %d y %[1]d", i),
					fmt.Sprint("SET data ", i), fmt.Sprint("SET ready ", i))
			}
		}()

		for {
			var x, y, ready, data int
			_, _ = fmt.Sscan(reader.call("MGET x y"), &x, &y)
			_, _ = fmt.Fprint(reader, "GET ready\r\nGET data\r\n")
			_, _ = fmt.Fscanf(reader.in, "$%d\r\n%d\r\n$%d\r\n%d\r\n", new(int), &ready, new(int), &data)
			if x != y || data < ready {
				t.Errorf("x is %d and y is %d; ready is %d and data is %d", x, y, ready, data)
			}

			select {
			case <-done:
				return
			case <-time.After(time.Millisecond):
			}
		}
	}, fewPartitions)
}
