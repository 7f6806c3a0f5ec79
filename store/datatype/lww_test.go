package datatype

import (
	"slices"
	"strings"
	"testing"

	"starling/store/object"
	"starling/store/version"
)

const minuteMS = 60_000

// write puts a value, or deletes the key if the value is empty, and returns the reply's context.
func write(t *testing.T, m Mode, r *replica, c version.Vector, s object.Sibling, nowMS int64) version.Vector {
	t.Helper()
	wrote := s.Value
	s.Dot = r.mint()
	c2, s, err := applyPut(m, r.object, c, s, nowMS)
	if err != nil {
		t.Fatal(err)
	}

	if err := r.update(c2, s); err != nil {
		t.Fatal(err)
	}
	return Reply(r.object, c, s.Dot, wrote)
}

func value(v string) object.Sibling { return object.Sibling{Value: []byte(v)} }

func wantView(t *testing.T, v View, live, previous string) {
	t.Helper()
	var lost []string
	for _, s := range v.Previous {
		lost = append(lost, string(s.Value))
	}

	if l, p := strings.Join(shown(v), " "), strings.Join(lost, " "); l != live || p != previous {
		t.Errorf("a reader sees %q, previous %q, want %q and %q", l, p, live, previous)
	}
}

func TestPreviousValues(t *testing.T) {
	r := &replica{actor: 1}
	read := func(nowMS int64) View { return Read(LWW, r.object, nowMS) }
	for i, v := range []string{"a", "b", "c", "d", "e"} {
		write(t, LWW, r, nil, value(v), int64(i)*minuteMS)
	}
	wantView(t, read(4*minuteMS), "e", "d c b")
	if n := len(r.object.Siblings); n != 1+MaxPrevious {
		t.Errorf("%d siblings are stored", n)
	}

	// d lost at minute 4, c at minute 3 and b at minute 2. Each is retained for ten minutes.
	wantView(t, read(12*minuteMS-1), "e", "d c b")
	wantView(t, read(12*minuteMS), "e", "d c")
	wantView(t, read(14*minuteMS), "e", "")

	// The next put drops values whose retention has ended, although it has room for them.
	write(t, LWW, r, nil, value("f"), 13*minuteMS)
	wantView(t, read(13*minuteMS), "f", "e d")
	if n := len(r.object.Siblings); n != 3 {
		t.Errorf("%d siblings are stored, want 3", n)
	}

	// A reader's context also covers the previous values, so its put supersedes them.
	write(t, LWW, r, r.object.Vector, value("g"), 13*minuteMS)
	wantView(t, read(13*minuteMS), "g", "")
}

// A node whose clock is an hour behind still assigns a later timestamp than its replica holds.
// Among concurrent puts, the latest timestamp wins.
func TestSkewedClocks(t *testing.T) {
	const now, hour = 100 * 60 * minuteMS, 60 * minuteMS
	right, slow := &replica{actor: 1}, &replica{actor: 2}
	write(t, LWW, right, nil, value("right"), now)
	write(t, LWW, slow, nil, value("slow"), now-hour)
	merged := object.Merge(right.object, slow.object)
	wantView(t, Read(LWW, merged, now), "right", "slow")

	slow.object = merged
	write(t, LWW, slow, nil, value("after"), now-hour)
	wantView(t, Read(LWW, slow.object, now), "after", "right slow")

	// A put whose context covers a value supersedes it, even with an older timestamp.
	far := &replica{actor: 3}
	write(t, LWW, far, merged.Vector, value("read"), now-hour)
	wantView(t, Read(LWW, object.Merge(merged, far.object), now), "read", "")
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

// The newest value wins even when it is deleted or expired, so older values do not reappear.
func TestDeadWinnerHidesOlderValues(t *testing.T) {
	r := &replica{actor: 1}
	write(t, LWW, r, nil, value("old"), 1)
	write(t, LWW, r, nil, object.Sibling{Value: []byte("brief"), ExpiresMS: 100}, 2)
	wantView(t, Read(LWW, r.object, 99), "brief", "old")
	wantView(t, Read(LWW, r.object, 100), "", "old")

	write(t, LWW, r, nil, object.Sibling{Tombstone: true}, 101)
	wantView(t, Read(LWW, r.object, 101), "", "old")
	if n := len(r.object.Siblings); n != 2 { // Expired values are not kept.
		t.Errorf("%d siblings", n)
	}

	write(t, LWW, r, nil, value("new"), 102)
	wantView(t, Read(LWW, r.object, 102), "new", "old")
	if slices.ContainsFunc(r.object.Siblings, func(s object.Sibling) bool { return s.Tombstone }) {
		t.Error("a tombstone that lost is kept")
	}
}

// A put that two replicas applied is not listed as its own previous value.
func TestRetriedPutIsNotItsOwnPreviousValue(t *testing.T) {
	a, b := &replica{actor: 1}, &replica{actor: 2}
	s := object.Sibling{Value: []byte("v"), Op: opOf(1)}
	write(t, LWW, a, nil, value("old"), 1)
	write(t, LWW, a, nil, s, 2)
	write(t, LWW, b, nil, s, 3)
	both := object.Merge(a.object, b.object)
	wantView(t, Read(LWW, both, 4), "v", "old")
	wantView(t, Read(Siblings, both, 4), "old v", "")
}
