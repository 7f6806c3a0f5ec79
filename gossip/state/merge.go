package state

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"unicode"
	"unicode/utf8"

	"starling/ring"
	"starling/store/bucket"
)

// Merge is the map that knows all that a and b know: of each record the furthest State, the highest Epoch, the
// Successor of the highest ID, the mark of a forced removal if either has it, the latest of all Starts, the highest Saved, and
// the owner's latest Version; of the buckets what [bucket.Merge] says; and the features that either requires.
// Two contents under one Version, which only a copied data directory can produce, are settled by comparing their
// bytes. Zero settings take the other's; others must be equal, else ErrForeignCluster or ErrSettings. Merge is
// idempotent, commutative and associative. The result shares memory with a and b.
func Merge(a, b Map) (Map, error) {
	s, err := mergeSettings(a.Settings, b.Settings)
	if err != nil {
		return Map{}, err
	}
	m := Map{Settings: s, Members: mergeMembers(a.Members, b.Members), Buckets: bucket.Merge(a.Buckets, b.Buckets), Required: a.Required | b.Required}
	if err := m.check(); err != nil {
		return Map{}, err
	}
	return m, nil
}

func mergeSettings(a, b Settings) (Settings, error) {
	switch {
	case a == b || b.IsZero():
		return a, nil
	case a.IsZero():
		return b, nil
	case a.Cluster != b.Cluster:
		return Settings{}, fmt.Errorf("%w: one side is of cluster %x, the other of cluster %x: "+
			"correct the join addresses, or start the node that should move with an empty data directory",
			ErrForeignCluster, a.Cluster, b.Cluster)
	default:
		return Settings{}, fmt.Errorf("%w: cluster %x has %s on one side and %s on the other: "+
			"start the node that is wrong with an empty data directory and the settings of the cluster",
			ErrSettings, a.Cluster, a.terms(b), b.terms(a))
	}
}

// terms lists what differs from o. The secret is only named.
func (s Settings) terms(o Settings) string {
	var list []byte
	add := func(differs bool, format string, args ...any) {
		if !differs {
			return
		}
		if len(list) > 0 {
			list = append(list, ", "...)
		}
		list = fmt.Appendf(list, format, args...)
	}
	add(s.Partitions != o.Partitions, "%d partitions", s.Partitions)
	add(s.Replicas != o.Replicas, "%d replicas", s.Replicas)
	add(s.HashVersion != o.HashVersion, "hash version %d", s.HashVersion)
	add(s.Secret != o.Secret, "one secret")
	add(s.extra != o.extra, "%d bytes of settings of a newer release", len(s.extra))
	return string(list)
}

// mergeMembers zips two sorted lists.
func mergeMembers(a, b []Member) []Member {
	merged := make([]Member, 0, max(len(a), len(b)))
	for len(a) > 0 && len(b) > 0 {
		switch c := a[0].ID.Compare(b[0].ID); {
		case c < 0:
			merged, a = append(merged, a[0].normal()), a[1:]
		case c > 0:
			merged, b = append(merged, b[0].normal()), b[1:]
		default:
			merged, a, b = append(merged, mergeMember(a[0], b[0])), a[1:], b[1:]
		}
	}
	for _, r := range slices.Concat(a, b) {
		merged = append(merged, r.normal())
	}
	if len(merged) == 0 {
		return nil
	}
	return merged
}

func mergeMember(a, b Member) Member {
	r := a
	if compareOwned(a, b) < 0 {
		r = b
	}
	r.State, r.Epoch = max(a.State, b.State), max(a.Epoch, b.Epoch)
	r.Forced = a.Forced || b.Forced
	r.Losses.Lost, r.Losses.Accepted = max(a.Losses.Lost, b.Losses.Lost), max(a.Losses.Accepted, b.Losses.Accepted)
	r.Losses.BehindAccepted = max(a.Losses.BehindAccepted, b.Losses.BehindAccepted)
	r.Starts, r.Saved = mergeStarts(a.Starts, b.Starts), max(a.Saved, b.Saved)
	if r.Successor = a.Successor; r.Successor.Compare(b.Successor) < 0 {
		r.Successor = b.Successor
	}
	return r.normal()
}

