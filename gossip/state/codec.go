package state

import (
	"bytes"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"

	"starling/store/bucket"
)

// A map is encoded as a format byte followed by protobuf fields in ascending order, with zero
// values omitted. The encoding is used on the wire and on disk, and testdata/map.golden pins it.
// New member or settings fields must use higher field numbers, which older builds preserve. Any
// other change must be gated by a required feature (see [Map.Require]).
const formatV1 = 1

const (
	mapSettings = 1 // message
	mapMember   = 2 // message, repeated, ascending by ID
	mapBuckets  = 3 // message, encoded by package bucket
	mapRequired = 4 // varint

	settingsCluster     = 1 // 16 bytes
	settingsPartitions  = 2 // varint
	settingsReplicas    = 3 // varint
	settingsHashVersion = 4 // varint
	settingsSecret      = 5 // 32 bytes

	memberID        = 1  // 16 bytes
	memberName      = 2  // string
	memberRPC       = 3  // string
	memberHTTP      = 4  // string
	memberGossip    = 5  // string
	memberZone      = 6  // string
	memberWeight    = 7  // varint
	memberState     = 8  // varint
	memberBoot      = 9  // varint
	memberVersion   = 10 // varint
	memberInSync    = 11 // bytes
	memberEpoch     = 12 // varint
	memberSuccessor = 13 // 16 bytes
	// Field 14 is reserved, because the golden file uses it to test unknown fields.
	memberForced = 15 // varint, 1
	// bytes: for each start, an 8-byte version and a 4-byte token, big-endian
	memberStarts           = 16
	memberSavedEpoch       = 17 // varint
	memberFeatures         = 18 // varint
	memberLost             = 19 // varint
	memberAccepted         = 20 // varint
	memberInDoubt          = 21 // bytes
	memberInDoubtAt        = 22 // varint
	memberPrepared         = 23 // message, encoded by package bucket
	memberBehind           = 24 // bytes
	memberBehindAt         = 25 // varint
	memberBehindAccepted   = 26 // varint
	memberBootstrapping    = 27 // bytes
	memberBootstrapVersion = 28 // varint
	memberRestored         = 29 // string
)

// Append appends the map's encoding to dst.
func (m Map) Append(dst []byte) []byte {
	m.encode(func(part []byte) { dst = append(dst, part...) })
	return dst
}

// encode passes the map's encoding to write in small chunks. write must not retain them.
func (m Map) encode(write func([]byte)) {
	part := []byte{formatV1}
	if !m.Settings.IsZero() {
		part = appendBytes(part, mapSettings, m.Settings.append(nil))
	}
	write(part)
	var record []byte
	for _, r := range m.Members {
		record = r.append(record[:0])
		part = appendBytes(part[:0], mapMember, record)
		write(part)
	}
	if len(m.Buckets) > 0 {
		write(appendBytes(part[:0], mapBuckets, m.Buckets.Append(nil)))
	}
	write(appendNumber(part[:0], mapRequired, uint64(m.Required)))
}

func (s Settings) append(dst []byte) []byte {
	dst = appendBytes(dst, settingsCluster, s.Cluster[:])
	dst = appendNumber(dst, settingsPartitions, uint64(s.Partitions))
	dst = appendNumber(dst, settingsReplicas, uint64(s.Replicas))
	dst = appendNumber(dst, settingsHashVersion, uint64(s.HashVersion))
	dst = appendBytes(dst, settingsSecret, s.Secret[:])
	return append(dst, s.extra...)
}

func (r Member) append(dst []byte) []byte {
	dst = appendBytes(dst, memberID, r.ID[:])
	dst = appendText(dst, memberName, r.Name)
	dst = appendText(dst, memberRPC, r.RPC)
	dst = appendText(dst, memberHTTP, r.HTTP)
	dst = appendText(dst, memberGossip, r.Gossip)
	dst = appendText(dst, memberZone, r.Zone)
	dst = appendNumber(dst, memberWeight, uint64(r.Weight))
	dst = appendNumber(dst, memberState, uint64(r.State))
	dst = appendNumber(dst, memberBoot, r.Boot)
	dst = appendNumber(dst, memberVersion, r.Version)
	if len(r.InSync) > 0 {
		dst = appendBytes(dst, memberInSync, r.InSync)
	}
	dst = appendNumber(dst, memberEpoch, r.Epoch)
	if !r.Successor.IsZero() {
		dst = appendBytes(dst, memberSuccessor, r.Successor[:])
	}
	if r.Forced {
		dst = appendNumber(dst, memberForced, 1)
	}
	if len(r.Starts) > 0 {
		dst = appendBytes(dst, memberStarts, appendStarts(nil, r.Starts))
	}
	dst = appendNumber(dst, memberSavedEpoch, r.SavedEpoch)
	dst = appendNumber(dst, memberFeatures, uint64(r.Features))
	dst = appendNumber(dst, memberLost, r.Losses.Lost)
	dst = appendNumber(dst, memberAccepted, r.Losses.Accepted)
	if len(r.Losses.InDoubt) > 0 {
		dst = appendBytes(dst, memberInDoubt, r.Losses.InDoubt)
	}
	dst = appendNumber(dst, memberInDoubtAt, r.Losses.InDoubtAt)
	if len(r.Prepared) > 0 {
		dst = appendBytes(dst, memberPrepared, r.Prepared.Append(nil))
	}
	if len(r.Losses.Behind) > 0 {
		dst = appendBytes(dst, memberBehind, r.Losses.Behind)
	}
	dst = appendNumber(dst, memberBehindAt, r.Losses.BehindAt)
	dst = appendNumber(dst, memberBehindAccepted, r.Losses.BehindAccepted)
	if len(r.Bootstrapping) > 0 {
		dst = appendBytes(dst, memberBootstrapping, r.Bootstrapping)
	}
	dst = appendNumber(dst, memberBootstrapVersion, r.BootstrapVersion)
	dst = appendText(dst, memberRestored, r.Restored)
	return append(dst, r.extra...)
}

