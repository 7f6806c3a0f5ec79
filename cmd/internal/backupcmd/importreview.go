package backupcmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"starling/client"
	"starling/importer"
	"starling/internal/words"
	"starling/store/datatype"
	"starling/store/datatype/redisvalue"
)

// An importReview is the result of a first pass over the input, before anything is written. It
// finds syntax errors, and the ways in which the import changes the meaning of its data.
type importReview struct {
	// bucket is the destination. If the import will declare it, it has the exported mode.
	bucket client.Bucket
	// exported holds the properties of the exported bucket. Its mode is empty if there was none.
	exported client.BucketProperties

	// unit is as in [objectScanner], and end is the position after the last line.
	unit string
	end  inputPosition
	// hasPosition is true if the input starts with the lines that an earlier run has imported.
	hasPosition bool
	// keys counts the distinct keys.
	keys    int64
	repeats repeatedKeys
	// changes counts the lines that are affected for each reason, in the order of their discovery.
	changes []*importChange
	// wholeDigits has an element for each part of a key after its partition key. It is the length
	// of the whole part of the first number in that position, or 0.
	wholeDigits []int
}

// importChange describes the lines of an import whose meaning changes for one reason. It has no
// lines if it concerns the bucket.
type importChange struct {
	Reason    string `json:"reason"`
	Lines     int64  `json:"lines"`
	FirstLine int64  `json:"first_line"`
	// LeftOut is true if data is missing from the bucket for this reason.
	LeftOut bool `json:"left_out,omitempty"`
}

func (c *importChange) format(unit string) string {
	if c.Lines == 0 {
		return c.Reason
	}
	return fmt.Sprintf("%s, starting with %s %d: %s", words.Count(c.Lines, unit), unit, c.FirstLine, c.Reason)
}

// reviewInput reads all of the input. earlier is the position of an interrupted import.
func reviewInput(ctx context.Context, in *lineInput, b client.Bucket, earlier inputPosition) (*importReview, error) {
	r := &importReview{bucket: b, unit: "line", hasPosition: earlier.Lines == 0}
	reader, err := in.open()
	if err != nil {
		return r, err
	}

	keys := newKeyLog(keyLogLimit)
	defer keys.close()

	for ctx.Err() == nil {
		lines, err := reader.nextKey()
		r.unit = reader.objects.unit()
		if err == io.EOF {
			return r, r.finish(keys)
		} else if err != nil {
			return r, err
		}

		var content uint64
		for i, line := range lines {
			if err := r.add(line, i < len(lines)-1); err != nil {
				return r, err
			}
			content = chainHash(content, line.hash)
			r.hasPosition = r.hasPosition || line.end == earlier
		}
		if !lines[0].hasKey() {
			continue
		}
		if err := keys.add(lines[0].op.Key, content, lines[0].number); err != nil {
			return r, err
		}
	}

	return r, context.Cause(ctx)
}

// add reviews a line. isOlderSibling is true if the next line is a sibling of it.
func (r *importReview) add(line importLine, isOlderSibling bool) error {
	mode := cmp.Or(r.exported.Conflicts, line.mode)
	if line.mode != "" && line.mode != mode && !r.bucket.Declared {
		return fmt.Errorf("%s %d: the input mixes exports with conflicts=%s and conflicts=%s: "+
			"import them into separate buckets, or create the bucket first", r.unit, line.number, mode, line.mode)
	}

	if line.properties != nil {
		r.exported = *line.properties
	}
	r.exported.Conflicts = mode
	if !r.bucket.Declared && mode != "" {
		r.bucket.Properties.Conflicts = mode
	}

	r.end = line.end
	switch isTable := r.exported.Table != nil || r.bucket.Properties.Table != nil; {
	case !line.hasKey():
	case isTable && (line.op.TTL != 0 || !line.op.Expires.IsZero()):
		return fmt.Errorf("%s %d: an item of a table cannot have ttl or expires_at: "+
			"put the time into the table's attribute for time to live", r.unit, line.number)
	case isTable: // Its keys sort correctly, and nodes reject every value that is not an item.
	default:
		r.checkProperties(line, isOlderSibling)
		r.checkOrder(line.op.Key, line.number)
	}
	return nil
}

// checkProperties notes what a line needs and the bucket lacks.
func (r *importReview) checkProperties(line importLine, isOlderSibling bool) {
	p, op := &r.bucket.Properties, &line.op
	switch {
	case isOlderSibling && p.Conflicts != "siblings":
		r.note(line.number,
			"only the newest sibling is kept, because the bucket lacks --conflicts siblings").LeftOut = true
	case line.mode == "counter" && p.Conflicts != "counter":
		r.note(line.number, "a counter becomes a plain value, because the bucket lacks --conflicts counter")
	case datatype.IsTypedMap(op.ContentType): // IsDocument is true for a map too.
		if p.Conflicts != "map" {
			r.note(line.number, "a map becomes a plain value, because the bucket lacks --conflicts map")
		}
	case redisvalue.IsDocument(op.ContentType) && !importer.ServesRedis(p.Conflicts):
		r.note(line.number,
			"a Redis set or hash becomes a plain value, because the bucket lacks --conflicts linearizable or redis")
	}

	if op.TTL == 0 && op.Expires.IsZero() && p.TTL > 0 {
		r.note(line.number, "a value without a ttl will expire according to the bucket's ttl")
	}
	if len(op.Meta) > 0 && p.Conflicts == "counter" {
		r.note(line.number, "metadata is dropped, because a counter has none").LeftOut = true
	}
}

// checkOrder notes a key with a number that may sort differently from its value. It checks every
// part after the partition key, because a table can have several clustering columns.
func (r *importReview) checkOrder(key string, line int64) {
	delimiter := r.bucket.Properties.PartitionDelimiter
	if delimiter == "" {
		return
	}

	for i, part := range strings.Split(key, delimiter)[1:] {
		if i == len(r.wholeDigits) {
			r.wholeDigits = append(r.wholeDigits, 0)
		}

		unsigned, isNegative := strings.CutPrefix(part, "-")
		whole, fraction, _ := strings.Cut(unsigned, ".")
		switch {
		case whole == "" || strings.Trim(whole+fraction, "0123456789") != "":
		case isNegative:
			r.note(line, "negative numbers after the partition delimiter sort as text, so -1 comes before -2")
			return
		case r.wholeDigits[i] == 0:
			r.wholeDigits[i] = len(whole)
		case len(whole) != r.wholeDigits[i]:
			r.note(line, "numbers after the partition delimiter sort as text, so 10 comes before 9; "+
				"pad them with zeros")
			return
		}
	}
}

// note counts a line for a reason, and returns the change that has that reason.
func (r *importReview) note(line int64, reason string) *importChange {
	for _, c := range r.changes {
		if c.Reason == reason {
			c.Lines++
			return c
		}
	}

	c := &importChange{Reason: reason, Lines: 1, FirstLine: line}
	r.changes = append(r.changes, c)
	return c
}

// finish evaluates the keys of all lines.
func (r *importReview) finish(keys *keyLog) (err error) {
	r.repeats, err = keys.findRepeats()
	r.keys = keys.count - r.repeats.count
	if r.repeats.differing > 0 {
		r.changes = slices.Insert(r.changes, 0, &importChange{
			Reason: fmt.Sprintf("a later %s has the same key and replaces it (%[1]s %d), which leaves %s",
				r.unit, r.repeats.laterLine, words.Count(r.keys, "distinct key")),
			Lines:     r.repeats.differing,
			FirstLine: r.repeats.firstLine,
			LeftOut:   true,
		})
	}
	return err
}
