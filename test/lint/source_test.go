package lint

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
)

const (
	module = "starling"
	root   = "../.."
)

// source is one Go file of the module.
type source struct {
	pkg  string // path below the module
	name string // path below the root, for messages
	test bool
	file *ast.File
	set  *token.FileSet
}

func (s source) imports() []string {
	var out []string
	for _, spec := range s.file.Imports {
		p, _ := strconv.Unquote(spec.Path.Value) // the parser has checked it
		out = append(out, p)
	}
	return out
}

func parse(name, text string) (source, error) {
	set := token.NewFileSet()
	file, err := parser.ParseFile(set, name, text, parser.SkipObjectResolution|parser.ParseComments)
	return source{pkg: path.Dir(name), name: name, test: strings.HasSuffix(name, "_test.go"), file: file, set: set}, err
}

// sources returns all Go files below the root, parsed once.
func sources(t *testing.T) []source {
	t.Helper()
	all, err := parseAll()
	if err != nil {
		t.Fatal(err)
	}
	return all
}

var parseAll = sync.OnceValues(func() ([]source, error) {
	var out []source
	err := filepath.WalkDir(root, func(p string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			if p != root && (strings.HasPrefix(d.Name(), ".") || d.Name() == "testdata" || d.Name() == "node_modules") {
				return filepath.SkipDir
			}
			return nil
		}
		if !strings.HasSuffix(p, ".go") {
			return nil
		}

		text, err := os.ReadFile(p)
		if err != nil {
			return err
		}

		rel, err := filepath.Rel(root, p)
		if err != nil {
			return err
		}

		s, err := parse(filepath.ToSlash(rel), string(text))
		out = append(out, s)
		return err
	})

	return out, err
})

// checkPure reports where a file starts a goroutine or reads the clock.
func checkPure(s source) []string {
	var bad []string
	report := func(n ast.Node, description string) {
		bad = append(bad, fmt.Sprintf("%s: pure code %s", s.set.Position(n.Pos()), description))
	}

	timeName := localName(s.file, "time")
	ast.Inspect(s.file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.GoStmt:
			report(n, "starts a goroutine")
		case *ast.ImportSpec:
			if n.Name != nil && n.Name.Name == "." {
				report(n, "hides where a name comes from")
			}
		case *ast.SelectorExpr:
			x, ok := n.X.(*ast.Ident)
			if ok && timeName != "" && x.Name == timeName && slices.Contains(clock, n.Sel.Name) {
				report(n, "calls time."+n.Sel.Name)
			}
		}

		return true
	})

	return bad
}

// localName returns the name under which a file imports a path, or "" if it does not.
func localName(f *ast.File, importPath string) string {
	for _, spec := range f.Imports {
		if spec.Path.Value != strconv.Quote(importPath) {
			continue
		}
		if spec.Name != nil {
			return spec.Name.Name
		}
		return path.Base(importPath)
	}

	return ""
}
