package archive

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"starling/store/object"
)

// PartBytes is the size, before compression, at which a part is full.
const PartBytes = 4 << 20

// Part is a file of objects, as one manifest sees it.
type Part struct {
	Name string `json:"name"`
	// HeadBytes is the size of its index in the file, and FileBytes that of the file.
	HeadBytes int `json:"head"`
	FileBytes int `json:"file"`
	// Dead has a bit for each key, by position, that has changed or gone since.
	Dead []byte `json:"dead,omitempty"`
}

// Counts reports whether the key at a position belongs to the backup.
func (p *Part) Counts(i int) bool { return i/8 >= len(p.Dead) || p.Dead[i/8]>>(i%8)&1 == 0 }

// Strike takes the key at a position out of the backup. It changes Dead in place.
func (p *Part) Strike(i int) {
	p.Dead = append(p.Dead, make([]byte, max(0, i/8+1-len(p.Dead)))...)
	p.Dead[i/8] |= 1 << (i % 8)
}

// Item is what a part's index says of one object.
type Item struct {
	// Bucket is the stored name.
	Bucket, Key string
	Hash        uint64
	Bytes       int
	// Deleted: it has tombstones alone.
	Deleted bool
}

// Size is about what the item takes in a part, before compression.
func (it Item) Size() int { return 8 + len(it.Bucket) + len(it.Key) + it.Bytes }

// Builder gathers the objects of a part. The zero Builder is empty.
//
// The head of a part is the number of items, their hashes, and then for each the bucket, the key,
// and twice the size plus one if it is deleted. The body is the objects, in their own encoding.
type Builder struct {
	hashes, names, objects []byte
}

// Add appends an object that is not absent.
func (b *Builder) Add(ref object.Ref, o object.Object) Item {
	start := len(b.objects)
	b.objects = o.Append(b.objects)
	it := Item{Bucket: ref.Bucket, Key: ref.Key, Hash: o.Hash(ref.Bucket, ref.Key), Bytes: len(b.objects) - start,
		Deleted: !slices.ContainsFunc(o.Siblings, func(s object.Sibling) bool { return !s.Tombstone })}
	b.hashes = binary.BigEndian.AppendUint64(b.hashes, it.Hash)
	b.names = protowire.AppendString(protowire.AppendString(b.names, it.Bucket), it.Key)
	b.names = protowire.AppendVarint(b.names, uint64(it.Bytes)<<1|protowire.EncodeBool(it.Deleted))
	return it
}

// Bytes is the size of what was added.
func (b *Builder) Bytes() int { return len(b.hashes) + len(b.names) + len(b.objects) }

func (b *Builder) index() []byte {
	return slices.Concat(protowire.AppendVarint(nil, uint64(len(b.hashes)/8)), b.hashes, b.names)
}

// WritePart writes a part of the run with that ID, and empties the builder.
func (a *Archive) WritePart(ctx context.Context, id string, b *Builder) (Part, error) {
	p := Part{Name: fmt.Sprintf("%s-%d", id, a.parts.Add(1))}
	name := parts.file(p.Name)
	content := a.seal(nil, name, head, b.index())
	p.HeadBytes = len(content)
	content = a.seal(content, name, body, b.objects)
	p.FileBytes = len(content)
	*b = Builder{b.hashes[:0], b.names[:0], b.objects[:0]}
	return p, a.put(ctx, name, content)
}

var errIndex = errors.New("its index is malformed")

func decodeIndex(b []byte) ([]Item, error) {
	count, n := protowire.ConsumeVarint(b)
	if n < 0 || count > uint64(len(b)-n)/8 {
		return nil, errIndex
	}
	items, hashes, names := make([]Item, count), b[n:], b[n+8*int(count):]
	for i := range items {
		it := &items[i]
		for _, text := range []*string{&it.Bucket, &it.Key} {
			if *text, n = protowire.ConsumeString(names); n < 0 {
				return nil, errIndex
			}
			names = names[n:]
		}
		size, n := protowire.ConsumeVarint(names)
		if n < 0 || size>>1 > maxSectionBytes {
			return nil, errIndex
		}
		it.Hash, it.Bytes, it.Deleted, names = binary.BigEndian.Uint64(hashes[8*i:]), int(size>>1), size&1 == 1, names[n:]
	}
	return items, nil
}

// Index reads all items of a part, those that no longer count too, and none of its objects.
func (a *Archive) Index(ctx context.Context, p Part) ([]Item, error) {
	name := parts.file(p.Name)
	index, err := a.readHead(ctx, name, p.HeadBytes)
	if err != nil {
		return nil, err
	}
	items, err := decodeIndex(index)
	if err != nil {
		return nil, damaged(name, err)
	}
	return items, nil
}

// Objects reads and checks a whole part, and returns the objects that count. Their Refs have no
// partition.
func (a *Archive) Objects(ctx context.Context, p Part) ([]object.Entry, error) {
	name := parts.file(p.Name)
	index, objects, err := a.read(ctx, name)
	if err != nil {
		return nil, err
	}
	items, err := decodeIndex(index)
	if err != nil {
		return nil, damaged(name, err)
	}
	entries := make([]object.Entry, 0, len(items))
	for i, it := range items {
		if it.Bytes > len(objects) {
			return nil, damaged(name, errIndex)
		}
		o, err := object.Decode(objects[:it.Bytes:it.Bytes])
		if err != nil || o.Hash(it.Bucket, it.Key) != it.Hash {
			return nil, damaged(name, fmt.Sprintf("object %d is not what the index says", i))
		}
		if objects = objects[it.Bytes:]; p.Counts(i) {
			entries = append(entries, object.Entry{Ref: object.Ref{Bucket: it.Bucket, Key: it.Key}, Object: o})
		}
	}
	return entries, nil
}

// Condemn marks a part as damaged, so that no later backup inherits it.
func (a *Archive) Condemn(ctx context.Context, p Part) error {
	return a.put(ctx, condemned.file(p.Name), nil)
}

// Inventory is the sizes of the files among a target's parts.
type Inventory map[string]int64

// Inventory lists the parts, and reads none.
func (a *Archive) Inventory(ctx context.Context) (Inventory, error) { return a.list(ctx, parts.folder) }

// Check returns a [BadFile] error for a part that is missing, has the wrong size, or was condemned.
func (in Inventory) Check(p Part) error {
	size, listed := in[p.Name+parts.suffix]
	switch _, marked := in[p.Name+condemned.suffix]; {
	case !listed:
		return fmt.Errorf("%s %w", parts.file(p.Name), ErrMissing)
	case marked:
		return damaged(parts.file(p.Name), "it has failed a verification")
	case size != int64(p.FileBytes):
		return damaged(parts.file(p.Name), fmt.Sprintf("it has %d bytes instead of %d", size, p.FileBytes))
	}
	return nil
}
