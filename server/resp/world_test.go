package resp

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/coordinator/listing"
	"starling/gossip/state"
	"starling/internal/rpc"
	"starling/ring"
	"starling/ring/ringtest"
	"starling/server/auth"
	"starling/server/health/traffic"
	"starling/server/resp/resptest"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/datatype/redisvalue"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/version"
)

const testPartitions = 4

// world is a server with its dependencies: one replica in memory, a budget and a listener. Database
// 0 is the bucket "zero", and 1 is "one", which has a ttl and small values.
type world struct {
	t       *testing.T
	view    *ring.View
	server  *Server
	buckets bucket.Registry
	dialled chan net.Conn
	stop    context.CancelFunc

	isLowOnMemory atomic.Bool
	stoodStill    atomic.Bool
	largestBatch  atomic.Int64
	panics        atomic.Int64
	beforePut     func()

	mu      sync.Mutex
	objects map[object.Ref]object.Object
	seq     uint64
	broken  map[string]error // by key
	calls   int
	record  []byte
	written []string // the keys of all puts, in order
	// hasUnconfirmedDeletes makes listings treat every tombstone as the result of a failed delete.
	hasUnconfirmedDeletes bool
	// bytesInConsensus is the charge after the evaluations of the last linearizable request.
	bytesInConsensus int64
}

// inWorld runs a test in virtual time, and checks that the whole budget is given back.
func inWorld(t *testing.T, set func(*Options), test func(w *world)) {
	synctest.Test(t, func(t *testing.T) {
		r, err := ring.New(
			ring.Config{Partitions: testPartitions, Replicas: 1}, []ring.Member{{ID: ring.NodeID{1}, Weight: 100}},
		)
		if err != nil {
			t.Fatal(err)
		}

		ctx, stop := context.WithCancel(t.Context())
		w := &world{
			t:       t,
			view:    ringtest.NewView(r, func(ring.NodeID, int) bool { return true }),
			dialled: make(chan net.Conn),
			stop:    stop,
			objects: map[object.Ref]object.Object{},
			broken:  map[string]error{},
			buckets: bucket.Registry{
				{
					Name:       "atomic",
					Properties: bucket.Properties{Mode: datatype.Linearizable, TTL: time.Minute, MaxValueBytes: 16},
				},
				{Name: "batch", Properties: bucket.Properties{Mode: datatype.Linearizable, MultiBatch: true}},
				{Name: "cache", Properties: bucket.Properties{Mode: datatype.Redis, MultiBatch: true}},
				{Name: "gone", Incarnation: 1, RefusesWrites: true},
				{Name: "one", Properties: bucket.Properties{Mode: datatype.Redis, TTL: time.Minute, MaxValueBytes: 4}},
				{Name: "orders", Properties: bucket.Properties{Mode: datatype.Redis, PartitionDelimiter: "/"}},
				{Name: "zero", Properties: bucket.Properties{Mode: datatype.Redis}},
			},
		}

		guard, err := auth.New(auth.Options{})
		must(t, err)
		o := Options{Guard: guard, KV: w, Lists: w, Cluster: w, Traffic: w, Databases: []string{"zero", "one"}}
		o.Admission = admit.New(admit.Options{LowMemory: w.isLowOnMemory.Load})
		o.Records = w
		o.Transactions = struct{ Transactions }{}
		o.Peers = struct{ rpc.Caller }{}
		o.OtherMembers = func() []ring.NodeID { return nil }
		if set != nil {
			set(&o)
		}

		s, err := New(o)
		if err != nil {
			t.Fatal(err)
		}

		w.server = s
		var serving sync.WaitGroup
		serving.Go(func() { s.Serve(ctx, w) })
		t.Cleanup(func() {
			serving.Wait()
			if left := w.admitted(); left.Requests != 0 || left.BufferBytes != 0 {
				t.Errorf("%d requests and %d bytes were not released", left.Requests, left.BufferBytes)
			}
		})
		test(w)
	})
}

// Map has a member without transactions. Package sim tests the commands that use them.
func (w *world) Map() state.Map {
	return state.Map{Buckets: w.buckets, Members: []state.Member{{Name: "old"}}}
}

