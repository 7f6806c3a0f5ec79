package source

import (
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/text/encoding"

	"starling/store/strictjson"
)

// DynamoDB reads a table in DynamoDB JSON: the directory of a full export to S3, one of its data
// files, or the output of Scan. Its records are the items of a table, unless PlainJSON is set.
type DynamoDB struct {
	Path, Bucket string
	// Key names the partition key and, if the table has one, the sort key. Dumps do not record the
	// key schema.
	Key []string
	// TTLAttribute, if set, names the attribute that holds an item's expiry time.
	TTLAttribute string
	// PlainJSON converts the items to JSON objects without types, for an ordinary bucket.
	PlainJSON bool
	// SortKeyDigits, unless 0, pads a numeric sort key to this many digits, up to
	// [MaxSortKeyDigits], so that the keys keep their order. It applies only with PlainJSON.
	SortKeyDigits int
	// Table, if set, provides the table's secondary indexes and its other settings.
	Table DynamoTable
	// Encoding is the encoding of a file without a byte order mark. Nil means UTF-8.
	Encoding encoding.Encoding
}

// Read implements [Source].
func (dd DynamoDB) Read(ctx context.Context, emit func(Record) error) error {
	summary, err := dd.readSummary()
	if err != nil {
		return err
	}

	files, err := dd.files(ctx)
	if err != nil {
		return err
	}

	begin := dd.beginTable
	if dd.PlainJSON {
		begin = dd.beginPlainJSON
	}

	return withKeySet(func(seen *keySet) error {
		items, sawTTL := 0, false
		var convert itemConverter
		visit := func(it item) (err error) {
			if items == 0 {
				if convert, err = begin(it, emit); err != nil {
					return err
				}
			}

			items, sawTTL = items+1, sawTTL || it[dd.TTLAttribute].N != ""
			r, err := convert(it)
			if err != nil {
				return err
			}
			if fresh, err := seen.add([]byte(r.Key)); !fresh || err != nil {
				return cmp.Or(err,
					fmt.Errorf("two items have the key %q: check that --key includes the table's sort key", r.Key))
			}
			return emit(r)
		}

		for _, file := range files {
			err := withUnzipped(ctx, file, func(f *io.SectionReader) error {
				return dd.eachItem(ctx, f, file != dd.Path, visit)
			})
			if err != nil {
				return err
			}
		}

		if dd.TTLAttribute != "" && items > 0 && !sawTTL {
			return fmt.Errorf(
				"no item has a numeric attribute %q, so no item will expire: correct or omit --ttl-attribute, "+
					"and import again",
				dd.TTLAttribute)
		}
		if summary != nil && items != summary.ItemCount {
			return fmt.Errorf("the export has %d items, but its summary lists %d: download it again",
				items, summary.ItemCount)
		}
		if items == 0 {
			_, err = begin(nil, emit)
		}
		return err
	})
}

// An itemConverter returns the record of an item.
type itemConverter func(item) (Record, error)

// exportSummary is the file manifest-summary.json of an export.
type exportSummary struct {
	ItemCount  int
	ExportType string
}

// readSummary returns the summary of a full export, or nil if the dump has no summary.
func (dd DynamoDB) readSummary() (summary *exportSummary, _ error) {
	text, err := readJSONFile(filepath.Join(dd.Path, "manifest-summary.json"), nil)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return nil, nil
	}

	summary = new(exportSummary)
	if err := cmp.Or(err, strictjson.Explain(json.Unmarshal(text, summary, anyCase))); err != nil {
		return nil, fmt.Errorf("manifest-summary.json: %w", err)
	}
	if summary.ExportType == "INCREMENTAL_EXPORT" {
		return nil, errors.New("the export is incremental, and holds only changes: " +
			"export the table with --export-type FULL_EXPORT")
	}
	return summary, nil
}

