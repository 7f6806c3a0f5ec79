package gossip

import (
	"context"
	"errors"

	"starling/gossip/state"
	"starling/internal/rpc"
	"starling/ring"
)

// smallMap is the number of records up to which a map is sent whole, and its hash announced to all. Up to there that is
// both quickest and cheap. Beyond it, a change would cost the cluster the cube of its size.
const smallMap = 16

// large reports whether a map is exchanged and spread as "Large clusters" in the package's documentation describes.
func large(m state.Map) bool { return len(m.Members) > smallMap }

// maxOffers bounds the offers of one exchange. It takes one if the maps are equal, two if not, and one more each time
// that the peer's map changes in between.
const maxOffers = 4

// Offer is the request of an abridged exchange.
type Offer struct {
	Map state.Abridged
	// AskOnly keeps the peer from merging Map, which then only tells what to leave out of the reply.
	AskOnly bool
}

// Reply answers an [Offer] with the peer's map.
type Reply struct {
	Map state.Abridged
	// Lacks reports that the offer left out something that the peer does not have. Nothing was merged, and Map has
	// only the outline to abridge the next offer by.
	Lacks bool
}

// OfferFunc takes an offer to the node at an RPC address, as [Wire.Offer] does. It is called concurrently.
type OfferFunc func(ctx context.Context, rpcAddr string, o Offer) (Reply, error)

// courier exchanges maps in as few bytes as it can. Both sides end up with the other's complete map either way, so
// nothing else depends on how it travelled.
type courier struct {
	whole Exchanger
	offer OfferFunc // may be nil
}

// exchange gives mine to the node at addr, unless askOnly is set, and returns that node's map.
func (c courier) exchange(ctx context.Context, addr string, mine *state.Outlined, askOnly bool) (state.Map, error) {
	if c.offer != nil && large(mine.Map) {
		if theirs, ok, err := c.abridged(ctx, addr, mine, askOnly); ok || err != nil {
			return theirs, err
		}
	}
	if askOnly {
		return c.whole.Exchange(ctx, addr, state.Map{Settings: mine.Map.Settings})
	}
	return c.whole.Exchange(ctx, addr, mine.Map)
}

// abridged is exchange by offers. It is false, without an error, if the maps must be sent whole after all.
func (c courier) abridged(ctx context.Context, addr string, mine *state.Outlined, askOnly bool) (theirs state.Map, ok bool, err error) {
	o := Offer{Map: mine.Brief(), AskOnly: askOnly}
	if askOnly {
		o.Map.Outline, o.Map.Rest.Settings = mine.Outline, mine.Map.Settings
	}
	for range maxOffers {
		r, err := c.offer(ctx, addr, o)
		switch {
		case errors.Is(err, rpc.ErrMethod): // an earlier release
			return state.Map{}, false, nil
		case err != nil:
			return state.Map{}, false, err
		case !r.Lacks:
			theirs, ok = mine.Expand(r.Map)
			return theirs, ok, nil
		}
		o.Map = mine.Abridge(r.Map.Outline)
	}
	return state.Map{}, false, nil
}

// answer is the other side of [courier.abridged].
func (g *Gossip) answer(ctx context.Context, o Offer, merge MergeFunc) (Reply, error) {
	theirs := state.Map{Settings: o.Map.Rest.Settings}
	if !o.AskOnly {
		mine, ok := g.current.Load().outlined, false
		if theirs, ok = mine.Expand(o.Map); !ok {
			return Reply{Map: state.Abridged{Outline: mine.Outline}, Lacks: true}, nil
		}
		if o.Map.Hash == mine.Hash {
			o.Map.Outline = mine.Outline // a brief offer has none, and the map may change before the reply
		}
	}
	if _, err := merge(ctx, theirs); err != nil {
		return Reply{}, err
	}
	merged := g.current.Load().outlined
	if merged.Hash == o.Map.Hash {
		return Reply{Map: merged.Brief()}, nil
	}
	return Reply{Map: merged.Abridge(o.Map.Outline)}, nil
}

// HandleOffer is [HandleExchange] for abridged maps.
func (g *Gossip) HandleOffer(merge MergeFunc) rpc.Handler {
	return offerMethod.Handle(func(ctx context.Context, o Offer) (Reply, error) { return g.answer(ctx, o, merge) })
}

// Offer is the [OfferFunc] of a node.
func (w Wire) Offer(ctx context.Context, addr string, o Offer) (Reply, error) {
	r, err := offerMethod.CallAt(ctx, w.Transport, addr, ring.NodeID{}, o)
	return r, foreign(err)
}

// Fetch returns the map of whichever node answers at an address, and tells that node nothing. What a large map has in
// common with known is not sent.
func (w Wire) Fetch(ctx context.Context, addr string, known *state.Outlined) (state.Map, error) {
	return courier{w, w.Offer}.exchange(ctx, addr, known, true)
}

var offerMethod = rpc.NewMethod(50, "offer", rpc.Bulk, rpc.Message(codeOffer), rpc.Message(codeReply))

func codeOffer(c *rpc.Codec, o *Offer) {
	codeAbridged(c, &o.Map)
	c.Flag(6, &o.AskOnly)
}

func codeReply(c *rpc.Codec, r *Reply) {
	codeAbridged(c, &r.Map)
	c.Flag(6, &r.Lacks)
}

func codeAbridged(c *rpc.Codec, a *state.Abridged) {
	codeMap(c, &a.Rest)
	c.Fixed(2, &a.Hash)
	rpc.Packed(c, 3, &a.Outline.Members, state.MaxRecords)
	c.Fixed(4, &a.Outline.Buckets)
	rpc.Varints(c, 5, &a.Saved, state.MaxRecords)
}
