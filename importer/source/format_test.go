package source

import (
	"bytes"
	"compress/gzip"
	"slices"
	"testing"

	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/encoding/unicode"
)

func gzipped(content []byte) []byte {
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	must(z.Write(content))
	must(0, z.Close())
	return b.Bytes()
}

func TestDumpsAsPeopleSaveThem(t *testing.T) {
	for name, open := range map[string]func(string) Source{
		"redis/mixed.rdb":    func(path string) Source { return Redis{Path: path} },
		"etcd/v3.7.snap":     func(path string) Source { return Etcd{Path: path} },
		"consul/export.json": func(path string) Source { return Consul{Path: path} },
		"consul/state.snap":  func(path string) Source { return Consul{Path: path} },
		"dynamodb/scan.json": func(path string) Source { return DynamoDB{Path: path, Key: []string{"id", "n"}} },
	} {
		clean := sample(name)
		variants := [][]byte{gzipped(clean)}
		if identify(clean) == formatJSON {
			windows := bytes.ReplaceAll(clean, []byte("\n"), []byte("\r\n"))
			utf16 := must(unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().Bytes(windows))
			variants = append(variants, slices.Concat([]byte("\ufeff"), windows), utf16, gzipped(utf16))
		}

		want := describe(readAll(t, open(temp(t, clean))))
		for i, variant := range variants {
			if got := describe(readAll(t, open(temp(t, variant)))); got != want {
				t.Errorf("variant %d of %s has the records\n%s", i, name, got)
			}
		}
		wantError(t, open(temp(t, variants[0][:len(variants[0])-4])), "gzip file is truncated")
	}

	pages := temp(t, []byte("[{\"Item\":{\"id\":{\"S\":\"caf\xe9\"}}}]"))
	got := readAll(t, DynamoDB{Path: pages, Bucket: "b", Key: []string{"id"}, Encoding: charmap.Windows1252})
	if !hasValue(got["b/café"], `{"id":{"S":"café"}}`) {
		t.Errorf("an array of pages in Windows-1252 has the records\n%s", describe(got))
	}
}

func TestUnsupportedFileIsNamed(t *testing.T) {
	for content, want := range map[string]string{
		"PK\x03\x04...":                     "zip archive",
		"\x28\xb5\x2f\xfd...":               "zstd",
		"id;name\r\n1;Ada\r\n":              "CSV",
		"<?xml version=\"1.0\"?>":           "XML",
		string(gzipped([]byte("PAR1"))):     "Parquet",
		string(sample("consul/state.snap")): "--from consul",
	} {
		path := temp(t, []byte(content))
		for _, s := range []Source{Redis{Path: path}, Etcd{Path: path}, DynamoDB{Path: path}} {
			wantError(t, s, want)
		}
	}

	wantError(t, Consul{Path: "testdata/etcd/v3.7.snap"}, "--from etcd")
	wantError(t, Etcd{Path: "testdata/redis/mixed.rdb"}, "--from redis")
	wantError(t, Redis{Path: "testdata/dynamodb/scan.json"}, "is JSON")
	wantError(t, Consul{Path: temp(t, []byte("[\x00]\x00"))}, "--encoding UTF-16LE")
}

func TestRedisReportsWhatModulesHaveSaved(t *testing.T) {
	const expiry, metadata = "\xfc\x00\xd8\xc3\x2c\xbb\x03\x00\x00", "\xf3\x01CLAS\x02\x07\x05\x04blue\x00"
	got := readAll(t, dumpWithoutChecksum(t, "REDIS0013"+expiry+metadata+"\x00\x01a\x01x"+"\x00\x01b\x01y"))
	a, b := got["b/a"], got["b/b"]
	if !hasValue(a, "x") || a.Expires.Unix() != 4102444800 || !hasNote(a, LeftOut) || b.Notes != nil {
		t.Errorf("a key with metadata and its successor are\n%s", describe(got))
	}

	for values, want := range map[string]Outcome{"\x02\x00": Skipped, "\x02\x01\x05\x03idx": LeftOut} {
		var notes []Note
		must(0, dumpWithoutChecksum(t, "REDIS0013\xf7\x01\x02\x02"+values+"\x00").Read(t.Context(),
			func(r Record) error {
				notes = append(notes, r.Notes...)
				return nil
			}))
		if len(notes) != 1 || notes[0].Outcome != want {
			t.Errorf("the module's values %q have the notes %v, want the outcome %q", values, notes, want)
		}
	}
}
