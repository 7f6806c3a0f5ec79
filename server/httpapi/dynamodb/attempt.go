package dynamodb

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"strconv"
	"strings"
	"time"

	"starling/store/datatype"
	"starling/store/object"
)

// An SDK sends the same ID with all attempts of a call, and numbers the attempts in a header such
// as "attempt=2; max=3".
const invocationHeader, attemptHeader = "Amz-Sdk-Invocation-Id", "Amz-Sdk-Request"

// lateAfter is the age from which an attempt may have been overtaken by its own retry, for example
// while it waited at a frozen node. The date of a request has only whole seconds.
const lateAfter = 3 * time.Second

// attempt returns the identity of the call's write with the given number.
func (c *call) attempt(number int) datatype.Attempt {
	invocation := c.r.Header.Get(invocationHeader)
	if invocation == "" {
		return datatype.Attempt{ID: hashOf(rand.Text())}
	}

	a := datatype.Attempt{ID: hashOf(c.caller.User, invocation, strconv.Itoa(number)), Kind: object.AttemptRetry}
	for field := range strings.SplitSeq(c.r.Header.Get(attemptHeader), ";") {
		if strings.TrimSpace(field) == "attempt=1" {
			a.Kind = object.AttemptFirst
		}
	}

	// With an age, the attempt fails if its item may have forgotten a later attempt. The retries of
	// a client whose clock is behind get none, or they could all fail in that way.
	signedAt, err := time.Parse(dateLayout, c.r.Header.Get(dateHeader))
	if err == nil && a.Kind == object.AttemptFirst {
		if age := c.api.gate.Now().Sub(signedAt); age > lateAfter {
			a.Kind, a.Age = object.AttemptRetry, min(age, maxSignatureAge)
		}
	}
	return a
}

func hashOf(parts ...string) object.OpID {
	h := sha256.New()
	for _, part := range parts {
		h.Write(binary.AppendUvarint(nil, uint64(len(part))))
		h.Write([]byte(part))
	}
	return object.OpID(h.Sum(nil))
}
