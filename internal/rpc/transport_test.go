package rpc

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"

	"starling/ring"
	"starling/store/object"
)

func TestRequestsAndReplies(t *testing.T) {
	read := readRequest{Ref: testRef, Stamp: 5}
	write := writeRequest{Ref: testRef, Stamp: 5, Object: testObject, For: nodeA}
	caller, _, _ := pair(t, &fakeNode{
		read: func(_ context.Context, q readRequest) (readReply, error) {
			same(t, q, read)
			return readReply{Object: testObject, Same: true}, nil
		},
		write: func(_ context.Context, q writeRequest) error {
			same(t, q, write)
			return nil
		},
		greet: func(_ context.Context, s string) (string, error) { return s + "!", nil },
	})

	ctx := short(t)
	reply, err := readMethod.Call(ctx, caller, nodeB, read)
	wantErr(t, err, nil)

	same(t, reply, readReply{Object: testObject, Same: true})
	reply, err = readMethod.Call(ctx, wrapped{caller}, nodeB, read)
	wantErr(t, err, nil)

	same(t, reply, readReply{Object: testObject, Same: true})
	_, err = writeMethod.Call(ctx, caller, nodeB, write)
	wantErr(t, err, nil)

	addr, _ := caller.opts.Resolve(nodeB)
	theirs, err := greetMethod.CallAt(ctx, caller, addr, ring.NodeID{}, "hello")
	wantErr(t, err, nil)

	same(t, theirs, "hello!")
	_, err = greetMethod.CallAt(ctx, caller, addr, nodeA, "hello")
	wantErr(t, err, ErrUnreachable)
	wantErr(t, Ping(ctx, caller, nodeB), nil)
}

// wrapped is a Caller that wraps a transport without being a Transport itself.
type wrapped struct{ Caller }

// In-memory dispatch carries exactly the same data as a real connection.
func TestDispatch(t *testing.T) {
	n := &fakeNode{read: func(_ context.Context, q readRequest) (readReply, error) {
		return readReply{Same: q.Stamp == 5}, nil
	}}

	near := inMemory(n.handlers())
	reply, err := readMethod.Call(t.Context(), near, nodeB, readRequest{Stamp: 5})
	wantErr(t, err, nil)

	same(t, reply, readReply{Same: true})
	_, err = writeMethod.Call(t.Context(), near, nodeB, writeRequest{})
	wantErr(t, err, ErrNotReady)
}

type inMemory []Handler

func (n inMemory) Call(ctx context.Context, _ ring.NodeID, method *Endpoint, request, reply any) error {
	return Dispatch(ctx, n, method, request, reply)
}

func TestHandlerErrorReachesCaller(t *testing.T) {
	caller, _, _ := pair(t, &fakeNode{
		read: func(context.Context, readRequest) (readReply, error) {
			return readReply{}, fmt.Errorf("%w: partition 3", errFull)
		},
		write: func(context.Context, writeRequest) error { return errors.New("disk on fire") },
	})

	_, err := readMethod.Call(short(t), caller, nodeB, readRequest{})
	wantErr(t, err, errFull)
	certain(t, err)
	_, err = writeMethod.Call(short(t), caller, nodeB, writeRequest{})
	wantErr(t, err, ErrUnknown)
	if !strings.Contains(err.Error(), "disk on fire") {
		t.Errorf("got %v", err)
	}
}

var countMethod = NewMethod(7, "count", Interactive, Message(codeReadRequest), Message(codeReadReply)).
	WithReplyCheck(func(q readRequest, a readReply) error {
		return CheckLength("birds", len(a.Object.Siblings), int(q.Stamp))
	})

// A reply that does not match its request is discarded, and leaves the outcome unknown.
func TestWithReplyCheck(t *testing.T) {
	caller, node, _ := pair(t, nil)
	node.SetHandlers(countMethod.Handle(func(context.Context, readRequest) (readReply, error) {
		return readReply{Object: testObject}, nil
	}))

	for _, c := range []Caller{caller, wrapped{caller}} {
		reply, err := countMethod.Call(short(t), c, nodeB, readRequest{Stamp: 1})
		wantErr(t, err, nil)
		same(t, reply, readReply{Object: testObject})
		reply, err = countMethod.Call(short(t), c, nodeB, readRequest{Stamp: 2})
		wantErr(t, err, ErrUnknown, ErrMalformed)
		same(t, reply, readReply{})
		if !strings.Contains(err.Error(), "1 birds, want 2") {
			t.Errorf("got %v", err)
		}
	}
}

