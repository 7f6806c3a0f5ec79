// Package rpctest supports the tests of packages that use package rpc. It checks the messages that
// they declare, and provides a [Network] in memory with faults.
package rpctest

import (
	"bytes"
	"encoding/hex"
	"errors"
	"flag"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"

	"starling/internal/rpc"
	"starling/internal/rpc/internal/wire"
	"starling/store/object"
)

// What a frame holds beside its payload, and the most that one holds.
const (
	HeaderBytes = wire.HeaderBytes
	MaxPayload  = wire.MaxPayload
)

var update = flag.Bool("update-messages", false, "write the golden files of messages")

// Message is an example of one kind of message, without its Go type.
type Message struct {
	Name   string
	Full   any // every field set
	Append func(dst []byte, m any) []byte
	Decode func(b []byte) (any, error)

	empty any
	// Earlier is an example without the fields that were added later: what a node
	// that does not know those sends.
	Earlier bool
	// NeverEmpty: one of nothing is not sent.
	NeverEmpty bool
}

// Of makes an example. Its golden file is called name.
func Of[T any](name string, full T, e rpc.Encoding[T]) Message {
	var empty T
	return Message{
		Name: name, Full: full, empty: empty,
		Append: func(dst []byte, m any) []byte { return e.Append(dst, m.(T)) },
		Decode: func(b []byte) (any, error) { return e.Decode(b) },
	}
}

// Before has examples be Earlier ones.
func Before(all ...Message) []Message {
	for i := range all {
		all[i].Earlier = true
	}
	return all
}

// Check holds the messages to what package rpc promises of them: their bytes are those
// of the golden files, nothing gets lost on the way, cuts are noticed, fields of later
// versions are skipped, and appending only reads.
func Check(t *testing.T, all []Message) {
	for _, m := range all {
		t.Run(m.Name, func(t *testing.T) {
			b := m.Append(nil, m.Full)
			Golden(t, m.Name, b)
			m.travels(t, b, m.Full)
			if !bytes.Equal(m.Append([]byte("before"), m.Full), append([]byte("before"), b...)) {
				t.Error("does not append")
			}
			if m.Earlier {
				return
			}
			m.travels(t, later(b), m.Full)
			m.cuts(t, b)
			full(t, m.Name, reflect.ValueOf(m.Full))
			if !m.NeverEmpty {
				m.travels(t, m.Append(nil, m.empty), m.empty)
			}
			var wg sync.WaitGroup // others may be sending it too: the race detector finds what writes
			for range 2 {
				wg.Go(func() { m.Append(nil, m.Full) })
			}
			wg.Wait()
		})
	}
}

func (m *Message) travels(t *testing.T, b []byte, want any) {
	t.Helper()
	if got, err := m.Decode(b); err != nil || !reflect.DeepEqual(got, want) {
		t.Fatalf("got %+v, %v\nwant %+v", got, err, want)
	}
}

// later is a message with fields of a later version.
func later(b []byte) []byte {
	b = protowire.AppendVarint(protowire.AppendTag(slices.Clone(b), 100, protowire.VarintType), 1)
	b = protowire.AppendFixed32(protowire.AppendTag(b, 101, protowire.Fixed32Type), 1)
	b = protowire.AppendFixed64(protowire.AppendTag(b, 102, protowire.Fixed64Type), 1)
	b = protowire.AppendString(protowire.AppendTag(b, 103, protowire.BytesType), "new")
	return protowire.AppendString(protowire.AppendTag(b, 103, protowire.BytesType), "again")
}

func (m *Message) cuts(t *testing.T, b []byte) {
	for n := range b {
		got, err := m.Decode(b[:n])
		if err == nil && reflect.DeepEqual(got, m.Full) {
			t.Errorf("%d of %d bytes pass for the whole", n, len(b))
		}
		if err != nil && !errors.Is(err, rpc.ErrMalformed) {
			t.Errorf("%v is not ErrMalformed", err)
		}
	}
}

