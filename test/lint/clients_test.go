package lint

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// These patterns find every import of another module of the same client, including imports for
// types only and imports inside functions. Their groups hold the names of the modules.
var (
	pythonImport = regexp.MustCompile(
		`(?m)^\s*(?:from (?:starling)?\.(\w+) import|import starling\.(\w+)|from (?:\.|starling) import (\([^)]*|.*))`)
	typescriptImport = regexp.MustCompile(`(?:from|import)[ (]\s*["']\./([\w-]+)\.js["']`)
	identifier       = regexp.MustCompile(`[\w-]+`)
)

// The Go compiler rejects import cycles. Python and TypeScript accept them, but then no module of
// the cycle can be understood without the others.
func TestClientsHaveNoImportCycles(t *testing.T) {
	for files, pattern := range map[string]*regexp.Regexp{
		"client/python/starling/*.py": pythonImport,
		"client/typescript/src/*.ts":  typescriptImport,
	} {
		paths, _ := filepath.Glob(filepath.Join(root, files)) // The pattern is valid.
		imports := map[string][]string{}
		for _, path := range paths {
			text, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			imports[strings.TrimSuffix(filepath.Base(path), filepath.Ext(path))] = findImports(pattern, string(text))
		}

		if len(slices.Concat(slices.Collect(maps.Values(imports))...)) == 0 {
			t.Errorf("found no imports in %s", files)
		}
		if cycle := findCycle(imports); cycle != nil {
			t.Errorf("%s: import cycle %s: move what these modules share into a module below them",
				files, strings.Join(cycle, " -> "))
		}
	}
}

func findImports(pattern *regexp.Regexp, text string) (modules []string) {
	for _, match := range pattern.FindAllStringSubmatch(text, -1) {
		modules = append(modules, identifier.FindAllString(strings.Join(match[1:], " "), -1)...)
	}
	return modules
}

// findCycle returns a chain of imports that ends at its first module, or nil if there is none.
func findCycle(imports map[string][]string) []string {
	isAcyclic := map[string]bool{}

	var visit func(chain, modules []string) []string
	visit = func(chain, modules []string) []string {
		for _, module := range modules {
			if i := slices.Index(chain, module); i >= 0 {
				return append(chain[i:], module)
			}
			if isAcyclic[module] {
				continue
			}

			if cycle := visit(append(chain, module), imports[module]); cycle != nil {
				return cycle
			}
			isAcyclic[module] = true
		}

		return nil
	}

	return visit(nil, slices.Sorted(maps.Keys(imports)))
}

func TestHiddenImportsAndCyclesAreFound(t *testing.T) {
	python := "from .a import A\nif TYPE_CHECKING:\n    from starling.b import B\ndef f():\n    from . import c, d\n"
	typescript := `import type { A } from "./a.js"; export * from "./b.js"; import "./c.js"; await import("./d.js");`
	for pattern, text := range map[*regexp.Regexp]string{pythonImport: python, typescriptImport: typescript} {
		if got := findImports(pattern, text); !slices.Equal(got, []string{"a", "b", "c", "d"}) {
			t.Errorf("found the imports %q in %s", got, text)
		}
	}

	imports := map[string][]string{"a": {"b", "c"}, "b": {"d"}, "c": {"d"}}
	if cycle := findCycle(imports); cycle != nil {
		t.Errorf("a shared import is reported as the cycle %q", cycle)
	}

	imports["d"] = []string{"b"}
	if cycle := findCycle(imports); !slices.Equal(cycle, []string{"b", "d", "b"}) {
		t.Errorf("the cycle of b and d is reported as %q", cycle)
	}
}
