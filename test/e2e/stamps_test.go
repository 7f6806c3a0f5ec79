package e2e

import (
	"fmt"
	"testing"
	"time"
)

// The libraries send no Idempotency-Age with a key that their caller has chosen. An operation of a
// slow batch can reach a busy key after the key has forgotten writes with the batch's stamp.
func TestFirstAttemptWithTheCallersKeyIsNotForgotten(t *testing.T) {
	simulate(t, 3, nil, func(t *testing.T, c *cluster) {
		c.declare("linearizable", `{"conflicts":"linearizable"}`)
		add := func(status int, headers ...string) {
			t.Helper()
			c.do(status, "POST", 1, linearizableBucket+"/keys/k/add", `{"delta":1}`, headers...)
		}

		firstMS := time.Now().UnixMilli()
		for range 70 {
			add(200)
		}
		time.Sleep(11 * time.Second)
		add(200)

		const format = "sent=%d, window=60000, first=%d"
		add(200, "Idempotency-Key", "first", "Starling-Attempt", fmt.Sprintf(format, firstMS, firstMS))
		add(409, "Idempotency-Key", "retry", "Starling-Attempt", fmt.Sprintf(format, firstMS+50, firstMS))
	})
}