// files returns the data files. For an export, it verifies them against the export's manifest.
func (dd DynamoDB) files(ctx context.Context) (files []string, _ error) {
	if info, err := os.Stat(dd.Path); err != nil || !info.IsDir() {
		return []string{dd.Path}, err
	}

	manifest, err := readJSONFile(filepath.Join(dd.Path, "manifest-files.json"), nil)
	if err != nil {
		return nil, fmt.Errorf("%w: specify the directory AWSDynamoDB/EXPORT-ID", err)
	}

	for d := jsontext.NewDecoder(bytes.NewReader(manifest)); ; {
		var entry struct {
			DataFileS3Key string
			MD5Checksum   []byte
		}

		switch err := decodeNext(d, &entry); {
		case err == io.EOF && files != nil:
			return files, nil
		case err != nil:
			return nil, fmt.Errorf("manifest-files.json: %w", err)
		}

		if !strings.HasSuffix(entry.DataFileS3Key, ".json.gz") {
			return nil, errors.New(
				"the export is in Amazon Ion, and not in DynamoDB JSON: export with --export-format DYNAMODB_JSON")
		}

		file := filepath.Join(dd.Path, "data", path.Base(entry.DataFileS3Key))
		err := withFile(file, func(f *io.SectionReader) error {
			h := md5.New()
			if _, err := hashBody(ctx, h, f, 0); err != nil || bytes.Equal(h.Sum(nil), entry.MD5Checksum) {
				return err
			}
			return errors.New("the checksum does not match the manifest: download the file again")
		})
		if err != nil {
			return nil, err
		}
		files = append(files, file)
	}
}

// eachItem reads a sequence or an array of objects with one "Item" or many "Items".
func (dd DynamoDB) eachItem(
	ctx context.Context, f *io.SectionReader, isPartOfExport bool, visit func(item) error,
) error {
	text, err := JSONText(interruptible{ctx, f}, dd.Encoding)
	if err != nil {
		return err
	}

	d := jsontext.NewDecoder(text)
	continued, isEmpty := false, true
	for kind := d.PeekKind(); kind != jsontext.KindInvalid; kind = d.PeekKind() {
		if kind == '[' || kind == ']' {
			err = expect(d, kind)
		} else {
			continued, err = readPage(d, visit)
		}
		if err != nil {
			return err
		}
		isEmpty = false
	}

	switch _, err := d.ReadToken(); { // PeekKind leaves its error to the next read.
	case errors.As(err, new(*jsontext.SyntacticError)):
		return fmt.Errorf("the file is damaged or in another format: %w", strictjson.Explain(err))
	case err != io.EOF:
		return err
	}

	if isEmpty && !isPartOfExport {
		return errors.New("the file is empty: the scan may have failed")
	}
	if continued {
		return errors.New("the scan is incomplete: its last page has a continuation token")
	}
	return nil
}

// readPage decodes one page token by token, because the AWS CLI joins all pages of a scan into one
// large page.
func readPage(d *jsontext.Decoder, visit func(item) error) (continued bool, err error) {
	if err := expect(d, '{'); err != nil {
		return false, err
	}

	found := false
	for d.PeekKind() != '}' {
		name, err := d.ReadToken()
		if err != nil {
			return false, strictjson.Explain(err)
		}

		switch name.String() {
		case "Items":
			found = true
			err = eachElement(d, visit)
		case "Item":
			found = true
			var it item
			if err = decodeNext(d, &it); err == nil {
				err = visit(it)
			}
		case "LastEvaluatedKey", "NextToken":
			continued = continued || d.PeekKind() != 'n'
			fallthrough
		default:
			err = strictjson.Explain(d.SkipValue())
		}

		if err != nil {
			return false, err
		}
	}

	if !found {
		return false, errors.New(`an object has neither "Item" nor "Items": use a full (not incremental) export, ` +
			`or the whole output of a scan; import plain JSON documents without --from`)
	}
	return continued, expect(d, '}')
}

type item map[string]attribute

// attribute is a DynamoDB attribute value, with exactly one field set. Numbers are kept as text
// because they can have up to 38 digits.
type attribute struct {
	S          *string
	N          number
	B          []byte
	BOOL, NULL *bool
	M          item
	L          []attribute
	SS         []string
	NS         []number
	BS         [][]byte
}

// escapePartition escapes "/" in a partition key, so that different (partition key, sort key) pairs
// never produce the same joined key.
var escapePartition = strings.NewReplacer("%", "%25", "/", "%2F")

