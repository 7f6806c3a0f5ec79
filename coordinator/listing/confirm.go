package listing

import (
	"cmp"
	"encoding/binary"
	"errors"
	"slices"
	"strconv"

	"github.com/cespare/xxhash/v2"

	"starling/store/object"
)

// errOwnersDiffer ends a round in which an abridged reply differs from another reply.
var errOwnersDiffer = errors.New("listing: owners have different rows")

// fewDeadRows is the number of dead rows that are cheaper to send than to risk another round trip,
// if the nearest owner has failed.
const fewDeadRows = 100

// A rowHasher hashes the rows that an owner reads from one partition. Replies with the same hash
// make the same contribution to a page.
type rowHasher struct {
	digest *xxhash.Digest
	buf    []byte
}

func newRowHasher() *rowHasher { return &rowHasher{digest: xxhash.New()} }

func (h *rowHasher) add(row object.Entry, isDead bool, nowMS int64) {
	h.buf = binary.BigEndian.AppendUint64(h.buf[:0], row.Object.Hash("", row.Ref.Key))

	// An owner replaces an expired value with a tombstone that has the same dot. The tombstone wins
	// a merge, even if the coordinator's clock has not reached the expiry. In a dead row, it does
	// not matter whether that has happened yet.
	for i := range row.Object.Siblings {
		s := &row.Object.Siblings[i]
		h.buf = strconv.AppendBool(h.buf, s.Tombstone || isDead && s.Expired(nowMS))
	}
	_, _ = h.digest.Write(h.buf) // Writes to a Digest never fail.
}

// sum returns the hash of the rows and of the point at which they end. It is never 0.
func (h *rowHasher) sum(isDone bool, upTo string) uint64 {
	_, _ = h.digest.Write(append(strconv.AppendBool(h.buf[:0], isDone), upTo...))
	return max(h.digest.Sum64(), 1)
}

// checkMergeable aborts the round if the source is abridged, and a differs from it.
func (rd *round) checkMergeable(a *scanReply) {
	if rd.source != nil && rd.source.isAbridged() && a.Hash != rd.source.reply.Hash {
		rd.abortErr = cmp.Or(rd.abortErr, errOwnersDiffer)
	}
}

// checkHashes compares the hashes that have arrived with the rows of the source. An owner whose
// hash matches votes as if it had sent those rows. Any other owner may be queried again, for its
// rows. The hashes are kept for as long as a source can be expected in time.
func (rd *round) checkHashes() {
	isTimelySource := func(call *listCall) bool { return !call.hashOnly && !call.slow }
	if len(rd.hashes) == 0 || rd.source == nil && slices.ContainsFunc(rd.inFlight, isTimelySource) {
		return
	}

	for _, call := range rd.hashes {
		isConfirmed := rd.source != nil && call.reply.Hash == rd.source.reply.Hash
		if !isConfirmed && (rd.source != nil || call.reply.Dead <= fewDeadRows) {
			rd.omitsDead = false
			rd.checkMergeable(&call.reply)
		}

		for p := range rd.currentParts(call) {
			if !isConfirmed {
				p.tally.Fail(call.node)
				p.tally.Retry(call.node)
				continue
			}

			p.tally.Ack(call.node)
			if rd.req.Durable {
				rd.addRows(rd.source, call.node) // isOnWriteQuorum needs the rows of each owner.
			}
		}
	}

	rd.hashes = nil
}
