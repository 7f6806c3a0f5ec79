package gossip

import (
	"encoding/hex"
	"errors"
	"fmt"
	"strconv"

	"google.golang.org/protobuf/encoding/protowire"

	"starling/ring"
)

// Peer describes a live node, as reported by memberlist.
type Peer struct {
	ID ring.NodeID
	// Boot is the boot counter of the node's live start. If several starts appear to be alive, it
	// is the highest.
	Boot uint64
	// Moves is the number of times that this start has changed its address.
	Moves uint32
	// RPC and HTTP are the node's current host:port addresses.
	RPC, HTTP string
	// MapHash is the most recently received hash of the node's cluster map.
	MapHash uint64
}

// A node's memberlist metadata is a format byte followed by protobuf fields. Unknown fields are
// skipped. With addresses of at most state.MaxAddressBytes, it stays within memberlist's 512-byte
// limit.
const (
	metaV1 = 1

	metaID    = 1 // 16 bytes
	metaBoot  = 2 // varint
	metaRPC   = 3 // string
	metaHTTP  = 4 // string
	metaHash  = 5 // fixed64
	metaPad   = 6 // zero bytes; omitted if empty
	metaMoves = 7 // varint; omitted if 0

	// maxPad is the maximum length of the random padding, which works around a bug in memberlist
	// 0.7.0. memberlist keys its broadcast queue by (transmit count, length, ID) and can restart
	// the IDs while a message is still queued, so one of two messages of equal length can be lost.
	// The same node's later announcements are then lost too, so peers with addresses of equal
	// length missed its updates until the next full state exchange. Randomizing the length prevents
	// repeated collisions.
	maxPad = 24
)

var errMeta = errors.New("gossip: malformed node metadata")

// encode returns the peer's memberlist metadata with pad bytes of padding.
func (p Peer) encode(pad int) []byte {
	b := []byte{metaV1}
	b = protowire.AppendBytes(protowire.AppendTag(b, metaID, protowire.BytesType), p.ID[:])
	b = protowire.AppendVarint(protowire.AppendTag(b, metaBoot, protowire.VarintType), p.Boot)
	b = protowire.AppendString(protowire.AppendTag(b, metaRPC, protowire.BytesType), p.RPC)
	b = protowire.AppendString(protowire.AppendTag(b, metaHTTP, protowire.BytesType), p.HTTP)
	b = protowire.AppendFixed64(protowire.AppendTag(b, metaHash, protowire.Fixed64Type), p.MapHash)
	if p.Moves > 0 {
		b = protowire.AppendVarint(protowire.AppendTag(b, metaMoves, protowire.VarintType), uint64(p.Moves))
	}
	if pad > 0 {
		b = protowire.AppendBytes(protowire.AppendTag(b, metaPad, protowire.BytesType), make([]byte, pad))
	}

	return b
}

func decodeMeta(b []byte) (Peer, error) {
	if len(b) == 0 || b[0] != metaV1 {
		return Peer{}, fmt.Errorf("%w: unknown format", errMeta)
	}

	var p Peer
	for b = b[1:]; len(b) > 0; {
		number, kind, n := protowire.ConsumeTag(b)
		if n < 0 {
			return Peer{}, fmt.Errorf("%w: %w", errMeta, protowire.ParseError(n))
		}

		size := protowire.ConsumeFieldValue(number, kind, b[n:])
		if size < 0 {
			return Peer{}, fmt.Errorf("%w: %w", errMeta, protowire.ParseError(size))
		}

		p.setField(number, kind, b[n:])
		b = b[n+size:]
	}

	if p.ID.IsZero() || p.Boot == 0 {
		return Peer{}, fmt.Errorf("%w: missing node ID or boot counter", errMeta)
	}
	return p, nil
}

// setField decodes one well-formed field into p. It ignores unknown fields and fields with an
// unexpected wire type.
func (p *Peer) setField(number protowire.Number, kind protowire.Type, value []byte) {
	switch {
	case number == metaID && kind == protowire.BytesType:
		if b, _ := protowire.ConsumeBytes(value); len(b) == len(p.ID) {
			copy(p.ID[:], b)
		}
	case number == metaBoot && kind == protowire.VarintType:
		p.Boot, _ = protowire.ConsumeVarint(value)
	case number == metaMoves && kind == protowire.VarintType:
		moves, _ := protowire.ConsumeVarint(value)
		p.Moves = uint32(moves)
	case number == metaRPC && kind == protowire.BytesType:
		p.RPC, _ = protowire.ConsumeString(value)
	case number == metaHTTP && kind == protowire.BytesType:
		p.HTTP, _ = protowire.ConsumeString(value)
	case number == metaHash && kind == protowire.Fixed64Type:
		p.MapHash, _ = protowire.ConsumeFixed64(value)
	}
}

// nodeName returns the memberlist name for one session of a node. Each one uses a new name. If a
// name came back at a different address, or at the same address within a second, memberlist would
// treat it as conflicting with its previous entry for a minute.
func (p Peer) nodeName() string {
	name := p.ID.String() + "-" + strconv.FormatUint(p.Boot, 10)
	if p.Moves > 0 {
		name += "-" + strconv.FormatUint(uint64(p.Moves), 10)
	}
	return name
}

// isAfter reports whether p is a later session of a node than other.
func (p Peer) isAfter(other Peer) bool {
	return p.Boot > other.Boot || p.Boot == other.Boot && p.Moves > other.Moves
}

// clusterLabel returns the memberlist label that isolates clusters on a shared network. memberlist
// discards traffic that has a different label.
func clusterLabel(cluster [16]byte) string { return "starling/" + hex.EncodeToString(cluster[:]) }
