package version

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

var testSecret = []byte("0123456789abcdef0123456789abcdef")

// sealer is shared, so that the tests also show that no call leaves state in it.
var sealer = NewSealer(testSecret)

func TestGoldenTokens(t *testing.T) {
	var lines []string
	for _, g := range goldenVectors {
		lines = append(lines, g.name+": "+sealer.Seal("photos", "a/b", g.v))
	}
	golden(t, "token.golden", lines)
}

func TestTokenRoundTrip(t *testing.T) {
	forSeeds(t, func(t *testing.T, r *rand.Rand) {
		c := randomVector(r)
		token := sealer.Seal("b", "k", c)
		got, _, err := sealer.Open("b", "k", token)
		if err != nil || !got.Equal(c) {
			t.Errorf("%v came back as %v, error %v", c, got, err)
		}
	})
}

func TestTokenCarriesDigests(t *testing.T) {
	forSeeds(t, func(t *testing.T, r *rand.Rand) {
		digests := make([]uint64, 256)
		for i := range digests {
			digests[i] = r.Uint64N(1<<48) + 1
		}

		slices.Sort(digests)
		c := randomVector(r)
		token := sealer.Seal("b", "k", c.WithDigests(digests))
		got, _, err := sealer.Open("b", "k", token)
		if err != nil || !slices.Equal(got.Digests(), digests) || !got.WithDigests(nil).Equal(c) {
			t.Errorf("%v came back as %v, error %v", c, got, err)
		}
		if len(token) > 2560 {
			t.Errorf("the token has %d bytes", len(token))
		}
	})
}

// Digests and attachments are unkeyed hashes of values. An application may hand a context to a user
// who must not learn those values ("opaque token" in docs/reference/glossary.md).
func TestTokenHidesItsDigests(t *testing.T) {
	seen, attachment := Vector{{1, 2}}, []byte("the ID of a put")
	wantBytes := len(sealer.Seal("b", "k", seen.WithDigests([]uint64{1}), attachment...))

	for _, digest := range []uint64{2, 1 << 20, 1<<48 - 1} {
		token := sealer.Seal("b", "k", seen.WithDigests([]uint64{digest}), attachment...)
		if len(token) != wantBytes {
			t.Errorf("the digest %x changes the length of the token from %d to %d", digest, wantBytes, len(token))
		}

		raw, _ := tokenEncoding.DecodeString(token)
		if bytes.Contains(raw, appendDigests(nil, []uint64{digest})) || bytes.Contains(raw, attachment) {
			t.Errorf("the token %x shows the digest %x or the attachment", raw, digest)
		}
	}
}

func TestEmptyContextHasAToken(t *testing.T) {
	token := sealer.Seal("b", "k", nil)
	if token == "" {
		t.Fatal("the empty context was sealed as no token")
	}

	for _, in := range []string{token, ""} {
		if c, _, err := sealer.Open("b", "k", in); err != nil || len(c) > 0 {
			t.Errorf("%q opens as %v, error %v", in, c, err)
		}
	}
}

func TestLongestTokenOpens(t *testing.T) {
	c := bigVector(MaxEntries)
	token := sealer.Seal("b", "k", c)
	if len(token) != MaxTokenBytes {
		t.Errorf("%d bytes, MaxTokenBytes is %d", len(token), MaxTokenBytes)
	}

	got, _, err := sealer.Open("b", "k", token)
	if err != nil || !got.Equal(c) {
		t.Errorf("came back different, error %v", err)
	}
}