// beginPlainJSON is like [DynamoDB.beginTable], for an ordinary bucket.
func (dd DynamoDB) beginPlainJSON(_ item, emit func(Record) error) (_ itemConverter, err error) {
	// The indexes come first, so that the nodes need not read the items again to build them.
	indexes := Record{Bucket: dd.bucket()}
	if dd.Table.addIndexes(&indexes); indexes.Indexes != nil || indexes.Notes != nil {
		err = emit(indexes)
	}

	var order orderCheck
	return func(it item) (Record, error) {
		r, err := dd.plainRecord(it)
		n := it[dd.Key[len(dd.Key)-1]].N
		if len(dd.Key) > 1 && n != "" && dd.SortKeyDigits == 0 && !order.keepsOrder(n) {
			// A second import into the same bucket would store each item under two keys.
			r.Note(Changed, "its numeric sort key sorts as text, so 10 comes before 9; "+
				"import into an empty bucket with --pad-sort-key", "")
		}
		return r, err
	}, err
}

func (dd DynamoDB) bucket() Bucket {
	b := Bucket{Origin: "DynamoDB", Name: dd.Bucket, Mode: "linearizable"}
	if len(dd.Key) > 1 {
		b.PartitionDelimiter = "/"
	}
	return b
}

func (dd DynamoDB) plainRecord(it item) (Record, error) {
	r := Record{Bucket: dd.bucket()}
	for i, name := range dd.Key {
		a := it[name]
		part := string(a.N) + string(a.B)
		if a.S != nil {
			part = *a.S
		}
		if part == "" {
			return r, missingKeyError(name)
		}

		var err error
		switch {
		case i < len(dd.Key)-1:
			part = escapePartition.Replace(part) + r.Bucket.PartitionDelimiter
		case dd.SortKeyDigits == 0:
		case a.N == "":
			err = fmt.Errorf("the sort key %q is not a number: omit --pad-sort-key", name)
		default:
			part, err = padNumber(a.N, dd.SortKeyDigits)
		}

		if err != nil {
			return r, err
		}
		r.Key += part
	}

	r.Values = jsonValue(attribute{M: it}.toJSON(&r))
	r.Expires = dd.expiry(it)
	dd.Table.noteIncompleteKeys(&r, it)
	return r, nil
}

func missingKeyError(name string) error {
	return fmt.Errorf(
		"an item has no string, number or binary named %q: --key must name the attributes of the table's key", name)
}

// expiry returns the time at which an item expires, or the zero time.
func (dd DynamoDB) expiry(it item) time.Time {
	if seconds, err := strconv.ParseFloat(string(it[dd.TTLAttribute].N), 64); err == nil && seconds > 0 {
		// DynamoDB never expires an item whose time is more than five years ago.
		if at := time.Unix(int64(min(seconds, 1<<40)), 0); at.After(time.Now().AddDate(-5, 0, 0)) {
			return at
		}
	}
	return time.Time{}
}

// toJSON returns the attribute's value without its type tag. It adds a note to r if the conversion
// loses information.
func (a attribute) toJSON(r *Record) any {
	if a.SS != nil || a.NS != nil || a.BS != nil {
		r.Note(Changed, "a set became a JSON array", "")
	}
	if a.B != nil || a.BS != nil {
		r.Note(Changed, `a binary value became a JSON object with the field "base64"`, "")
	}

	list := []any{}
	switch {
	case a.S != nil:
		return *a.S
	case a.N != "":
		return a.N
	case a.B != nil:
		return jsonBinary{a.B}
	case a.BOOL != nil:
		return *a.BOOL
	case a.NULL != nil:
		return nil
	case a.M != nil:
		object := map[string]any{}
		for name, inner := range a.M {
			object[name] = inner.toJSON(r)
		}
		return object
	case a.SS != nil: // sets are sorted, so that two dumps of one item are equal
		return slices.Sorted(slices.Values(a.SS))
	case a.NS != nil:
		return slices.Sorted(slices.Values(a.NS))
	case a.BS != nil:
		for _, b := range slices.SortedFunc(slices.Values(a.BS), bytes.Compare) {
			list = append(list, jsonBinary{b})
		}
	case a.L != nil:
		for _, inner := range a.L {
			list = append(list, inner.toJSON(r))
		}
	default:
		r.Note(LeftOut, "an attribute of an unknown type became null", "")
		return nil
	}

	return list
}
