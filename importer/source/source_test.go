package source

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"crypto/md5"
	"encoding/base64"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

var update = flag.Bool("update", false, "rewrite the golden files")

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func sample(name string) []byte { return must(os.ReadFile(filepath.Join("testdata", name))) }

func write(t *testing.T, path string, content []byte) string {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, content, 0o600)); err != nil {
		t.Fatal(err)
	}
	return path
}

func temp(t *testing.T, content []byte) string {
	return write(t, filepath.Join(t.TempDir(), "dump"), content)
}

// readAll returns the records by "bucket/key", or by "bucket" if they have neither key nor value.
func readAll(t *testing.T, s Source) map[string]Record {
	t.Helper()
	all := map[string]Record{}
	err := s.Read(t.Context(), func(r Record) error {
		name := r.Bucket.Name + "/" + r.Key
		if r.Key == "" && r.Values == nil {
			name = r.Bucket.Name
		}
		if all[name].Values != nil {
			t.Errorf("%q occurs twice", name)
		}
		all[name] = r
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	return all
}

// wantError returns the number of records that came before the error.
func wantError(t *testing.T, s Source, text string) (records int) {
	t.Helper()
	err := s.Read(t.Context(), func(Record) error { records++; return nil })
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got the error %v, want one with %q", err, text)
	}
	return records
}

func describe(records map[string]Record) (text string) {
	for _, name := range slices.Sorted(maps.Keys(records)) {
		r := records[name]
		text += fmt.Sprintf("%.40q, %s\n", name, r.Bucket.Mode)
		if !r.Expires.IsZero() {
			text += fmt.Sprintln("\texpires", r.Expires.UnixMilli())
		}

		for _, v := range r.Values {
			text += fmt.Sprintf("\t%d bytes %#.160q %q %v\n", len(v.Data), v.Data, v.ContentType, v.Meta)
		}

		for _, n := range r.Notes {
			text += fmt.Sprintf("\t%q\n", n)
		}
	}

	return text
}

func golden(t *testing.T, name, got string) {
	t.Helper()
	if *update {
		write(t, filepath.Join("testdata", name), []byte(got))
	}
	if got != string(sample(name)) {
		t.Errorf("this differs from %s:\n%s", name, got)
	}
}

// expectation is a line of an .ndjson file.
type expectation struct {
	DB          uint64
	Key, Value  any
	KeyBase64   []byte `json:"key_base64"`
	ValueBase64 []byte `json:"value_base64"`
	Type        string
	ExpiresMS   int64  `json:"expires_at_ms"`
	LeftOut     string `json:"left_out"`
	Lease       int64  `json:"lease_ttl_s"`
	Flags       json.Number
	Locked      bool
}

func (e expectation) key() string   { return fmt.Sprint(cmp.Or(e.Key, any(string(e.KeyBase64)))) }
func (e expectation) value() string { return fmt.Sprint(cmp.Or(e.Value, any(string(e.ValueBase64)))) }

func decode[T any](b []byte) (v T) {
	d := json.NewDecoder(bytes.NewReader(b))
	d.UseNumber()
	must(0, d.Decode(&v))
	return v
}

// compare checks that a source has exactly the keys of an .ndjson file, and the others.
func compare(t *testing.T, s Source, file string, matches func(expectation, Record) bool, others ...string) {
	t.Helper()
	records := readAll(t, s)
	for line := range bytes.Lines(sample(file)) {
		want := decode[expectation](line)
		if parts, ok := want.Key.([]any); ok {
			want.Key = fmt.Sprintf("%s/%s", strings.ReplaceAll(parts[0].(string), "/", "%2F"), parts[1])
		}
		name := database("b", want.DB).Name + "/" + want.key()
		if !matches(want, records[name]) {
			t.Errorf("%v: got %swant %.300s", s, describe(map[string]Record{name: records[name]}), line)
		}
		delete(records, name)
	}

	for _, name := range others {
		if !hasNote(records[name], LeftOut) {
			t.Errorf("%v: %q is not said to be left out", s, name)
		}
		delete(records, name)
	}

	if len(records) > 0 {
		t.Errorf("%v also has %s", s, describe(records))
	}
}

func hasValue(r Record, value string) bool {
	return len(r.Values) == 1 && string(r.Values[0].Data) == value
}

func hasNote(r Record, o Outcome) bool {
	return slices.ContainsFunc(r.Notes, func(n Note) bool { return n.Outcome == o })
}

func TestEtcd(t *testing.T) {
	for _, s := range []Etcd{
		{"testdata/etcd/v3.4.snap", "b", false},
		{"testdata/etcd/v3.7.snap", "b", false},
		{"testdata/etcd/v3.7.snap", "b", true},
	} {
		compare(t, s, "etcd/expected.ndjson", func(want expectation, r Record) bool {
			if s.SkipLeased && want.Lease > 0 {
				return r.Values == nil && hasNote(r, Skipped)
			}
			return hasValue(r, want.value()) && r.TTL == time.Duration(want.Lease)*time.Second &&
				hasNote(r, Changed) == (want.Lease > 0)
		})
	}
}

func TestConsul(t *testing.T) {
	same := func(want expectation, r Record) bool {
		return hasValue(r, want.value()) && r.Values[0].Meta["consul-flags"] == string(want.Flags)
	}

	for _, skip := range []bool{false, true} {
		compare(t, Consul{Path: "testdata/consul/state.snap", Bucket: "b", SkipLeased: skip}, "consul/expected.ndjson",
			func(want expectation, r Record) bool {
				if skip && want.Locked {
					return r.Values == nil && hasNote(r, Skipped)
				}
				return same(want, r) && hasNote(r, Changed) == want.Locked
			})
	}

	compare(t, Consul{Path: "testdata/consul/export.json", Bucket: "b", SkipLeased: false},
		"consul/expected.ndjson", func(want expectation, r Record) bool {
			return want.KeyBase64 != nil || same(want, r)
		}, "b/bad\uFFFD")
	wantError(t, Consul{Path: "testdata/consul/export.json", Bucket: "b", SkipLeased: true}, "snapshot")

	for export, text := range map[string]string{
		`[]`:              "token",
		`[{"key":"a"}`:    "truncated",
		`[{"key":"a"}][]`: "unexpected data after",
		`{}`:              "another format",
	} {
		wantError(t, Consul{Path: temp(t, []byte(export))}, text)
	}

	spaces := readAll(t, Consul{
		Bucket: "b",
		Path:   temp(t, []byte(`[{"key":"a","namespace":"default"},{"key":"a","namespace":"team"}]`)),
	})
	if !hasValue(spaces["b/a"], "") || !hasValue(spaces["b.team/a"], "") {
		t.Errorf("two namespaces: %s", describe(spaces))
	}
}

// exportOfScan lays the items of the sample out as AWS documents an export to S3.
func exportOfScan(t *testing.T) (dir string) {
	dir = t.TempDir()
	var manifest []byte
	for i, page := range slices.Collect(bytes.Lines(sample("dynamodb/scan.json"))) {
		var file bytes.Buffer
		z := gzip.NewWriter(&file)
		for _, it := range decode[struct{ Items []json.RawMessage }](page).Items {
			must(fmt.Fprintf(z, "{\"Item\":%s}\n", it))
		}

		must(0, z.Close())
		name := fmt.Sprintf("data/%d.json.gz", i)
		sum := md5.Sum(file.Bytes())
		write(t, filepath.Join(dir, name), file.Bytes())
		manifest = fmt.Appendf(manifest, `{"md5Checksum":%q,"dataFileS3Key":"AWSDynamoDB/01/%s"}`+"\n",
			base64.StdEncoding.EncodeToString(sum[:]), name)
	}

	write(t, filepath.Join(dir, "manifest-files.json"), manifest)
	return dir
}

func TestDynamoDB(t *testing.T) {
	export := exportOfScan(t)
	key := []string{"id", "n"}
	for _, path := range []string{"testdata/dynamodb/scan.json", export} {
		plain := DynamoDB{Path: path, Bucket: "b", Key: key, TTLAttribute: "expires", PlainJSON: true}
		compare(t, plain, "dynamodb/expected.ndjson",
			func(want expectation, r Record) bool {
				got := decode[map[string]any](r.Values[0].Data)
				delete(got, "id")
				delete(got, "n")
				if r.Key == "sets/1" {
					slices.Reverse(got["bytes"].([]any)) // the file sorts by base64
				}

				isChanged := slices.Contains([]string{"sets/1", "bytes/1", "empty/1", "order/-1", "order/10"}, r.Key)
				return reflect.DeepEqual(got, want.Value) && hasNote(r, Changed) == isChanged &&
					(r.Expires.Unix() == 4102444800) == (r.Key == "ends/1")
			})
	}

	longExpired := DynamoDB{Path: export, Bucket: "b", Key: key, TTLAttribute: "hundred", PlainJSON: true}
	if r := readAll(t, longExpired)["b/numbers/1"]; !r.Expires.IsZero() {
		t.Error("a time in 1970, which DynamoDB ignores, expires an item")
	}
	wantError(t, DynamoDB{Path: export, Key: key[:1]}, "sort key")
	wantError(t, DynamoDB{Path: export, Key: []string{"ID"}}, `"ID"`)

	for dump, text := range map[string]string{
		`{"Items":[],"LastEvaluatedKey":{}}`: "incomplete",
		`{"Keys":{},"NewImage":{}}`:          "incremental",
		`{"Items":[]`:                        "truncated",
		`$ion_1_0 {Item:{}}`:                 "Amazon Ion",
		`{"Items":[]}]`:                      "at offset 12",
		`{"Item":{"id":{"N":"x"}}}`:          "number",
		``:                                   "empty",
	} {
		wantError(t, DynamoDB{Path: temp(t, []byte(dump)), Key: key}, text)
	}
	wantError(t, DynamoDB{Path: export, Key: key, TTLAttribute: "Expires"}, "no item will expire")

	write(t, filepath.Join(export, "manifest-summary.json"), []byte(`{"exportType":"INCREMENTAL_EXPORT"}`))
	wantError(t, DynamoDB{Path: export, Key: key}, "is incremental")
	write(t, filepath.Join(export, "manifest-summary.json"), []byte(`{"itemCount":9999}`))
	wantError(t, DynamoDB{Path: export, Key: key}, "summary lists 9999")
	write(t, filepath.Join(export, "data/2.json.gz"), nil)
	if n := wantError(t, DynamoDB{Path: export, Key: key}, "2.json.gz: the checksum"); n > 0 {
		t.Errorf("%d records of a damaged export", n)
	}
}

func TestCorruptionIsDetectedBeforeFirstRecord(t *testing.T) {
	for name, open := range map[string]func(string) Source{
		"redis/mixed.rdb":   func(path string) Source { return Redis{Path: path} },
		"etcd/v3.7.snap":    func(path string) Source { return Etcd{Path: path} },
		"consul/state.snap": func(path string) Source { return Consul{Path: path} },
	} {
		whole, flipped := sample(name), sample(name)
		flipped[len(whole)*3/4] ^= 1
		for _, damaged := range [][]byte{
			flipped, whole[:len(whole)-32], slices.Concat(whole[:len(whole)-32], make([]byte, 32)), nil,
		} {
			if path := temp(t, damaged); wantError(t, open(path), path) > 0 {
				t.Errorf("%s has records, although it is damaged", name)
			}
		}
	}
}

func TestKeySet(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	keys := []string{""}
	for i := range keySetBatch {
		keys = append(keys, fmt.Sprintf("%05d", i))
	}

	long := strings.Repeat("k", 40_000)
	var got []string
	must(0, withKeySet(func(s *keySet) error {
		for _, fresh := range []bool{true, false} {
			for _, key := range append(keys, long+"1", long+"2") {
				if must(s.add([]byte(key))) != fresh {
					t.Fatalf("%.10q is new: %t", key, !fresh)
				}
			}
		}
		return s.each(func(key string) error { got = append(got, key); return nil })
	}))

	if left := must(os.ReadDir(dir)); !slices.Equal(got[:len(got)-2], keys) || len(left) > 0 {
		t.Errorf("%d keys, want %d in order; files left: %v", len(got), len(keys)+2, left)
	}
}