func appendBytes(dst []byte, field protowire.Number, b []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(dst, field, protowire.BytesType), b)
}

func appendText(dst []byte, field protowire.Number, s string) []byte {
	if s == "" {
		return dst
	}
	return protowire.AppendString(protowire.AppendTag(dst, field, protowire.BytesType), s)
}

func appendNumber(dst []byte, field protowire.Number, n uint64) []byte {
	if n == 0 {
		return dst
	}
	return protowire.AppendVarint(protowire.AppendTag(dst, field, protowire.VarintType), n)
}

// Decode is the inverse of [Map.Append]. It returns [ErrMalformed] if b is not a canonical encoding
// or the map exceeds a limit, and [ErrNewerRelease] if the map requires a feature that is not in
// [Supported]. The result does not alias b.
func Decode(b []byte) (Map, error) {
	if err := checkRequired(b); err != nil {
		return Map{}, err
	}
	m, err := decode(b)
	if err != nil {
		return Map{}, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	return m, nil
}

func decode(b []byte) (Map, error) {
	switch {
	case len(b) == 0:
		return Map{}, fmt.Errorf("input is empty")
	case len(b) > MaxMapBytes:
		return Map{}, fmt.Errorf("%d bytes exceed the limit of %d", len(b), MaxMapBytes)
	case b[0] != formatV1:
		return Map{}, fmt.Errorf("unsupported format %d: this build reads format %d", b[0], formatV1)
	}
	var m Map
	extra, err := eachField(b[1:], m.decodeField)
	if err != nil {
		return Map{}, err
	}
	if extra != "" {
		// Unknown top-level fields cannot be preserved, because this build does not know how to
		// merge them.
		return Map{}, fmt.Errorf("unknown map-wide field")
	}
	if err := m.checkLimits(); err != nil {
		return Map{}, err
	}
	// Re-encode the map to detect non-canonical input, such as fields that are out of order,
	// duplicated, zero or padded.
	if !bytes.Equal(m.Append(make([]byte, 0, len(b))), b) {
		return Map{}, fmt.Errorf("encoding is not canonical")
	}
	return m, nil
}

func (m *Map) decodeField(f field) error {
	switch f.number {
	case mapSettings:
		return m.Settings.decode(f.bytes)
	case mapMember:
		var r Member
		if err := r.decode(f.bytes); err != nil {
			return fmt.Errorf("member %d: %w", len(m.Members), err)
		}
		if n := len(m.Members); n > 0 && m.Members[n-1].ID.Compare(r.ID) >= 0 {
			return fmt.Errorf("member %d: not in ascending order", n)
		}
		if len(m.Members) == MaxRecords {
			return ErrTooManyMembers
		}
		m.Members = append(m.Members, r)
		return nil
	case mapBuckets:
		var err error
		m.Buckets, err = bucket.Decode(f.bytes)
		return err
	case mapRequired:
		m.Required = Features(f.value)
		return f.checkKind(protowire.VarintType)
	}
	return errUnknown
}

func (s *Settings) decode(b []byte) error {
	extra, err := eachField(b, func(f field) error {
		switch f.number {
		case settingsCluster:
			return f.fixed(s.Cluster[:])
		case settingsPartitions:
			return f.number32(&s.Partitions)
		case settingsReplicas:
			return f.number32(&s.Replicas)
		case settingsHashVersion:
			return f.number32(&s.HashVersion)
		case settingsSecret:
			return f.fixed(s.Secret[:])
		}
		return errUnknown
	})
	s.extra = extra
	if err == nil && len(extra) > MaxExtraBytes {
		err = fmt.Errorf("unknown settings fields are too large: %d bytes", len(extra))
	}
	if err == nil && s.Cluster == [16]byte{} {
		err = fmt.Errorf("settings have no cluster ID")
	}
	return err
}

func (r *Member) decode(b []byte) error {
	extra, err := eachField(b, func(f field) error {
		switch f.number {
		case memberID:
			return f.fixed(r.ID[:])
		case memberName:
			return f.text(&r.Name)
		case memberRPC:
			return f.text(&r.RPC)
		case memberHTTP:
			return f.text(&r.HTTP)
		case memberGossip:
			return f.text(&r.Gossip)
		case memberZone:
			return f.text(&r.Zone)
		case memberWeight:
			return f.number32(&r.Weight)
		case memberState:
			// Clamp to 255 so that a large value cannot wrap to a valid state. Validate rejects it.
			r.State = Lifecycle(min(f.value, 255))
			return f.checkKind(protowire.VarintType)
		case memberBoot:
			r.Boot = f.value
			return f.checkKind(protowire.VarintType)
		case memberVersion:
			r.Version = f.value
			return f.checkKind(protowire.VarintType)
		case memberInSync:
			r.InSync = bytes.Clone(f.bytes)
			return f.checkKind(protowire.BytesType)
		case memberEpoch:
			r.Epoch = f.value
			return f.checkKind(protowire.VarintType)
		case memberSuccessor:
			return f.fixed(r.Successor[:])
		case memberForced:
			r.Forced = f.value != 0 // decode's canonical encoding check rejects values above 1
			return f.checkKind(protowire.VarintType)
		case memberStarts:
			var err error
			r.Starts, err = decodeStarts(f.bytes)
			return err
		case memberSavedEpoch:
			r.SavedEpoch = f.value
			return f.checkKind(protowire.VarintType)
		case memberLost:
			r.Losses.Lost = f.value
			return f.checkKind(protowire.VarintType)
		case memberAccepted:
			r.Losses.Accepted = f.value
			return f.checkKind(protowire.VarintType)
		case memberInDoubtAt:
			r.Losses.InDoubtAt = f.value
			return f.checkKind(protowire.VarintType)
		case memberInDoubt:
			r.Losses.InDoubt = bytes.Clone(f.bytes)
			return f.checkKind(protowire.BytesType)
		case memberPrepared:
			var err error
			r.Prepared, err = bucket.Decode(f.bytes)
			return err
		case memberBehind:
			r.Losses.Behind = bytes.Clone(f.bytes)
			return f.checkKind(protowire.BytesType)
		case memberBehindAt:
			r.Losses.BehindAt = f.value
			return f.checkKind(protowire.VarintType)
		case memberBehindAccepted:
			r.Losses.BehindAccepted = f.value
			return f.checkKind(protowire.VarintType)
		case memberBootstrapping:
			r.Bootstrapping = bytes.Clone(f.bytes)
			return f.checkKind(protowire.BytesType)
		case memberBootstrapVersion:
			r.BootstrapVersion = f.value
			return f.checkKind(protowire.VarintType)
		case memberRestored:
			return f.text(&r.Restored)
		case memberFeatures:
			r.Features = Features(f.value)
			return f.checkKind(protowire.VarintType)
		}
		return errUnknown
	})
	if err != nil {
		return err
	}
	r.extra = extra
	return r.Validate()
}

// field is one decoded protobuf field. Depending on kind, either value or bytes is set.
type field struct {
	number protowire.Number
	kind   protowire.Type
	value  uint64
	bytes  []byte
}

// errUnknown is returned by a field decoder for a field number that this build does not recognize.
var errUnknown = errors.New("unknown field")

func (f field) checkKind(kind protowire.Type) error {
	if f.kind != kind {
		return fmt.Errorf("field %d has wire type %d, want %d", f.number, f.kind, kind)
	}
	return nil
}

func (f field) fixed(dst []byte) error {
	if len(f.bytes) != len(dst) {
		return fmt.Errorf("field %d has %d bytes, want %d", f.number, len(f.bytes), len(dst))
	}
	copy(dst, f.bytes)
	return f.checkKind(protowire.BytesType)
}

func (f field) text(dst *string) error {
	*dst = string(f.bytes)
	return f.checkKind(protowire.BytesType)
}

func (f field) number32(dst *uint32) error {
	if f.value > 1<<32-1 {
		return fmt.Errorf("field %d: value %d does not fit in 32 bits", f.number, f.value)
	}
	*dst = uint32(f.value)
	return f.checkKind(protowire.VarintType)
}

// eachField calls decode for each field in b. It returns the raw encoding of the fields for which
// decode returned errUnknown.
func eachField(b []byte, decode func(field) error) (extra string, err error) {
	var unknown strings.Builder
	for len(b) > 0 {
		number, kind, n := protowire.ConsumeTag(b)
		if n < 0 {
			return "", protowire.ParseError(n)
		}
		size := protowire.ConsumeFieldValue(number, kind, b[n:])
		if size < 0 {
			return "", protowire.ParseError(size)
		}
		raw := b[:n+size]
		f := field{number: number, kind: kind}
		switch kind {
		case protowire.VarintType:
			f.value, _ = protowire.ConsumeVarint(b[n:])
		case protowire.BytesType:
			f.bytes, _ = protowire.ConsumeBytes(b[n:])
		}
		b = b[len(raw):]
		switch err := decode(f); {
		case err == errUnknown:
			unknown.Write(raw)
		case err != nil:
			return "", err
		}
	}
	return unknown.String(), nil
}