// full finds fields that are not set: one that is new in a message, and forgotten
// where that is described. The tag rpc:"-" marks a field that never travels.
func full(t *testing.T, path string, v reflect.Value) {
	switch v.Kind() {
	case reflect.Pointer:
		full(t, path, v.Elem())
	case reflect.Struct:
		if v.Type() == reflect.TypeFor[object.Object]() || v.Type().PkgPath() == "starling/gossip/state" {
			return // they have encodings of their own
		}
		if strings.HasPrefix(v.Type().Name(), "Answer[") {
			return // it has a value or an error
		}
		for i := range v.NumField() {
			f := v.Type().Field(i)
			if !f.IsExported() || f.Tag.Get("rpc") == "-" {
				continue
			}
			if v.Field(i).IsZero() {
				t.Errorf("%s.%s is not set", path, f.Name)
			}
			full(t, path+"."+f.Name, v.Field(i))
		}
	case reflect.Slice:
		for i := range v.Len() {
			full(t, path+"["+string(rune('0'+i))+"]", v.Index(i))
		}
	}
}

// Golden holds bytes against the golden file of that name.
func Golden(t *testing.T, name string, got []byte) {
	t.Helper()
	path := filepath.Join("testdata", "golden", name+".hex")
	text := hex.Dump(got)
	if *update {
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if text != string(want) {
		t.Errorf("%s changed: nodes of different versions would not understand each other\ngot:\n%s\nwant:\n%s", name, text, want)
	}
}

// Fuzz feeds every decoder: what it takes encodes to the same bytes, or to fewer where
// unknown fields were skipped, and decodes to the same again.
func Fuzz(f *testing.F, all []Message) {
	for i, m := range all {
		f.Add(uint8(i), m.Append(nil, m.Full))
		f.Add(uint8(i), m.Append(nil, m.empty))
		f.Add(uint8(i), []byte{})
	}
	f.Fuzz(func(t *testing.T, which uint8, b []byte) {
		m := all[int(which)%len(all)]
		before := slices.Clone(b)
		got, err := m.Decode(b)
		if !bytes.Equal(b, before) {
			t.Fatal("the decoder changed its input")
		}
		if err != nil {
			if !errors.Is(err, rpc.ErrMalformed) {
				t.Fatalf("%s: %v is not ErrMalformed", m.Name, err)
			}
			return
		}
		again := m.Append(nil, got)
		if len(again) > len(b) || len(again) == len(b) && !bytes.Equal(again, b) {
			t.Fatalf("%s: %x became %x", m.Name, b, again)
		}
		twice, err := m.Decode(again)
		if err != nil || !reflect.DeepEqual(twice, got) {
			t.Fatalf("%s: %+v became %+v, %v", m.Name, got, twice, err)
		}
	})
}

// Bench measures both directions of every message.
func Bench(b *testing.B, all []Message) {
	for _, m := range all {
		encoded := m.Append(nil, m.Full)
		b.Run(m.Name+"/append", func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				encoded = m.Append(encoded[:0], m.Full)
			}
		})
		b.Run(m.Name+"/decode", func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if _, err := m.Decode(encoded); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// Refusal is a decoder's error alone.
func Refusal[T any](e rpc.Encoding[T]) func([]byte) error {
	return func(b []byte) error {
		_, err := e.Decode(b)
		return err
	}
}

// Refuses gives a function that fails the test unless a decoder refuses some bytes,
// with a text.
func Refuses(t *testing.T) func(name string, decode func([]byte) error, in []byte, want string) {
	return func(name string, decode func([]byte) error, in []byte, want string) {
		t.Helper()
		if err := decode(in); !errors.Is(err, rpc.ErrMalformed) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", name, err, want)
		}
	}
}

// Uint appends a field by hand, even a zero one.
func Uint(dst []byte, num protowire.Number, x uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(dst, num, protowire.VarintType), x)
}

// Text is Uint for bytes, and for a message within the message.
func Text[T string | []byte](dst []byte, num protowire.Number, x T) []byte {
	return protowire.AppendBytes(protowire.AppendTag(dst, num, protowire.BytesType), []byte(x))
}

var errorField = rpc.Message(func(c *rpc.Codec, x *error) { c.Error(1, x) })

// ErrorPayload is what is sent of an error.
func ErrorPayload(err error) []byte {
	b := errorField.Append(nil, err)
	_, _, n := protowire.ConsumeTag(b)
	payload, _ := protowire.ConsumeBytes(b[n:])
	return payload
}

// Remote is an error as the far side finds it.
func Remote(err error) *rpc.RemoteError {
	far, bad := errorField.Decode(errorField.Append(nil, err))
	if bad != nil {
		panic(bad)
	}
	return far.(*rpc.RemoteError)
}