func (w *world) View() *ring.View         { return w.view }
func (w *world) Count(...traffic.Request) {}
func (w *world) CountRejection(error)     {}
func (w *world) CountPanic()              { w.panics.Add(1) }
func (w *world) Addr() net.Addr           { return nil }
func (w *world) Close() error             { close(w.dialled); return nil }

func (w *world) Alive(ring.NodeID) bool      { return true }
func (w *world) Load(string) ([]byte, error) { return w.record, nil }

func (w *world) Save(name string, b []byte) error {
	if w.broken[name] == nil {
		w.record = b
	}
	return w.broken[name]
}

// decide applies a change to a linearizable key. Like a proposer that is outvoted once, it
// evaluates the change twice.
func (w *world) decide(ctx context.Context, ref object.Ref, change register.Change) (register.Outcome, error) {
	w.seq++
	interpret, release := w.server.NewInterpreter(ctx)
	defer release()

	if program, ok := change.Evaluator.(*register.Program); ok {
		program.Interpret = interpret
	}

	call := &register.Call{Change: change}
	var next *register.Proposal
	var result register.Result
	for range 2 {
		var err error
		next, err = register.NewProposal(w.objects[ref], register.Ballot(w.seq), time.Now().UnixMilli())
		if err != nil {
			return register.Outcome{}, err
		}
		result = next.Apply(call)
	}

	w.bytesInConsensus = w.admitted().BufferBytes
	w.objects[ref] = register.Accept(next).Request.Merge
	return result.Outcome, result.Err
}

func (w *world) admitted() admit.Stats { return w.server.opts.Admission.Stats() }

// occupyAllBut fills the budget on behalf of database 0 until release is called.
func (w *world) occupyAllBut(free int64) (release func()) {
	admission := w.server.opts.Admission
	others := admission.Buffers(admit.Tenant{Bucket: w.server.opts.Databases[0]})

	n := admission.MaxBytes() - free
	others.Overdraw(n)
	return func() { others.Release(n) }
}

