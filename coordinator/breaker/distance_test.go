package breaker

import (
	"testing"
	"time"
)

const far = 80 * time.Millisecond

func newDistantPeer() *Peer {
	p := New()
	p.RecordRoundTrip(epoch.Add(-time.Second), far)
	p.RecordRoundTrip(epoch, far)
	return p
}

func TestDistanceIgnoresAPause(t *testing.T) {
	p := newDistantPeer()
	for range 10 {
		p.RecordRoundTrip(epoch.Add(time.Second), 700*time.Millisecond)
	}
	if got := p.Distance(); got != far {
		t.Errorf("after a pause, the distance is %v, want %v", got, far)
	}

	p.RecordRoundTrip(epoch.Add(2*time.Second), time.Millisecond)
	if got := p.Distance(); got != 0 {
		t.Errorf("after a fast response, the distance is %v, want 0", got)
	}
}

func TestIdlePeerStaysDistant(t *testing.T) {
	if got := newDistantPeer().Cost(epoch.Add(time.Hour), Read); got != far {
		t.Errorf("the cost is %v, want %v", got, far)
	}
}

func TestSilenceBeginsWhenTheFirstResponseIsDue(t *testing.T) {
	p := newDistantPeer()
	wantSilence := func(at, want time.Duration) {
		t.Helper()
		if got := p.Silence(epoch.Add(at)); got != want {
			t.Errorf("the silence after %v is %v, want %v", at, got, want)
		}
	}

	p.Begin(epoch, 2*far)
	wantSilence(3*far, 0)
	wantSilence(4*far, far)

	// A read is due sooner than the forwarded write.
	p.Begin(epoch, 0)
	wantSilence(2*far, far)

	p.End(epoch.Add(far), Read, far, OK)
	wantSilence(3*far, 0)
}
