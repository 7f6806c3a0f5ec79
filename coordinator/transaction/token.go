package transaction

import (
	"bytes"
	"crypto/rand"
	"math"
	"time"

	"starling/coordinator/paxos"
	"starling/internal/rpc"
	"starling/store/bucket"
	"starling/store/codec"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
)

// The history of a busy key remembers a call for about a second. An idempotency key that the caller
// has chosen must hold for much longer, so it becomes a token: one more key of the transaction, in
// [bucket.Tokens]. Its value is the ID of the call, followed by the results. The results are
// missing if another node has finished the transaction.

// TokenLifetime is how long a token is kept after its transaction. It has a margin for the duration
// of a request and for clock skew.
const TokenLifetime = 30*time.Minute + 90*time.Second

// maxKeptReplyBytes limits the total size of the replies in a token.
const maxKeptReplyBytes = 4 << 10

// tokenOperation returns the operation that stores the token unless it exists.
func (t *transaction) tokenOperation() Operation {
	call := t.ops[t.anchor].Change
	change := register.Change{
		Value:   object.Sibling{Value: call.Value.Op[:], ExpiresMS: t.s.NowMS() + TokenLifetime.Milliseconds()},
		If:      register.Unchanged(0),
		StampMS: call.StampMS,
	}
	_, _ = rand.Read(change.Value.Op[:]) // With the ID of the call, the token's history would hide its value.

	ref := object.Ref{Bucket: bucket.Tokens, Key: string(t.Token[:])}
	return Operation{Request: paxos.Request{Ref: ref, Change: change}, WantsValue: true}
}

// storedToken returns the value of the token that the attempt has found, or nil.
func (a *attempt) storedToken() []byte {
	if a.Token.IsZero() {
		return nil
	}

	d := &a.results[len(a.Operations)]
	if !d.Rejected || len(d.Value.Siblings) == 0 {
		return nil
	}
	return d.Value.Siblings[0].Value
}

// checkToken returns an error if the attempt has found the token of another request.
func (a *attempt) checkToken() error {
	id := a.ops[a.anchor].Change.Value.Op
	if stored := a.storedToken(); stored != nil && !bytes.HasPrefix(stored, id[:]) {
		return datatype.ErrKeyReused
	}
	return nil
}

var resultsEncoding = rpc.Message(func(c *codec.Codec, results *[]register.Outcome) {
	codec.List(c, 1, results, MaxKeys, func(c *codec.Codec, o *register.Outcome) {
		codec.Number(c, 1, &o.Version, math.MaxUint64)
		codec.Number(c, 2, &o.Fence, math.MaxUint64)
		c.Signed(3, &o.ModifiedMS)
		c.Bytes(4, &o.Reply, maxKeptReplyBytes)
	})
})

// encodeResults returns what a token keeps of the results of its transaction.
func encodeResults(results []paxos.Decision) []byte {
	kept, room := make([]register.Outcome, len(results)), maxKeptReplyBytes
	for i, d := range results {
		kept[i] = register.Outcome{Version: d.Version, Fence: d.Fence, ModifiedMS: d.ModifiedMS}
		if len(d.Reply) <= room {
			kept[i].Reply = d.Reply
			room -= len(d.Reply)
		}
	}
	return resultsEncoding.Append(nil, kept)
}

// completeFromToken fills in the results that the keys no longer remember. token may be nil.
func completeFromToken(results []paxos.Decision, token []byte) {
	kept, err := resultsEncoding.Decode(token[min(len(token), len(object.OpID{})):])
	if err != nil || len(kept) != len(results) {
		return
	}

	for i := range results {
		if d := &results[i]; (d.Err != nil || len(d.Reply) == 0) && kept[i].Version != 0 {
			d.Outcome, d.Err = kept[i], nil
		}
	}
}
