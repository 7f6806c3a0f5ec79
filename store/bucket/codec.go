package bucket

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"starling/ring"
	"starling/store/codec"
)

// ErrMalformed means that the input is not a valid encoding of a registry.
var ErrMalformed = errors.New("bucket: malformed registry")

// A registry is encoded as protobuf fields in ascending order, with zero values omitted. The
// encoding is used on the wire and on disk, and testdata/registry.golden pins it. New record fields
// must use higher field numbers, which older builds preserve.
//
// A new mode, a new consistency level or a higher limit is not backward compatible, because older
// builds would reject the whole registry. Such a change must be gated by a feature. See
// state.FeaturesOf.
func (reg *Registry) code(c *codec.Codec) {
	codec.List(c, 1, (*[]Record)(reg), MaxMerged, codeRecord)
}

// codeRecord describes a record. [Record.Validate] has the limits of its fields.
func codeRecord(c *codec.Codec, r *Record) {
	p := &r.Properties
	c.CutUnknown(&r.extra, func(num protowire.Number) bool { return num <= 29 })
	c.Text(1, &r.Name, math.MaxInt)
	codec.Number(c, 2, &r.Incarnation, math.MaxUint64)
	c.Flag(3, &r.Declared)
	codec.Number(c, 4, &r.Version, math.MaxUint64)
	c.Exact(5, r.Writer[:])
	codec.Number(c, 6, &p.Mode, math.MaxUint8)
	c.Text(7, &p.Level, math.MaxInt)
	codec.Number(c, 8, &p.R, math.MaxUint32)
	codec.Number(c, 9, &p.W, math.MaxUint32)
	codec.Number(c, 10, &p.TTL, math.MaxUint64)
	codec.Number(c, 11, &p.MaxSiblings, math.MaxUint32)
	codec.Number(c, 12, &p.MaxValueBytes, math.MaxUint64)
	c.ID(13, (*ring.NodeID)(&r.ClosedBy))
	codec.Number(c, 14, &p.Sloppy, math.MaxUint8)
	codec.Number(c, 15, &r.Era, math.MaxUint64)
	codec.Number(c, 16, &p.Changes, math.MaxUint64)
	codec.Number(c, 17, &r.Feed, math.MaxUint64)
	c.Flag(18, &p.MultiBatch)
	codec.Optional(c, 19, &r.Link, codeLink)
	codec.Number(c, 20, &r.FeedRestart, math.MaxUint64)
	c.Text(21, &p.PartitionDelimiter, math.MaxInt)
	c.Flag(22, &r.RefusesWrites)
	codec.Embedded(c, 23, (*firstVersions)(r.versions[:]), firstVersions.append, decodeFirstVersions)
	c.Flag(24, &r.isFeedForced)
	c.Text(25, (*string)(&p.Indexes), math.MaxInt)
	codec.Number(c, 26, &p.MaxBytes, math.MaxUint64)
	codec.Number(c, 27, &r.DroppedW, math.MaxUint32)
	c.Text(28, &p.Table, math.MaxInt)
	codec.Optional(c, 29, &r.versions[numFirstVersions], codePropertyVersion)
	c.AppendUnknown(r.extra)
}

// codeLink describes a link. It does not preserve unknown fields, so [Decode] rejects them.
func codeLink(c *codec.Codec, l *Link) {
	codec.Number(c, 1, &l.Number, math.MaxUint64)
	codec.Number(c, 2, &l.ID, math.MaxUint64)
	c.Text(3, (*string)(&l.Sites), math.MaxInt)
	codec.Number(c, 4, &l.Revision, math.MaxUint64)
	c.Flag(5, &l.IsInviting)
	c.Flag(6, &l.IsAnonymous)
	c.Flag(7, &l.IsPaused)
	c.Text(8, &l.paused, math.MaxInt)
	codec.Number(c, 9, &l.Shards, math.MaxUint8)
	c.ID(10, (*ring.NodeID)(&l.Invitation.Nonce))
	codec.Number(c, 11, &l.Invitation.IssuedMS, math.MaxUint64)
	codec.Number(c, 12, &l.Invitation.For, math.MaxUint64)
	c.Flag(13, &l.Invitation.IsRenewal)
	c.Flag(14, &l.Invitation.IsAnonymous)
	codec.Number(c, 15, &l.Inviter, math.MaxUint64)
	c.Text(16, &l.trusted, math.MaxInt)
	codec.Number(c, 17, &l.Inherited.To, math.MaxUint64)
	c.Text(18, &l.Inherited.Seed, math.MaxInt)
}

func codePropertyVersion(c *codec.Codec, v *propertyVersion) {
	codec.Number(c, 1, &v.change, math.MaxUint64)
	codec.Number(c, 2, &v.writer, math.MaxUint32)
}

// firstVersions holds the versions in field 23.
type firstVersions [numFirstVersions]propertyVersion

// append appends the change and the writer of each version as varints, unless all are zero.
func (vs firstVersions) append(dst []byte) []byte {
	if vs == (firstVersions{}) {
		return dst
	}

	for _, v := range vs {
		dst = binary.AppendUvarint(dst, v.change)
		dst = binary.AppendUvarint(dst, uint64(v.writer))
	}
	return dst
}

func decodeFirstVersions(b []byte) (vs firstVersions, _ error) {
	in := bytes.NewReader(b)
	for i := range vs {
		change, changeErr := binary.ReadUvarint(in)
		writer, writerErr := binary.ReadUvarint(in)
		if err := cmp.Or(changeErr, writerErr); err != nil {
			return vs, fmt.Errorf("version of property %d: %w", i, err)
		}
		vs[i] = propertyVersion{change, uint32(writer)}
	}

	return vs, nil
}

// Append appends the registry's encoding to dst. An empty registry encodes to zero bytes.
func (reg Registry) Append(dst []byte) []byte {
	if len(reg) == 0 {
		return dst // Most members have no prepared changes, and the codec would escape to the heap.
	}

	c := codec.Encoder(dst, slices.Grow)
	reg.code(&c)
	return c.Output()
}

func (r Record) append(dst []byte) []byte {
	c := codec.Encoder(dst, slices.Grow)
	codeRecord(&c, &r)
	return c.Output()
}

// Decode is the inverse of [Registry.Append]. It returns an error wrapping [ErrMalformed] if b is
// not a canonical encoding or the registry exceeds a limit. The result does not alias b, and is nil
// if b is empty.
func Decode(b []byte) (Registry, error) {
	var g Registry
	c := codec.Decoder(b)
	g.code(&c)

	err := c.End()
	if err == nil {
		err = g.Validate()
	}

	// Re-encode the registry to detect non-canonical versions of properties, and the unknown fields
	// of the registry or a link. Those cannot be preserved, because this build does not know how to
	// merge them.
	if err == nil && !bytes.Equal(g.Append(make([]byte, 0, len(b))), b) {
		err = fmt.Errorf("encoding is not canonical")
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrMalformed, err)
	}

	return g, nil
}
