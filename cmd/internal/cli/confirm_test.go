package cli

import (
	"bytes"
	"errors"
	"strings"
	"testing"
)

func TestPromptConfirm(t *testing.T) {
	for response, want := range map[string]error{
		"y\n":         nil,
		"yes\n":       nil,
		"\n":          errAborted,
		"":            errAborted,
		"n\n":         errAborted,
		"yesterday\n": errAborted,
		"no y\n":      errAborted,
	} {
		var out bytes.Buffer
		if err := PromptConfirm(strings.NewReader(response), &out, "n3\x1b leaves"); !errors.Is(err, want) {
			t.Errorf("%q: %v, want %v", response, err, want)
		}
		if out.String() != "n3\uFFFD leaves. Continue? [y/N] " {
			t.Errorf("asked %q", out.String())
		}
	}
}
