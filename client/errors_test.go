package client

import (
	"context"
	"errors"
	"net/http"
	"reflect"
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

// A problem says which replicas failed, and why.
func TestProblemReplicas(t *testing.T) {
	s := &scriptedTransport{outcomes: []any{func() *http.Response {
		return problemReply(503, `,"required":2,"received":1,"replicas":[{"node":"n4","error":"peer unreachable"}]`)
	}}}

	c := s.client(t, Options{Endpoints: []string{"a:1"}, Attempts: 1})
	_, err := c.Put(context.Background(), "b", "k", nil, nil)
	var p *Problem
	if !errors.As(err, &p) || !reflect.DeepEqual(p.Replicas, []ReplicaError{{"n4", "peer unreachable"}}) {
		t.Errorf("Put returned the problem %+v, want one that lists n4 as unreachable", p)
	}
}
