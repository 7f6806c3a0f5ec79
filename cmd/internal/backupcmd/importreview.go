package backupcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"starling/client"
	"starling/internal/words"
	"starling/store/datatype"
	"starling/store/datatype/crdt"
	"starling/tools/importer"
)

// An importReview finds the ways in which an import of JSON lines changes the meaning of its data.
// It sees every line of the input once, in a dry run too.
type importReview struct {
	// bucket is nil if its properties could not be fetched.
	bucket *client.Bucket
	keys   *keyLog
	// changes counts the lines that are affected for each reason, in the order of their discovery.
	changes []*importChange
	// wholeDigits has an element for each part of a key after its partition key. It is the length
	// of the whole part of the first number in that position, or 0.
	wholeDigits []int
	// previousLine is the number of the last line that was added.
	previousLine int64
}

// importChange describes the lines of an import whose meaning changes for one reason.
type importChange struct {
	Reason    string `json:"reason"`
	Lines     int64  `json:"lines"`
	FirstLine int64  `json:"first_line"`
}

func (c *importChange) String() string {
	return fmt.Sprintf("%s, starting with line %d: %s", words.Count(c.Lines, "line"), c.FirstLine, c.Reason)
}

// add reviews a line. isFurtherSibling is true if the line adds a sibling to the previous one.
func (r *importReview) add(op client.Op, line int64, isFurtherSibling bool) error {
	if r.bucket != nil {
		r.checkProperties(op, line, isFurtherSibling)
		r.checkOrder(op.Key, line)
	}

	r.previousLine = line
	if isFurtherSibling {
		return nil
	}
	return r.keys.add(op.Key, line)
}

// addEarlierLines reviews the lines that an interrupted import has already written.
func (r *importReview) addEarlierLines(ctx context.Context, input io.Reader) error {
	lines := newLineReader(input, 0, 0)
	for missing, lastKey := 0, ""; ctx.Err() == nil; {
		op, siblings, _, err := lines.nextRecord()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("read the lines that were already imported: %w", err)
		}

		isFurtherSibling := missing > 0 && siblings > 1 && op.Key == lastKey
		if !isFurtherSibling {
			missing = siblings
		}

		missing, lastKey = missing-1, op.Key
		if err := r.add(op, lines.lines, isFurtherSibling); err != nil {
			return err
		}
	}

	return context.Cause(ctx)
}

// checkProperties notes what a line needs and the bucket lacks.
func (r *importReview) checkProperties(op client.Op, line int64, isFurtherSibling bool) {
	p := &r.bucket.Properties
	switch {
	case isFurtherSibling && p.Conflicts != "siblings":
		r.note(r.previousLine, "only the newest sibling is kept, because the bucket lacks --conflicts siblings")
	case datatype.IsTypedMap(op.ContentType): // IsDocument is true for a map too.
		if p.Conflicts != "map" {
			r.note(line, "a map becomes a plain value, because the bucket lacks --conflicts map")
		}
	case crdt.IsDocument(op.ContentType) && !importer.ServesRedis(p.Conflicts):
		r.note(line,
			"a Redis set or hash becomes a plain value, because the bucket lacks --conflicts linearizable or redis")
	}

	if op.TTL == 0 && p.TTL > 0 {
		r.note(line, "a value without a ttl will expire according to the bucket's ttl")
	}
	if len(op.Meta) > 0 && p.Conflicts == "counter" {
		r.note(line, "metadata is dropped, because a counter has none")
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

func (r *importReview) note(line int64, reason string) {
	for _, c := range r.changes {
		if c.Reason == reason {
			c.Lines++
			return
		}
	}
	r.changes = append(r.changes, &importChange{Reason: reason, Lines: 1, FirstLine: line})
}

// finish returns the number of distinct keys, and all changes.
func (r *importReview) finish() (keys int64, _ []*importChange, _ error) {
	repeats, err := r.keys.findRepeats()
	keys = r.keys.count - repeats.count
	if repeats.count == 0 {
		return keys, r.changes, err
	}

	replaced := &importChange{
		Reason: fmt.Sprintf("a later line has the same key and replaces it (line %d), which leaves %s",
			repeats.laterLine, words.Count(keys, "distinct key")),
		Lines:     repeats.count,
		FirstLine: repeats.firstLine,
	}
	return keys, append([]*importChange{replaced}, r.changes...), err
}