// compareOwned orders two versions of the owner-written part of one record. The settled bits come last: a removal
// drops them, and must not change the order of what is left, or Merge would not be associative.
func compareOwned(a, b Member) int {
	if c := cmp.Compare(a.Version, b.Version); c != 0 {
		return c
	}
	if c := compareLabels(a, b); c != 0 {
		return c
	}
	return bytes.Compare(a.Settled, b.Settled)
}

// compareLabels orders the owner-written fields other than Version and Settled.
func compareLabels(a, b Member) int {
	return cmp.Or(
		cmp.Compare(a.Boot, b.Boot),
		cmp.Compare(a.Name, b.Name),
		cmp.Compare(a.RPC, b.RPC),
		cmp.Compare(a.HTTP, b.HTTP),
		cmp.Compare(a.Gossip, b.Gossip),
		cmp.Compare(a.Zone, b.Zone),
		cmp.Compare(a.Weight, b.Weight),
		cmp.Compare(a.Features, b.Features),
		cmp.Compare(a.Losses.DoubtedAt, b.Losses.DoubtedAt),
		bytes.Compare(a.Losses.Doubted, b.Losses.Doubted),
		bytes.Compare(a.Prepared.Append(nil), b.Prepared.Append(nil)),
		cmp.Compare(a.Losses.BehindAt, b.Losses.BehindAt),
		bytes.Compare(a.Losses.Behind, b.Losses.Behind),
		cmp.Compare(a.FillingAt, b.FillingAt),
		bytes.Compare(a.Filling, b.Filling),
		cmp.Compare(a.extra, b.extra),
	)
}

// Bounds of a map.
const (
	// MaxRecords is the number of records, removed members included. Members that are not removed are bounded by
	// ring.MaxMembers.
	MaxRecords = 4096
	// MaxNameBytes bounds Name and Zone.
	MaxNameBytes = 128
	// MaxAddressBytes bounds RPC, HTTP and Gossip.
	MaxAddressBytes = 220
	// MaxExtraBytes bounds the unknown fields of one record, and of the settings.
	MaxExtraBytes = 4096
	// MaxBoot bounds the boot counter, so that Boot<<32|n fits in 64 bits.
	MaxBoot = 1<<32 - 1
	// MaxMapBytes bounds the encoding of a map.
	MaxMapBytes = 32 << 20
)

// Validate is ErrSettings if this build cannot serve a cluster with these settings.
func (s Settings) Validate() error {
	switch {
	case s.IsZero():
		return fmt.Errorf("%w: there are none: create a cluster or join one", ErrSettings)
	case s.Cluster == [16]byte{}:
		return fmt.Errorf("%w: the cluster ID is zero", ErrSettings)
	case s.HashVersion != HashVersion:
		return fmt.Errorf("%w: cluster %x hashes keys by version %d, this build knows version %d: run a release that knows it",
			ErrSettings, s.Cluster, s.HashVersion, HashVersion)
	case len(s.extra) > MaxExtraBytes:
		return fmt.Errorf("%w: %d bytes of unknown settings, at most %d", ErrSettings, len(s.extra), MaxExtraBytes)
	}
	if err := s.Ring().Validate(); err != nil {
		return fmt.Errorf("%w: %w", ErrSettings, err)
	}
	return nil
}

// Validate is ErrInvalid if a field of the record is out of bounds.
func (r Member) Validate() error {
	if r.ID.IsZero() {
		return fmt.Errorf("%w: a record without a node ID", ErrInvalid)
	}
	if err := r.check(); err != nil {
		return fmt.Errorf("%w: record of %v: %w", ErrInvalid, r.ID, err)
	}
	return nil
}