// Without its digests, the context of a map would let a put restore the fields that others removed.
func TestTruncatedTokenKeepsItsDigests(t *testing.T) {
	var manyGaps, manyActors Vector
	for i := range uint64(MaxEntries) {
		manyGaps = append(manyGaps, Dot{1, (i + 1) * SeqStep})
		manyActors = append(manyActors, Dot{Actor(i + 1), SeqStep})
	}

	s := NewSealer([]byte("secret"))
	digests := []uint64{10, 20, 1 << 62}
	for name, v := range map[string]Vector{"gaps": manyGaps, "actors": manyActors} {
		got, _, err := s.Open("b", "k", s.Seal("b", "k", v.WithDigests(digests)))
		if err != nil || !slices.Equal(got.Digests(), digests) {
			t.Errorf("many %s: got the digests %v and the error %v, want %v", name, got.Digests(), err, digests)
		}
		if !v.Descends(got.WithDigests(nil)) {
			t.Errorf("many %s: the token covers more than the context", name)
		}
	}
}

// An oversized vector is truncated so that it covers fewer dots, never more.
func TestSealTruncatesOversizedVector(t *testing.T) {
	exceptions := Vector{{1, 9}}
	for i := range uint64(MaxEntries) {
		exceptions = append(exceptions, Dot{2, 3 + 2*i})
	}

	first := append(Vector{{1, 1}, {1, 2}}, bigVector(MaxEntries)...)
	for name, c := range map[string]Vector{
		"actors":         bigVector(MaxEntries + 5),
		"exceptions":     exceptions,
		"from the first": first,
	} {
		checkVector(t, c)
		token := sealer.Seal("b", "k", c)
		got, _, err := sealer.Open("b", "k", token)
		if err != nil {
			t.Errorf("%s: opening the sealed token: %v", name, err)
			continue
		}
		checkVector(t, got)
		if len(got) == 0 || len(got) > MaxEntries {
			t.Errorf("%s: %d dots", name, len(got))
		}
		if !c.Descends(got) {
			t.Errorf("%s: the token covers more than the vector", name)
		}
	}
}

func TestOpenRejectsInvalidTokens(t *testing.T) {
	c := Vector{{1, 2}, {1, 3}, {2, 4}}
	token := sealer.Seal("bucket", "key", c)
	raw, err := tokenEncoding.DecodeString(token)
	if err != nil {
		t.Fatal(err)
	}

	sign := func(raw ...byte) string {
		return NewSealer(testSecret).encrypt("bucket", "key", raw)
	}

	tests := []struct {
		name, bucket, key, token, reason string
	}{
		{"other key", "bucket", "kez", token, "not issued for this key"},
		{"other bucket", "bucker", "key", token, "not issued for this key"},
		{"shifted", "bucketk", "ey", token, "not issued for this key"},
		{
			"other secret",
			"bucket",
			"key",
			NewSealer([]byte("other")).Seal("bucket", "key", c),
			"not issued for this key",
		},
		{"too long", "bucket", "key", strings.Repeat("A", MaxTokenBytes+1), "too long"},
		{"not base64", "bucket", "key", "!" + token[1:], "malformed"},
		{"padded", "bucket", "key", token + "==", "malformed"},
		{"line break", "bucket", "key", token[:8] + "\n" + token[8:], "malformed"},
		{"line breaks at the end", "bucket", "key", token + "\r\n", "malformed"},
		{"standard alphabet", "bucket", "key", "+/" + token[2:], "malformed"},
		{"short", "bucket", "key", token[:8], "malformed"},
		{"cut", "bucket", "key", tokenEncoding.EncodeToString(raw[:len(raw)-3]), "not issued for this key"},
		{"newer version", "bucket", "key", sign(4, 0), "unknown version 4"},
		{"signed rubbish", "bucket", "key", sign(tokenVersion, 0xff, 0xff, 0xff), "malformed"},
		{"missing digests", "bucket", "key", sign(tokenVersion, 0, 0), "malformed"},
	}

	for _, tt := range tests {
		c, _, err := sealer.Open(tt.bucket, tt.key, tt.token)
		if !errors.Is(err, ErrToken) || len(c) > 0 {
			t.Errorf("%s: got %v, error %v", tt.name, c, err)
			continue
		}
		if !strings.Contains(err.Error(), tt.reason) {
			t.Errorf("%s: error %q does not say %q", tt.name, err, tt.reason)
		}
	}

	if _, _, err := sealer.Open("bucket", "key", sign(tokenVersion, 0, 0, 0)); err != nil {
		t.Errorf("the test signs wrongly: %v", err)
	}
}

