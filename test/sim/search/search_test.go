package main

import (
	"go/parser"
	"go/token"
	"strings"
	"testing"
)

// A change to a line that a mutant edits therefore fails make test.
func TestMutantEditsApply(t *testing.T) {
	t.Chdir("../../..")
	o := overlay{}
	if err := o.injectMutants("."); err != nil {
		t.Fatal(err)
	}

	for path, text := range o {
		if _, err := parser.ParseFile(token.NewFileSet(), path, text, parser.SkipObjectResolution); err != nil {
			t.Error(err)
		}
		if strings.Contains(path, simDir) || strings.HasSuffix(path, "_test.go") {
			t.Errorf("a mutant edits %s, which is not production code", path)
		}
	}

	for _, c := range allMutants() {
		if seedLimits[c.layer] == 0 || len(c.edits) == 0 || len(c.scenarios(1)) == 0 {
			t.Errorf("%s needs a layer, an edit, and patterns that some seed matches", c.name)
		}
	}
}

func TestRegressionScenariosAreValid(t *testing.T) {
	t.Chdir("../../..")
	if list, err := regressionScenarios(); err != nil || len(list) == 0 {
		t.Errorf("%d scenarios: %v", len(list), err)
	}
}

func TestEdits(t *testing.T) {
	for edits, want := range map[string]string{
		"- b\n+ x$0":    "a\nxb\na",
		"- a\n- b\n+ x": "x\na",
		"* a\n+ x\n+ y": "x\ny\nb\nx\ny",
		"- a\n+ x":      `f contains "a" 2 times, expected once`,
		"* c\n+ x":      `f contains "c" 0 times, expected once`,
	} {
		o := overlay{"f": "a\nb\na"}
		if err := o.apply("", parseEdits("@ f\n"+edits)); err != nil {
			o["f"] = err.Error()
		}
		if o["f"] != want {
			t.Errorf("%q makes %q, want %q", edits, o["f"], want)
		}
	}
}
