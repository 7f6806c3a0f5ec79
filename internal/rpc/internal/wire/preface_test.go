package wire

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"strings"
	"testing"
)

func TestPrefaceRoundTrip(t *testing.T) {
	want := Preface{
		Versions: Versions{3, 7},
		Features: 1 << 63,
		Cluster:  [16]byte{1},
		Node:     [16]byte{2},
		Callee:   [16]byte{3},
	}

	r := strings.NewReader(string(AppendPreface(nil, want)) + "next")
	got, err := ReadPreface(r)
	if err != nil || got != want {
		t.Fatalf("got %+v, %v", got, err)
	}

	if rest, _ := io.ReadAll(r); string(rest) != "next" {
		t.Fatalf("left %q", rest)
	}
}

// A later version may append to the body.
func TestPrefaceOfLaterVersion(t *testing.T) {
	want := Preface{Versions: Versions{1, 9}, Node: [16]byte{2}}
	b := AppendPreface(nil, want)
	b = append(b[:len(b)-4], "more"...)
	binary.LittleEndian.PutUint16(b[len(magic):], prefaceBodyBytes+4)
	b = binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
	if got, err := ReadPreface(bytes.NewReader(b)); err != nil || got != want {
		t.Fatalf("got %+v, %v", got, err)
	}
}

func TestRejectsInvalidPreface(t *testing.T) {
	good := AppendPreface(nil, Preface{Versions: Versions{1, 1}})
	corrupt := bytes.Clone(good)
	corrupt[20] ^= 1
	long := bytes.Clone(good)
	long[len(magic)+1] = 0xff

	for _, c := range []struct {
		name string
		in   []byte
		want error
		text string
	}{
		{"HTTP server", []byte("HTTP/1.1 400 Bad Request\r\n"), ErrMagic, "responded with HTTP"},
		{"something else", []byte("220 mail.example ESMTP\r\n"), ErrMagic, "220 mail"},
		{"bad checksum", corrupt, ErrCorrupt, "checksum"},
		{"body too long", long, ErrCorrupt, "65340"},
		{"empty range", AppendPreface(nil, Preface{Versions: Versions{2, 1}}), ErrCorrupt, "2 to 1"},
		{"nothing", nil, io.EOF, "read preface"},
		{"cut short", good[:30], io.ErrUnexpectedEOF, "truncated"},
	} {
		_, err := ReadPreface(bytes.NewReader(c.in))
		if !errors.Is(err, c.want) || !strings.Contains(err.Error(), c.text) {
			t.Errorf("%s: got %v", c.name, err)
		}
	}
}

func TestNegotiate(t *testing.T) {
	a, b := [16]byte{1}, [16]byte{2}
	for _, c := range []struct {
		name         string
		ours, theirs Preface
		version      uint16
		err          error
	}{
		{"same", Preface{Versions: Versions{1, 1}, Cluster: a}, Preface{Versions: Versions{1, 1}, Cluster: a}, 1, nil},
		{"theirs is newer", Preface{Versions: Versions{1, 2}}, Preface{Versions: Versions{2, 3}}, 2, nil},
		{"ours is newer", Preface{Versions: Versions{2, 3}}, Preface{Versions: Versions{1, 2}}, 2, nil},
		{"too new", Preface{Versions: Versions{1, 1}}, Preface{Versions: Versions{2, 3}}, 0, ErrVersion},
		{"too old", Preface{Versions: Versions{3, 4}}, Preface{Versions: Versions{1, 2}}, 0, ErrVersion},
		{
			"we have not joined",
			Preface{Versions: Versions{1, 1}},
			Preface{Versions: Versions{1, 1}, Cluster: a},
			1,
			nil,
		},
		{
			"they have not joined",
			Preface{Versions: Versions{1, 1}, Cluster: a},
			Preface{Versions: Versions{1, 1}},
			1,
			nil,
		},
		{
			"two clusters",
			Preface{Versions: Versions{1, 1}, Cluster: a},
			Preface{Versions: Versions{1, 1}, Cluster: b},
			0,
			ErrWrongCluster,
		},
	} {
		v, err := negotiate(c.ours, c.theirs)
		if v != c.version || !errors.Is(err, c.err) {
			t.Errorf("%s: got %d, %v", c.name, v, err)
		}
	}

	_, err := negotiate(Preface{Cluster: a}, Preface{Cluster: b})
	var wrong *WrongClusterError
	if !errors.As(err, &wrong) || wrong.Local != a || wrong.Remote != b {
		t.Fatalf("got %v", err)
	}

	for _, id := range []string{"01000000000000000000000000000000", "02000000000000000000000000000000"} {
		if !strings.Contains(err.Error(), id) {
			t.Errorf("%q does not name %s", err, id)
		}
	}
}

func FuzzPreface(f *testing.F) {
	f.Add(AppendPreface(nil, Preface{Versions: Versions{1, 2}, Cluster: [16]byte{1}, Node: [16]byte{2}}))
	f.Add([]byte("HTTP/1.1 400"))
	f.Fuzz(func(t *testing.T, b []byte) {
		p, err := ReadPreface(bytes.NewReader(b))
		if err != nil {
			return
		}
		again, err := ReadPreface(bytes.NewReader(AppendPreface(nil, p)))
		if err != nil || again != p {
			t.Fatalf("%+v became %+v, %v", p, again, err)
		}
	})
}

func TestIsMisdirected(t *testing.T) {
	id := func(n byte) [16]byte { return [16]byte{n} }
	here := Preface{Cluster: id(1), Node: id(10)}
	for _, c := range []struct {
		name   string
		caller Preface
		want   bool
	}{
		{"looks for another member", Preface{Cluster: id(2), Node: id(20), Callee: id(21)}, true},
		{"looks for a copy of itself", Preface{Cluster: id(2), Node: id(20), Callee: id(20)}, false},
		{"accepts any node", Preface{Cluster: id(2), Node: id(20)}, false},
		{"knows this node from another cluster", Preface{Cluster: id(2), Node: id(20), Callee: id(10)}, false},
		{"is of the same cluster", Preface{Cluster: id(1), Node: id(20), Callee: id(21)}, false},
		{"has no cluster", Preface{Node: id(20), Callee: id(21)}, false},
	} {
		if got := c.caller.isMisdirected(here); got != c.want {
			t.Errorf("a caller that %s: %v", c.name, got)
		}
	}
}
