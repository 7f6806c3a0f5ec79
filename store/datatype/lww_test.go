package datatype

import (
	"strings"
	"testing"

	"starling/store/object"
	"starling/store/version"
)

const minuteMS = 60_000

// write puts a value, or deletes the key if the value is empty, and returns the reply's context.
func write(t *testing.T, m Mode, r *replica, c version.Vector, s object.Sibling, nowMS int64) version.Vector {
	t.Helper()
	s.Dot = r.mint()
	c2, s, err := applyPut(m, r.object, c, s, nowMS)
	if err != nil {
		t.Fatal(err)
	}

	if err := r.update(c2, s); err != nil {
		t.Fatal(err)
	}
	return r.object.ReplyContext(c, s.Dot)
}

func value(v string) object.Sibling { return object.Sibling{Value: []byte(v)} }

func wantView(t *testing.T, v View, want string) {
	t.Helper()
	if got := strings.Join(shown(v), " "); got != want {
		t.Errorf("a reader sees %q, want %q", got, want)
	}
}

// A node whose clock is an hour behind still assigns a later timestamp than its replica holds.
// Among concurrent puts, the latest timestamp wins.
func TestSkewedClocks(t *testing.T) {
	const now, hour = 100 * 60 * minuteMS, 60 * minuteMS
	right, slow := &replica{actor: 1}, &replica{actor: 2}
	write(t, LWW, right, nil, value("right"), now)
	write(t, LWW, slow, nil, value("slow"), now-hour)
	merged := object.Merge(right.object, slow.object)
	wantView(t, Read(LWW, merged, now), "right")

	slow.object = merged
	write(t, LWW, slow, nil, value("after"), now-hour)
	wantView(t, Read(LWW, slow.object, now), "after")

	// A put whose context covers a value supersedes it, even with an older timestamp.
	far := &replica{actor: 3}
	write(t, LWW, far, merged.Vector, value("read"), now-hour)
	wantView(t, Read(LWW, object.Merge(merged, far.object), now), "read")
}

func TestFutureTimestamps(t *testing.T) {
	const now = 1_000_000_000_000
	r := &replica{actor: 1}
	write(t, LWW, r, nil, value("far"), now+MaxAheadMS)
	before := string(r.object.Append(nil))

	_, _, err := applyPut(LWW, r.object, nil, value("next"), now)
	wantErr(t, err, ErrFuture)
	if string(r.object.Append(nil)) != before {
		t.Error("a refused put changed something")
	}

	// A put whose context covers the future timestamp can supersede it. One millisecond later, any
	// put can.
	_, s, err := applyPut(LWW, r.object, r.object.Vector, value("next"), now)
	if err != nil || s.ModifiedMS != now {
		t.Errorf("timestamp %d, error %v", s.ModifiedMS, err)
	}

	_, s, err = applyPut(LWW, r.object, nil, value("next"), now+1)
	if err != nil || s.ModifiedMS != now+1+MaxAheadMS {
		t.Errorf("timestamp %d, error %v", s.ModifiedMS, err)
	}
}

// The newest value wins even when it is deleted or expired ("Last write wins" in
// docs/build/buckets.md). Hints, repairs and links all deliver an old value by a merge.
func TestOverwrittenValueNeverReappears(t *testing.T) {
	const laterMS = 1000

	for name, winner := range map[string]object.Sibling{
		"deleted": {Tombstone: true},
		"expired": {Value: []byte("brief"), ExpiresMS: 50},
	} {
		t.Run(name, func(t *testing.T) {
			r, separated := &replica{actor: 1}, &replica{actor: 2}
			write(t, LWW, r, nil, value("overwritten"), 1)
			write(t, LWW, separated, nil, value("concurrent"), 2)
			old := object.Merge(r.object, separated.object)
			write(t, LWW, r, nil, winner, 3)

			merged := object.Merge(r.object, old)
			for _, o := range []object.Object{
				r.object,
				r.object.DropExpired(laterMS),
				merged.DropExpired(laterMS),
				restored(t, 1, LWW, old, merged),
			} {
				wantView(t, Read(LWW, o, laterMS), "")
				wantView(t, Read(LWW, object.Merge(o, old), laterMS), "")
			}
		})
	}
}

// A retry would get the latest timestamp, so every replica of the key must recognize it.
func TestKeyRecordsAnOverwrittenWrite(t *testing.T) {
	for _, isDelete := range []bool{false, true} {
		r := &replica{actor: 1}
		old := object.Sibling{Tombstone: isDelete, Op: opOf(1), Attempt: object.AttemptFirst}
		write(t, LWW, r, nil, old, 1)
		write(t, LWW, r, nil, value("new"), 2)

		if _, known := r.object.FindOp(old.Op); !known {
			t.Error("a replica that restarts or receives the object would apply a retry")
		}
	}
}
