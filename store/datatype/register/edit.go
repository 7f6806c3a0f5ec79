package register

import (
	"encoding/binary"
	"errors"
	"fmt"

	"starling/store/datatype/redisvalue"
	"starling/store/object"
	"starling/store/varint"
)

// An Edit is the [Evaluator] of a Redis command. Sets and hashes are stored as documents, because a
// register never merges them.
type Edit redisvalue.Edit

// Evaluate implements [Evaluator].
func (e *Edit) Evaluate(_ object.Sibling, d Draft) (s object.Sibling, r Report, err error) {
	edit := (*redisvalue.Edit)(e)
	v, edited, err := edit.ApplyPlain(d.Redis(), d.NowMS)
	r.Edited = edited
	if errors.Is(err, redisvalue.ErrUnchanged) {
		err = ErrUnchanged
	}
	if err != nil {
		return s, r, err
	}

	switch {
	case v.Kind == redisvalue.None:
		return object.Sibling{Tombstone: true}, r, nil
	case e.Verb == redisvalue.Expire:
		s = d.value
	default:
		s.ContentType, s.Value = v.Document()
		d.Documents.Remember(s, v)
	}

	s.ExpiresMS = v.ExpiresMS
	s.IsExpiryDefault = v.IsExpiryDefault
	if d.MaxBytes > 0 && len(s.Value) > d.MaxBytes && edit.CanGrow() {
		err = fmt.Errorf("%w: %d bytes including the existing fields, the limit is %d",
			object.ErrTooLarge, len(s.Value), d.MaxBytes)
	}
	return s, r, err
}

// Keep implements [Evaluator].
func (*Edit) Keep(r Report) []byte {
	if len(r.Edited.Old) > MaxResultBytes {
		return nil
	}

	kept := []byte{0}
	if r.Edited.Existed {
		kept[0] = 1
	}
	return append(binary.AppendVarint(kept, r.Edited.N), r.Edited.Old...)
}

// Recall implements [Evaluator].
func (*Edit) Recall(kept, _ []byte) (r Report, _ error) {
	if len(kept) == 0 {
		return r, ErrResultLost
	}

	d := varint.NewReader(kept[1:])
	r.Edited.Existed, r.Edited.N = kept[0] == 1, d.Varint()
	r.Edited.Old = d.Rest()
	return r, nil
}

// Redis returns the current value as Redis commands see it. The result must not be modified.
func (d *Draft) Redis() redisvalue.Value { return d.Documents.Read(d.value) }
