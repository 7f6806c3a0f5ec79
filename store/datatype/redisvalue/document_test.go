package redisvalue

import (
	"bytes"
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"starling/store/object"
)

func marshal(v any) []byte {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	_ = e.Encode(v)
	return bytes.TrimSpace(b.Bytes())
}

// Earlier exports hold the output of encoding/json, and an import compares documents byte by byte.
func TestDocumentHasTheBytesOfEarlierReleases(t *testing.T) {
	texts := map[string]string{"": "", "\"\\/": "<&>", "\x00\b\f\n\x1f\x7f": "é😀", "\u2028": "\u2029 \u2014"}

	hash, set := Value{Kind: Hash}, Value{Kind: Set}
	var members []string
	for name, value := range texts {
		hash.Fields = sortFields(append(hash.Fields, Field{name, []byte(value)}))
	}
	for _, f := range hash.Fields {
		set.Fields, members = append(set.Fields, Field{Name: f.Name}), append(members, f.Name)
	}
	binary := Value{Kind: Hash, Fields: []Field{{"a", []byte("1")}, {"\xff", []byte("2")}}}

	for want, v := range map[string]Value{
		string(marshal(texts)):          hash,
		string(marshal(members)):        set,
		`{"/w==":"Mg==","YQ==":"MQ=="}`: binary,
	} {
		contentType, body := v.Document()
		if string(body) != want {
			t.Errorf("the document is %s, want %s", body, want)
		}
		if got := ReadPlain(object.Sibling{ContentType: contentType, Value: body}); !reflect.DeepEqual(got, v) {
			t.Errorf("%s is read as %v", body, got)
		}
	}
}

func TestDocumentMayBeUntidyButNotMalformed(t *testing.T) {
	repeated := "[" + strings.Repeat(`"b",`, 3*MaxFields) + `"a"]`
	for body, want := range map[string]string{
		` [ "b" , "\u0061", "b" ] `:  `["a","b"]`,
		repeated:                     `["a","b"]`,
		"{\"b\":\"1\",\n\"a\":\"\"}": `{"a":"","b":"1"}`,

		`[]`: "", `{}`: "", `["a"`: "", `["a",]`: "", `["a"}`: "", `["a",1]`: "", `["a",[]]`: "", `["a"][]`: "",
		`{"a"}`: "", `{"a":1}`: "", `{"a":"1",}`: "", `{"a":"1","\u0061":"1"}`: "",
	} {
		s := object.Sibling{ContentType: map[bool]string{true: hashType, false: setType}[body[0] == '{']}
		s.Value = []byte(body)

		got := []byte(nil)
		if Check(s.ContentType, s.Value) == nil {
			_, got = ReadPlain(s).Document()
		}
		if string(got) != want {
			t.Errorf("%.40s is read as %q, want %q", body, got, want)
		}
	}
}

func TestAmbiguousDocumentIsRejected(t *testing.T) {
	for _, tc := range []struct{ contentType, body, want string }{
		{setType, `["a","caf\udce9"]`, `at "/1"`},
		{hashType, `{"a":"1","a":"2"}`, `at "/a"`},
		{hashType, "{\"a\":\"\xff\"}", `at "/a"`},
	} {
		if err := Check(tc.contentType, []byte(tc.body)); err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("Check(%q) = %v, want %q", tc.body, err, tc.want)
		}
	}
}
