package client

import (
	"strings"
	"testing"
)

func TestErrorStatesOutcomeOnce(t *testing.T) {
	for _, op := range []string{"put", "delete", "add"} {
		for _, detail := range []string{
			"The key is busy.", "The key has a value. Nothing was written.", "It is full, so nothing was written.",
		} {
			e := &Error{Op: op, Bucket: "b", Key: "k", Err: &Problem{Status: 409, Title: "No", Detail: detail}}
			if n := strings.Count(strings.ToLower(e.Error()), "nothing was"); n != 1 {
				t.Errorf("said %d times: %v", n, e)
			}

			e.MaybeApplied = true // by an earlier attempt
			want := "(but an earlier attempt may have been applied)"
			if detail == "The key is busy." {
				want = "(the write may have been applied)"
			}
			if !strings.HasSuffix(e.Error(), want) {
				t.Errorf("the error does not mention the unknown outcome: %v", e)
			}
		}
	}
}
