package listing

import (
	"encoding/binary"
	"slices"
	"strconv"

	"github.com/cespare/xxhash/v2"
)

// contentHash returns a hash of the reply's rows and of the key at which it ends. It is never 0.
// Replies with the same hash make the same contribution to a page.
func (a *scanReply) contentHash() uint64 {
	d := xxhash.New()
	buf := append(strconv.AppendBool(nil, a.Done), a.UpTo...)
	_, _ = d.Write(buf) // Writes to a Digest never fail.

	for _, row := range a.Rows {
		buf = binary.BigEndian.AppendUint64(buf[:0], row.Object.Hash("", row.Ref.Key))

		// An owner replaces an expired value with a tombstone that has the same dot. The tombstone
		// wins a merge, even if the coordinator's clock has not reached the expiry.
		for i := range row.Object.Siblings {
			buf = strconv.AppendBool(buf, row.Object.Siblings[i].Tombstone)
		}
		_, _ = d.Write(buf)
	}

	return max(d.Sum64(), 1)
}

// checkHashes compares the hashes that have arrived with the rows of the source. An owner whose
// hash matches votes as if it had sent those rows. Any other owner may be queried again, for its
// rows. The hashes are kept for as long as a source can be expected in time.
func (g *round) checkHashes() {
	isTimelySource := func(call *listCall) bool { return !call.hashOnly && !call.slow }
	if len(g.hashes) == 0 || g.source == nil && slices.ContainsFunc(g.inFlight, isTimelySource) {
		return
	}

	for _, call := range g.hashes {
		isConfirmed := g.source != nil && call.reply.Hash == g.source.contentHash()
		for p := range g.currentParts(call) {
			if isConfirmed {
				p.tally.Ack(call.node)
				g.addRows(g.source) // isOnWriteQuorum counts the rows of each owner.
			} else {
				p.tally.Fail(call.node)
				p.tally.Retry(call.node)
			}
		}
	}

	g.hashes = nil
}