func (r Member) check() error {
	for _, f := range []struct {
		what, text string
		maxBytes   int
	}{
		{"name", r.Name, MaxNameBytes},
		{"zone", r.Zone, MaxNameBytes},
		{"RPC address", r.RPC, MaxAddressBytes},
		{"HTTP address", r.HTTP, MaxAddressBytes},
		{"gossip address", r.Gossip, MaxAddressBytes},
	} {
		if err := checkText(f.text, f.maxBytes); err != nil {
			return fmt.Errorf("%s %w", f.what, err)
		}
	}
	switch {
	case r.Weight < 1 || r.Weight > ring.MaxWeight:
		return fmt.Errorf("weight %d: want 1 to %d", r.Weight, ring.MaxWeight)
	case !r.State.Valid():
		return fmt.Errorf("unknown state %d", r.State)
	case r.Boot > MaxBoot:
		return fmt.Errorf("boot counter %d: at most %d", r.Boot, uint64(MaxBoot))
	case len(r.extra) > MaxExtraBytes:
		return fmt.Errorf("%d bytes of unknown fields: at most %d", len(r.extra), MaxExtraBytes)
	case r.Settled.end() > ring.MaxPartitions:
		return fmt.Errorf("settled partition %d: at most %d partitions", r.Settled.end()-1, ring.MaxPartitions)
	case len(r.Filling) > ring.MaxPartitions/8:
		return fmt.Errorf("filling more than %d partitions", ring.MaxPartitions)
	case max(len(r.Losses.Doubted), len(r.Losses.Behind)) > ring.MaxPartitions/8:
		return fmt.Errorf("doubts about more than %d partitions", ring.MaxPartitions)
	case len(r.Settled) != len(r.Settled.trim()):
		return fmt.Errorf("settled bits end in zero bytes")
	case r.State == Removed && len(r.Settled) > 0:
		return fmt.Errorf("removed, but with settled partitions")
	case r.State == Removed && (len(r.Starts) > 0 || r.Saved > 0):
		return fmt.Errorf("removed, but with starts or a saved epoch")
	case r.State != Removed && !r.Successor.IsZero():
		return fmt.Errorf("replaced by %v, but not removed", r.Successor)
	case r.State != Removed && r.Forced:
		return fmt.Errorf("removed by force, but not removed")
	case r.Successor == r.ID:
		return fmt.Errorf("replaced by itself")
	}
	return cmp.Or(r.Prepared.Validate(), checkStarts(r.Starts))
}

func checkText(s string, maxBytes int) error {
	if len(s) > maxBytes {
		return fmt.Errorf("has %d bytes: at most %d", len(s), maxBytes)
	}
	if !utf8.ValidString(s) {
		return fmt.Errorf("is not UTF-8")
	}
	for _, c := range s {
		if unicode.IsControl(c) {
			return fmt.Errorf("has a control character")
		}
	}
	return nil
}

// check is ErrTooManyMembers or ErrTooManyBuckets for a map beyond its bounds.
func (m Map) check() error {
	if len(m.Members) > MaxRecords {
		return fmt.Errorf("%w: %d records, removed ones included: at most %d", ErrTooManyMembers, len(m.Members), MaxRecords)
	}
	live := 0
	for _, r := range m.Members {
		if r.State != Removed {
			live++
		}
	}
	if live > ring.MaxMembers {
		return fmt.Errorf("%w: %d: at most %d", ErrTooManyMembers, live, ring.MaxMembers)
	}
	if len(m.Buckets) > bucket.MaxMerged {
		return fmt.Errorf("%w: %d that are declared or were dropped: at most %d", ErrTooManyBuckets, len(m.Buckets), bucket.MaxMerged)
	}
	return nil
}

const (
	// MaxStarts bounds the starts that a record lists. A copy of a data directory is found out by a member that was away for
	// fewer starts than that.
	MaxStarts = 8

	startBytes = 8 + 4
)

// Start is a start of a member's store that others have heard of.
type Start struct {
	// Version is the last that the member wrote under it. Its upper half is the boot counter.
	Version uint64
	// Token is random, for two copies of a data directory count the same starts.
	Token uint32
}

