package server

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"starling/antientropy"
	"starling/coordinator"
	"starling/coordinator/route"
	"starling/gossip/state"
	"starling/internal/rpc"
	"starling/internal/rpc/rpctest"
	"starling/server/httpapi/adminapi"
	"starling/server/resp"
	"starling/store"
	"starling/store/capacity"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/replica"
)

// Method numbers are never reused, and bulk methods use a separate connection.
func TestMethods(t *testing.T) {
	const bulk, greeting = rpc.Bulk, rpc.Greeting
	want := []rpc.Endpoint{
		{Number: 1, Name: "ping"}, {Number: 2, Name: "exchange", Class: greeting},
		{Number: 3, Name: "read"}, {Number: 4, Name: "replicate"},
		{Number: 5, Name: "forward"}, {Number: 6, Name: "confirm"},
		{Number: 7, Name: "pull", Class: bulk}, {Number: 8, Name: "inspect"},
		{Number: 9, Name: "status"}, {Number: 10, Name: "compare"},
		{Number: 11, Name: "keys", Class: bulk}, {Number: 12, Name: "fetch", Class: bulk},
		{Number: 13, Name: "push", Class: bulk}, {Number: 14, Name: "report"},
		{Number: 15, Name: "bump"}, {Number: 16, Name: "verify", Class: bulk},
		{Number: 17, Name: "purge", Class: bulk}, {Number: 18, Name: "repair"},
		{Number: 19, Name: "sizes"}, {Number: 20, Name: "read_batch"},
		{Number: 21, Name: "replicate_batch"}, {Number: 22, Name: "forward_batch"},
		{Number: 23, Name: "list", Class: bulk},
		{Number: 24, Name: "settle"}, {Number: 25, Name: "records", Class: bulk},
		{Number: 26, Name: "buckets", Class: bulk},
		{Number: 27, Name: "health"}, {Number: 28, Name: "farewell"}, {Number: 29, Name: "past", Class: bulk},
		{Number: 32, Name: "spans"}, {Number: 33, Name: "registry", Class: rpc.Secret},
		{Number: 34, Name: "top"},
		{Number: 50, Name: "offer", Class: bulk}, {Number: 51, Name: "identify", Class: greeting},
		{Number: 52, Name: "relay", Class: bulk},
		{Number: 55, Name: "backup_inventory", Class: bulk},
		{Number: 56, Name: "backup_root", Class: bulk}, {Number: 57, Name: "backup_keys", Class: bulk},
		{Number: 58, Name: "backup_hints", Class: bulk}, {Number: 59, Name: "backup_read", Class: bulk},
		{Number: 60, Name: "backup_write", Class: bulk},
		{Number: 61, Name: "backup_jobs"}, {Number: 62, Name: "backup_hold"},
		{Number: 63, Name: "backup_release"}, {Number: 64, Name: "backup_renew"},
		{Number: 65, Name: "count", Class: bulk}, {Number: 66, Name: "push_records", Class: bulk},
		{Number: 67, Name: "index_status", Class: bulk}, {Number: 68, Name: "quota_sizes"},
		{Number: 70, Name: "propose"}, {Number: 71, Name: "vote"},
		{Number: 72, Name: "attempt_is_running"}, {Number: 73, Name: "finish_transactions", Class: bulk},
		{Number: 74, Name: "hold_back_writes"},
		{Number: 75, Name: "subscribe"}, {Number: 76, Name: "notifications"},
		{Number: 77, Name: "journal"},
		{Number: 80, Name: "salvage", Class: bulk}, {Number: 81, Name: "names", Class: bulk},
		{Number: 82, Name: "lost_keys", Class: bulk},
		{Number: 83, Name: "scrub"}, {Number: 84, Name: "lost_names", Class: bulk},
		{Number: 85, Name: "hinted_buckets", Class: bulk}, {Number: 88, Name: "space"},
		{Number: 90, Name: "time"},
		{Number: 95, Name: "find_script"}, {Number: 96, Name: "load_script"}, {Number: 97, Name: "flush_scripts"},
		{Number: 110, Name: "link_progress", Class: bulk},
		{Number: 111, Name: "link_stopped", Class: bulk},
	}

	got := rpc.Endpoints()
	if len(got) != len(want) {
		t.Fatalf("%d methods, want %d", len(got), len(want))
	}

	for i, w := range want {
		if g := got[i]; g.Number != w.Number || g.Name != w.Name || g.Class != w.Class {
			t.Errorf("method %d, %s, of class %d, want %d, %s, %d",
				g.Number, g.Name, g.Class, w.Number, w.Name, w.Class)
		}
	}
}

// Every method has one handler, except for the ping, which the transport handles.
func TestEveryMethodHasHandler(t *testing.T) {
	answered := map[*rpc.Endpoint]int{}
	for _, h := range (&Node{coord: &coordinator.Coordinator{}, redis: &resp.Server{}}).handlers() {
		answered[h.Endpoint]++
	}

	for _, e := range rpc.Endpoints()[1:] {
		if answered[e] != 1 {
			t.Errorf("%s has %d handlers", e.Name, answered[e])
		}
	}
}