func (w *world) Accept() (net.Conn, error) {
	if c, ok := <-w.dialled; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (w *world) WaitAfterPause(context.Context) (late time.Duration, _ error) {
	if w.stoodStill.Load() {
		late = time.Second
		time.Sleep(late)
	}
	return late, nil
}

// RunBatch runs the operations in a random order, which is the least that a batch guarantees.
func (w *world) RunBatch(ctx context.Context, n, _ int, do func(context.Context, int, error)) {
	w.largestBatch.Store(max(w.largestBatch.Load(), int64(n)))
	var wg sync.WaitGroup
	for _, i := range rand.Perm(n) {
		wg.Go(func() { do(ctx, i, nil) })
	}
	wg.Wait()
}

// call locks the replica for one request.
func (w *world) call() (end func()) {
	w.mu.Lock()
	w.calls++
	return w.mu.Unlock
}

func (w *world) mayPanic(key string) {
	if key == "panic" {
		panic("a bug")
	}
}

func (w *world) Get(ctx context.Context, req coordinator.GetRequest) (coordinator.GetResult, error) {
	defer w.call()()
	w.mayPanic(req.Key)
	if w.buckets.Find(req.Bucket).Properties.Mode == datatype.Linearizable {
		outcome, err := w.decide(ctx, object.Ref{Bucket: req.Bucket, Key: req.Key}, register.Change{})
		return coordinator.GetResult{Object: outcome.Value, Fence: outcome.Fence}, err
	}
	return coordinator.GetResult{Object: w.objects[object.Ref{Bucket: req.Bucket, Key: req.Key}]}, w.broken[req.Key]
}

func (w *world) Put(ctx context.Context, req coordinator.Write) (res coordinator.PutResult, err error) {
	if w.beforePut != nil {
		w.beforePut()
	}
	defer w.call()()

	w.mayPanic(req.Key)
	if err := w.broken[req.Key]; err != nil {
		return res, err
	}

	w.seq = w.seq + 1
	w.written = append(w.written, req.Key)
	ref := object.Ref{Bucket: req.Bucket, Key: req.Key}
	nowMS := time.Now().UnixMilli()

	if w.buckets.Find(req.Bucket).Properties.Mode == datatype.Linearizable {
		binary.BigEndian.PutUint64(req.ID[:], w.seq)
		change := req.Change(req.If)
		outcome, err := w.decide(ctx, ref, change)
		return coordinator.PutResult{Edited: outcome.Edited, Reply: outcome.Reply}, err
	}

	o := w.objects[ref]
	u, err := datatype.Redis.Type().Apply(req.Mutation, datatype.Target{
		Object: o,
		Dot:    version.Dot{Actor: 1, Seq: w.seq},
		NowMS:  nowMS,
	})

	res.Edited = u.Edited
	switch err {
	case nil:
		w.objects[ref], err = o.Update(u.Supersedes, u.Sibling, object.Limits{})
	case redisvalue.ErrUnchanged:
		err = nil
	}

	return res, err
}

// List returns pages of three keys.
func (w *world) List(_ context.Context, req listing.Request) (page listing.Page, _ error) {
	defer w.call()()

	byKey := func(a, b object.Ref) int { return strings.Compare(a.Key, b.Key) }
	for _, ref := range slices.SortedFunc(maps.Keys(w.objects), byKey) {
		o := w.objects[ref]
		p := ring.Partition(ref.Bucket, ref.Key, testPartitions)
		switch {
		case ref.Bucket != req.Bucket || ref.Key <= req.After || !strings.HasPrefix(ref.Key, req.Prefix):
		case req.To != 0 && (p < req.From || p >= req.To) ||
			len(o.Live(time.Now().UnixMilli())) == 0 && (!req.IncludeUnconfirmed || !w.hasUnconfirmedDeletes):
		case len(page.Entries) == 3:
			page.More = true
		default:
			page.Entries = append(page.Entries, object.Entry{Ref: ref, Object: o.WithoutValues()})
			page.Next = ref.Key
		}
	}

	return page, nil
}

// user is the client's end of a connection.
type user struct {
	net.Conn
	t  *testing.T
	in *bufio.Reader
}

func (w *world) dial() *user {
	near, far := net.Pipe()
	w.dialled <- far
	w.t.Cleanup(func() { _ = near.Close() })
	return &user{near, w.t, bufio.NewReader(near)}
}

// send writes in the background, because a pipe has no buffer.
func (u *user) send(raw string) {
	go func() { _, _ = io.WriteString(u, raw) }()
	synctest.Wait()
}

func encode(args ...string) string {
	raw := fmt.Sprintf("*%d\r\n", len(args))
	for _, arg := range args {
		raw += fmt.Sprintf("$%d\r\n%s\r\n", len(arg), arg)
	}
	return raw
}

// reply returns the next reply in wire format, but on one line and without the lengths of strings.
func (u *user) reply() string {
	reply, err := resptest.ReadReply(u.in, func(e resptest.Element) string {
		if e.Text != nil {
			return string(e.Text)
		}
		return e.Line
	})
	if err != nil {
		return "closed"
	}

	return reply
}

func (u *user) do(command string) string {
	u.send(command + "\r\n")
	return u.reply()
}

// expect checks the next reply; want may end in "…".
func (u *user) expect(after, want string) {
	u.t.Helper()
	prefix, open := strings.CutSuffix(want, "…")
	if got := u.reply(); got != want && !(open && strings.HasPrefix(got, prefix)) {
		u.t.Errorf("%.60q: got %.200q, want %q", after, got, want)
	}
}

// talk runs a conversation whose lines are "command => reply", durations to wait, or comments.
func (u *user) talk(script string) {
	u.t.Helper()
	for line := range strings.Lines(script) {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		if d, err := time.ParseDuration(line); err == nil {
			time.Sleep(d)
			continue
		}

		command, want, _ := strings.Cut(line, " => ")
		u.send(command + "\r\n")
		u.expect(command, want)
	}
}

func withBudget(bytes int64) func(*Options) {
	return func(o *Options) { o.Admission = admit.New(admit.Options{Bytes: bytes}) }
}