// order has the latest start first. Two versions of one start are equal.
func (s Start) order(o Start) int {
	return cmp.Or(cmp.Compare(o.Version>>32, s.Version>>32), cmp.Compare(o.Token, s.Token))
}

// mergeStarts is the latest of all starts in a and b, each with its last Version.
func mergeStarts(a, b []Start) []Start {
	if slices.Equal(a, b) {
		return a
	}
	all := slices.Concat(a, b)
	slices.SortFunc(all, func(s, o Start) int { return cmp.Or(s.order(o), cmp.Compare(o.Version, s.Version)) })
	all = slices.CompactFunc(all, func(s, o Start) bool { return s.order(o) == 0 })
	return all[:min(len(all), MaxStarts)]
}

// Heard is the record with its Version entered as one of the start that the token stands for. The member enters a start
// before anybody hears of it, and each Version under it.
func (r Member) Heard(token uint32) Member {
	r.Starts = mergeStarts(r.Starts, []Start{{Version: r.Version, Token: token}})
	return r
}

// Began says whether the record lists the start that the token stands for.
func (r Member) Began(token uint32) bool {
	return slices.ContainsFunc(r.Starts, func(s Start) bool { return s.Token == token && s.Version>>32 == r.Boot })
}

// LostTime compares what a map from elsewhere has of a member with mine, the map in the member's own data directory. The
// directory saves everything before others hear of it; so if they know more, it is an older copy, or another copy has been
// in use. The answer says what they know, "" if that is nothing. How often the directory was started does not matter.
func LostTime(mine, theirs Map, id ring.NodeID) string {
	here, _ := mine.Member(id)
	there, known := theirs.Member(id)
	if !known {
		return ""
	}
	for _, s := range there.Starts {
		if !here.wrote(s) {
			return fmt.Sprintf("start %d, change %d", s.Version>>32, uint32(s.Version))
		}
	}
	if there.Saved > mine.Epoch() {
		return fmt.Sprintf("epoch %d, where it has %d, and keys may have been purged since", there.Saved, mine.Epoch())
	}
	return ""
}

// wrote says whether a start, up to its Version, is one of the record's own. Those older than a full list were dropped
// from it.
func (r Member) wrote(s Start) bool {
	i, found := slices.BinarySearchFunc(r.Starts, s, Start.order)
	if found {
		return s.Version <= r.Starts[i].Version
	}
	return i == MaxStarts
}

// Witness is the map with a note that these members have saved a map with this epoch.
func (m Map) Witness(epoch uint64, ids []ring.NodeID) Map {
	m.Members = slices.Clone(m.Members)
	for i, r := range m.Members {
		if r.State != Removed && r.Saved < epoch && slices.Contains(ids, r.ID) {
			m.Members[i].Saved = epoch
		}
	}
	return m
}

func appendStarts(dst []byte, starts []Start) []byte {
	for _, s := range starts {
		dst = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(dst, s.Version), s.Token)
	}
	return dst
}

func decodeStarts(b []byte) ([]Start, error) {
	if len(b) == 0 || len(b)%startBytes != 0 || len(b) > MaxStarts*startBytes {
		return nil, fmt.Errorf("list of starts of %d bytes", len(b))
	}
	var starts []Start
	for ; len(b) > 0; b = b[startBytes:] {
		starts = append(starts, Start{Version: binary.BigEndian.Uint64(b), Token: binary.BigEndian.Uint32(b[8:])})
	}
	return starts, nil
}

// checkStarts refuses a list that no merge makes.
func checkStarts(starts []Start) error {
	if len(starts) > MaxStarts {
		return fmt.Errorf("%d starts: at most %d", len(starts), MaxStarts)
	}
	for i := 1; i < len(starts); i++ {
		if starts[i-1].order(starts[i]) >= 0 {
			return fmt.Errorf("start %d is not older than the one before it", i)
		}
	}
	return nil
}