// Changing any single character invalidates the token.
func TestAlteredTokenIsRejected(t *testing.T) {
	token := sealer.Seal("b", "k", Vector{{1, 2}, {1, 3}, {2, 400}})
	const alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
	for i := range token {
		for _, ch := range alphabet {
			altered := token[:i] + string(ch) + token[i+1:]
			if altered == token {
				continue
			}
			if c, _, err := sealer.Open("b", "k", altered); !errors.Is(err, ErrToken) {
				t.Fatalf("altered at %d to %c: opens as %v, error %v", i, ch, c, err)
			}
		}
	}
}

// If key and body were concatenated without a length, a token for a chosen key would also be valid
// for a shorter key with a chosen body.
func TestMACSeparatesKeyFromBody(t *testing.T) {
	body := AppendVector(nil, Vector{{1, 3}})
	for cut := range len(body) {
		mac := NewSealer(testSecret).mac("b", "k", append([]byte{tokenVersion}, body...))
		other := NewSealer(testSecret).mac("b", "k"+string(body[:cut+1]), append([]byte{tokenVersion}, body[cut+1:]...))
		plain := NewSealer(testSecret).mac("b", "k"+string(rune(tokenVersion))+string(body[:cut]), body[cut:])
		if bytes.Equal(mac, other) || bytes.Equal(mac, plain) {
			t.Fatalf("two keys share a token at %d", cut)
		}
	}
}

func TestErrorsDoNotLeakToken(t *testing.T) {
	token := sealer.Seal("b", "k", Vector{{1, 3}})
	for _, in := range []string{token, token[:30], "?" + token} {
		_, _, err := sealer.Open("b", "other", in)
		if err == nil {
			t.Fatalf("%q opens", in)
		}
		if strings.Contains(err.Error(), in[1:9]) || strings.Contains(err.Error(), string(testSecret)) {
			t.Errorf("the error reveals too much: %v", err)
		}
	}
}

func FuzzOpen(f *testing.F) {
	for _, g := range goldenVectors {
		token := sealer.Seal("b", "k", g.v)
		f.Add(token, appendDigests(AppendVector(nil, g.v), []uint64{1, 1 << 62}))
	}

	f.Add("", []byte{0, 0})
	f.Fuzz(func(t *testing.T, token string, body []byte) {
		signed := NewSealer(testSecret).encrypt("b", "k", append([]byte{tokenVersion}, body...))
		for _, in := range []string{token, signed} {
			c, attachment, err := sealer.Open("b", "k", in)
			if err != nil {
				if !errors.Is(err, ErrToken) {
					t.Errorf("error %v", err)
				}
				continue
			}
			checkVector(t, c)
			if in != "" && len(c) <= MaxEntries && sealer.Seal("b", "k", c, attachment...) != in {
				t.Errorf("%q changes when it is opened and sealed again", in)
			}
		}
	})
}

func benchmarkVector() Vector { return Vector{{1 << 60, 1e6}, {1 << 61, 1e6}, {1 << 62, 1e6}} }

func BenchmarkSeal(b *testing.B) {
	c := benchmarkVector()
	b.ReportAllocs()
	for b.Loop() {
		sealer.Seal("bucket", "some/ordinary/key", c)
	}
}

func BenchmarkOpen(b *testing.B) {
	token := sealer.Seal("bucket", "some/ordinary/key", benchmarkVector())
	b.ReportAllocs()
	for b.Loop() {
		if _, _, err := sealer.Open("bucket", "some/ordinary/key", token); err != nil {
			b.Fatal(err)
		}
	}
}

func ExampleVector_Without() {
	// Two clients wrote through the actor 1 without having read.
	second := Vector{{1, 2}}.Without(Dot{1, 1})
	fmt.Println(second.Covers(Dot{1, 2}), second.Covers(Dot{1, 1}))
	// Output: true false
}