// Every error that a handler may wrap reaches the caller with its own code and its outcome, and
// matches no other error.
func TestErrorsSurviveRPC(t *testing.T) {
	all := map[string]struct {
		err             error
		code            byte
		retryable, open bool
	}{
		"stale ring":        {replica.ErrStaleRing, 1, true, false},
		"not ready":         {rpc.ErrNotReady, 2, true, false},
		"overloaded":        {rpc.ErrOverloaded, 3, true, false},
		"unreachable":       {rpc.ErrUnreachable, 4, true, false},
		"unknown":           {rpc.ErrUnknown, 5, true, true},
		"not visible":       {route.ErrNotVisible, 6, true, false},
		"invalid":           {rpc.ErrInvalid, 7, false, false},
		"too many siblings": {object.ErrTooManySiblings, 8, false, false},
		"too large":         {object.ErrTooLarge, 9, false, false},
		"over quota":        {store.ErrOverQuota, 65, false, false},
		"disk full":         {store.ErrDiskFull, 10, true, false},
		"large snapshot":    {store.ErrSnapshotTooLarge, 68, true, false},
		"stalled":           {store.ErrStalled, 47, true, false},
		"corrupt":           {store.ErrCorrupt, 11, true, false},
		"closed":            {store.ErrClosed, 12, true, false},
		"deadline":          {context.DeadlineExceeded, 13, true, true},
		"foreign cluster":   {state.ErrForeignCluster, 14, false, false},
		"settings":          {state.ErrSettings, 15, false, false},
		"wrong cluster":     {rpc.ErrWrongCluster, 16, false, false},
		"method":            {rpc.ErrMethod, 17, false, false},
		"name taken":        {state.ErrNameTaken, 18, false, false},
		"too many members":  {state.ErrTooManyMembers, 19, false, false},
		"hints full":        {store.ErrHintsFull, 20, true, false},
		"too few owners":    {route.ErrTooFewOwners, 21, true, false},
		"gone":              {replica.ErrGone, 22, false, false},
		"unfit":             {datatype.ErrModeMismatch, 23, false, false},
		"contended":         {route.ErrContended, 50, true, false},
		"forgotten":         {register.ErrForgotten, 51, false, false},
		"result lost":       {register.ErrResultLost, 61, false, false},
		"call ended":        {register.ErrCallEnded, 62, false, false},
		"in doubt":          {route.ErrInDoubt, 52, true, false},
		"future":            {datatype.ErrFuture, 24, false, false},
		"range":             {datatype.ErrRange, 25, false, false},
		"busy":              {datatype.ErrBusy, 26, true, false},
	}

	for name, c := range all {
		near := fmt.Errorf("partition 7: %w", c.err)
		far := rpctest.Remote(near)
		if far.Error() != near.Error() || far.Retryable != c.retryable || far.MaybeApplied != c.open {
			t.Errorf("%s: got %q, retryable %v, maybe applied %v", name, far, far.Retryable, far.MaybeApplied)
		}

		if codes := string([]byte{0x0a, 1, c.code}); !strings.HasPrefix(string(rpctest.ErrorPayload(near)), codes) {
			t.Errorf("%s: sent as %x, want only the code %d", name, rpctest.ErrorPayload(near), c.code)
		}

		for other, o := range all {
			want := errors.Is(near, o.err) || o.err == rpc.ErrUnknown && c.open
			if got := errors.Is(far, o.err); got != want {
				t.Errorf("%s: is %s: %v, want %v", name, other, got, want)
			}
		}
	}

	for _, c := range []struct{ near, far, not error }{
		{store.ErrInvalid, rpc.ErrInvalid, store.ErrInvalid},
		{antientropy.ErrTooLarge, rpc.ErrInvalid, antientropy.ErrTooLarge},
		{replica.ErrNoView, rpc.ErrNotReady, replica.ErrNoView},
		{replica.ErrLeaving, rpc.ErrNotReady, replica.ErrLeaving},
	} {
		if far := rpctest.Remote(c.near); !errors.Is(far, c.far) || errors.Is(far, c.not) {
			t.Errorf("%v: found as %v", c.near, far.Unwrap())
		}
	}
}

func TestMessages(t *testing.T) {
	status := adminapi.ScrubStatus{
		Pass:         1,
		Running:      true,
		BytesDone:    2,
		BytesTotal:   3,
		DamagedFiles: 4,
		Error:        "denied",
		Age:          5,
		Repairing:    true,
		KeysLost:     true,
	}
	space := capacity.Space{Free: -1, Total: 2, Floor: 3, Used: 4, Tables: 5, Memtables: 6}

	rpctest.Check(t, []rpctest.Message{
		rpctest.Of("scrub", status, scrubMethod.Reply),
		rpctest.Of("space", space, spaceMethod.Reply),
	})
}
