package gossip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/prometheus/client_golang/prometheus"

	"starling/gossip/state"
	"starling/internal/certs"
	"starling/ring"
)

// Errors returned by this package. They are wrapped with details and, where possible, a remedy.
var (
	// ErrStaleDataDir means that other members have information about this node that its data
	// directory lacks. Either the directory is an old copy, or another copy of it has been in use.
	ErrStaleDataDir = errors.New("gossip: stale data directory")
	// ErrRemoved means that this node has been permanently removed from the cluster.
	ErrRemoved = errors.New("gossip: this node was removed from the cluster")
	// ErrDataDirUnverified means that this node cannot change its record yet, because it has not
	// verified its data directory against another member's map.
	ErrDataDirUnverified = errors.New("gossip: no established member has been reached since startup")
	// ErrUnknownMember means that the member is not in the cluster map.
	ErrUnknownMember = errors.New("gossip: no such member")
	// ErrStopped means that [Gossip.Run] has not started or has already stopped.
	ErrStopped = errors.New("gossip: not running")
	// ErrOptions means that an option is missing or invalid.
	ErrOptions = errors.New("gossip: invalid options")
)

// Exchanger sends this node's map to the peer at rpcAddr (host:port) and returns the result of the
// peer's [Gossip.Merge]. It must be safe for concurrent use.
//
// The exchange must fail if the peer is not node, unless node is [AnyNode]. Addresses move between
// machines, so a response from a member's address proves nothing about that member.
type Exchanger interface {
	Exchange(ctx context.Context, node ring.NodeID, rpcAddr string, local state.Map) (remote state.Map, err error)
}

// AnyNode is the zero ID. It directs an exchange to whichever node is listening at an address.
var AnyNode ring.NodeID

// Transport carries memberlist's packets and streams. The simulator and the lab supply their own
// implementations.
type Transport = memberlist.Transport

// Packet is a datagram received by a [Transport].
type Packet = memberlist.Packet

// Default values for [Options].
const (
	DefaultRejoinInterval   = 5 * time.Second
	DefaultExchangeInterval = 10 * time.Second
	DefaultRenewInterval    = time.Minute
)

const (
	exchangeTimeout = 5 * time.Second // The time limit for one exchange.
	leaveTimeout    = time.Second     // The time limit for the shutdown notification when Run ends.
)

// Options configure a [Gossip].
type Options struct {
	// Self is this node's record for the current start: its ID, Boot and currently configured
	// labels (Name, addresses, Zone and Weight). State and InSync are used only if Map has no
	// record for the ID, and a zero State then means Joining. If Gossip is empty or has port 0, it
	// is filled in from the bound address.
	Self state.Member
	// Replace, if not zero, is a stopped member whose ring slot this node takes over when it joins.
	// One saved change adds this node and removes that member. It has no effect on later starts.
	Replace ring.NodeID
	// LostLog indicates that the node's store may have lost acknowledged writes. If it is set, the
	// first record that this start publishes clears all in-sync bits. See [state.Map.WithLogLoss].
	LostLog bool
	// Map is the most recently saved map, or the result of [Join] or [state.NewCluster]. It must
	// have settings.
	Map state.Map
	// Save persists a map. It is called synchronously for every change, and never concurrently.
	Save func(state.Map) error
	// Exchanger exchanges full maps with peers.
	Exchanger Exchanger
	// Offer exchanges deltas with peers. If it is nil, full maps are sent regardless of their size.
	Offer OfferFunc
	// Identify requests the identity of the node at an address. If it is nil, a seed cannot verify
	// this node's data directory while the cluster has a member that is not established yet.
	Identify func(ctx context.Context, addr string) (Identity, error)
	// Seeds optionally lists the configured join addresses, in the format of JoinOptions.Addrs.
	// They are contacted while no peer is alive, so that a cluster can reconnect after all of its
	// members have changed addresses.
	Seeds []string
	// Lookup resolves host names. If it is nil, gossip addresses are resolved by the system, and
	// the Exchanger receives the names of seeds.
	Lookup LookupFunc

	// Bind is the host:port to listen on for TCP and UDP. Port 0 selects a free port. Bind is
	// ignored if Transport is set.
	Bind string
	// Transport optionally replaces the real network. If it is set, Self.Gossip is required.
	Transport Transport

	// Security controls whether gossip is encrypted and whether unencrypted gossip is rejected. At
	// any level above certs.Off, Keys must contain a key.
	Security certs.Level
	Keys     *Keyring

	// RejoinInterval is the mean interval between attempts to reconnect to down members.
	// ExchangeInterval is the mean interval between exchanges with a random peer. Zero selects the
	// default.
	RejoinInterval, ExchangeInterval time.Duration
	// RenewInterval controls how often this node republishes its record. The mean interval is
	// RenewInterval times the number of members, so the cluster as a whole sees one renewal per
	// RenewInterval at any size. Renewals ensure that a copy of the data directory made before the
	// last renewal is rejected, even if nothing else has changed. Zero selects the default.
	RenewInterval time.Duration

	// Logger may be nil, which disables logging.
	Logger *slog.Logger
	// Metrics may be nil.
	Metrics prometheus.Registerer
}

// withDefaults validates the options and fills in default values.
func (o Options) withDefaults() (Options, error) {
	switch {
	case o.Save == nil || o.Exchanger == nil:
		return o, fmt.Errorf("%w: Save and Exchanger are required", ErrOptions)
	case o.Security != certs.Off && (o.Keys == nil || o.Keys.ring.GetPrimaryKey() == nil):
		return o, fmt.Errorf("%w: Keys must contain a key when Security is enabled", ErrOptions)
	case o.Self.Boot == 0:
		return o, fmt.Errorf("%w: Self.Boot must not be 0", ErrOptions)
	case o.Transport != nil && o.Self.Gossip == "":
		return o, fmt.Errorf("%w: Self.Gossip is required when Transport is set", ErrOptions)
	case o.RejoinInterval < 0 || o.ExchangeInterval < 0 || o.RenewInterval < 0:
		return o, fmt.Errorf("%w: intervals must not be negative", ErrOptions)
	}

	if err := o.Map.Settings.Validate(); err != nil {
		return o, err
	}
	if err := checkAddrs(o.Seeds); err != nil {
		return o, err
	}

	o.RejoinInterval = cmp.Or(o.RejoinInterval, DefaultRejoinInterval)
	o.ExchangeInterval = cmp.Or(o.ExchangeInterval, DefaultExchangeInterval)
	o.RenewInterval = cmp.Or(o.RenewInterval, DefaultRenewInterval)
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	return o, nil
}