// A node listens before it can serve.
func TestServeBeforeSetHandlers(t *testing.T) {
	caller, node, c := pair(t, nil)
	addr, _ := c.resolve(nodeB)
	calls := map[string]func() error{
		"read":  func() error { _, err := readMethod.Call(short(t), caller, nodeB, readRequest{}); return err },
		"write": func() error { _, err := writeMethod.Call(short(t), caller, nodeB, writeRequest{}); return err },
		"greet": func() error {
			_, err := greetMethod.CallAt(short(t), caller, addr, ring.NodeID{}, "")
			return err
		},
	}

	for name, call := range calls {
		err := call()
		wantErr(t, err, ErrNotReady)
		certain(t, err)
		if !strings.Contains(err.Error(), name) {
			t.Errorf("%q does not name %s", err, name)
		}
	}

	n := &fakeNode{greet: func(_ context.Context, s string) (string, error) { return s, nil }}
	node.SetHandlers(n.handlers()...)
	wantErr(t, calls["greet"](), nil)
	wantErr(t, calls["read"](), ErrNotReady)

	n.read = func(context.Context, readRequest) (readReply, error) { return readReply{}, nil }
	node.SetHandlers(n.handlers()...)
	wantErr(t, calls["read"](), nil)
}

func TestMethodsAreDeclaredOnce(t *testing.T) {
	for name, number := range map[string]uint8{"read": 200, "another": readMethod.Number} {
		func() {
			defer func() {
				if recover() == nil {
					t.Errorf("%s is declared again", name)
				}
			}()
			NewMethod(number, name, Bulk, None, None)
		}()
	}
}

func TestPanicIsInternal(t *testing.T) {
	var logged bytes.Buffer
	c := newCluster(t)
	o := c.options(nodeB)
	o.Logger = slog.New(slog.NewTextHandler(&logged, nil))
	node := c.transport(o)
	node.SetHandlers((&fakeNode{
		write: func(context.Context, writeRequest) error { panic("feathers everywhere") },
	}).handlers()...)

	stop := c.serve(node, listen(t, "127.0.0.1:0"))
	caller := c.transport(c.options(nodeA))
	_, err := writeMethod.Call(short(t), caller, nodeB, writeRequest{})
	var remote *RemoteError
	if !errors.As(err, &remote) || !remote.MaybeApplied || remote.Retryable ||
		!strings.Contains(err.Error(), "feathers") {
		t.Errorf("got %v", err)
	}
	wantErr(t, err, ErrUnknown)
	wantErr(t, Ping(short(t), caller, nodeB), nil)

	caller.Close()
	stop()
	if !strings.Contains(logged.String(), "feathers") || !strings.Contains(logged.String(), "transport_test.go") {
		t.Errorf("the log has no stack: %s", logged.String())
	}
}

// With many concurrent callers, each reply matches its request, and later frames do not overwrite
// decoded messages.
func TestManyCallers(t *testing.T) {
	value := func(n int) []byte { return bytes.Repeat([]byte{byte(n)}, 100+n*37%5000) }
	caller, _, _ := pair(t, &fakeNode{
		read: func(_ context.Context, q readRequest) (readReply, error) {
			o := testObject
			o.Siblings = append([]object.Sibling(nil), o.Siblings...)
			o.Siblings[0].Value = value(int(q.Stamp))
			return readReply{Object: o}, nil
		},
	})

	var wg sync.WaitGroup
	for g := range 16 {
		wg.Go(func() {
			kept := map[int][]byte{}
			for i := range 100 {
				n := g*1000 + i
				reply, err := readMethod.Call(short(t), caller, nodeB, readRequest{Stamp: uint64(n)})
				if err != nil {
					t.Error(err)
					return
				}
				kept[n] = reply.Object.Siblings[0].Value
			}

			for n, got := range kept {
				if !bytes.Equal(got, value(n)) {
					t.Errorf("reply %d was overwritten", n)
				}
			}
		})
	}
	wg.Wait()
}

func TestOptionsAreChecked(t *testing.T) {
	c := newCluster(t)
	for name, breakIt := range map[string]func(o *Options){
		"Resolve":     func(o *Options) { o.Resolve = nil },
		"Logger":      func(o *Options) { o.Logger = nil },
		"MaxInFlight": func(o *Options) { o.MaxInFlight = -1 },
	} {
		o := c.options(nodeA)
		breakIt(&o)
		if _, err := New(o); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
}
