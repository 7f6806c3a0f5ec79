package document

import "testing"

func TestAttributePointersRoundTrip(t *testing.T) {
	for text, isValid := range map[string]bool{
		"S:a": true, "N:a:b": true, "B:/a/*": true, "": false, "S": false, "S:": false, "SS:a": false, "/a": false,
	} {
		p, ok := ParseAttributePointer(text)
		if ok != isValid || p.IsAttribute() != isValid || ok && p.String() != text {
			t.Errorf("%q is parsed as %q and %t, want %t", text, p, ok, isValid)
		}
	}

	if p, err := ParsePointer("/a"); err != nil || p.IsAttribute() {
		t.Errorf("a JSON pointer counts as an attribute, or has the error %v", err)
	}
}

func TestAttributeTermNeedsTheNameAndTheType(t *testing.T) {
	item, _ := Parse([]byte(`{"s":{"S":"a\u0000\""}, "n": {"S":null, "N":"+1.50e1"}, "b":{"B":"AP8="},
		"a/*":{"S":"odd"}, "0":{"S":"0"}, "empty":{"S":""},
		"set":{"SS":["a"]}, "map":{"M":{"S":{"S":"inner"}}}}`))

	for pointer, want := range map[string]Term{
		"S:s": StringTerm("a\x00\""), "N:n": NumberTerm("15"), "B:b": StringTerm("\x00\xff"),
		"S:a/*": StringTerm("odd"), "S:0": StringTerm("0"), "S:empty": "",
		"N:s": "", "S:n": "", "S:b": "", "S:set": "", "S:map": "", "S:absent": "",
	} {
		p, _ := ParseAttributePointer(pointer)
		if got := item.AttributeTerm(p); got != want {
			t.Errorf("the term of %s is %q, want %q", pointer, got, want)
		}
	}
}
