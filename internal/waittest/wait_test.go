package waittest

import (
	"fmt"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// recorder keeps the message of Fatalf instead of failing the test.
type recorder struct {
	testing.TB
	message string
}

func (r *recorder) Fatalf(format string, args ...any) {
	r.message = fmt.Sprintf(format, args...)
	runtime.Goexit()
}

func TestEventuallyReturnsSoonAfterTheConditionHolds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, after := range []time.Duration{0, 80 * time.Millisecond, 30 * time.Second, time.Minute} {
			start := time.Now()
			Eventually(t, "time passes", func() bool { return time.Since(start) >= after })
			if took := time.Since(start); took < after || took > after+after/8 {
				t.Errorf("a condition that held after %v was noticed after %v", after, took)
			}
		}
	})
}

func TestTimeoutReportsLastReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &recorder{TB: t}
		start := time.Now()
		var waiter sync.WaitGroup
		waiter.Go(func() {
			NoError(r, "the node is up", func() error { return fmt.Errorf("down at %v", time.Since(start)) },
				Within(5*time.Second), Every(2*time.Second), Reason(func() string { return "its log" }))
		})

		waiter.Wait()
		if want := "timed out after 5s waiting for \"the node is up\": down at 5s\nits log"; r.message != want {
			t.Errorf("got %q, want %q", r.message, want)
		}
	})
}
