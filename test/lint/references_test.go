package lint

import (
	"go/ast"
	"go/token"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unicode"
)

var (
	// A reference such as [object.Merge] names a declaration; see go.dev/doc/comment.
	declarationReference = regexp.MustCompile(`(?:^|[\s("])\[\*?((?:\w+\.){0,2}\w+)\](?:$|[^(\w])`)
	fileReference        = regexp.MustCompile(`(?:^|[\s(\x60\[])((?:[\w-]+/)*[a-z][a-z0-9_]*\.go)\b`)
)

// declaredNames returns the declarations of each package, by the package's name. Methods and fields
// appear as "Type.Name". Packages with the same name share a set.
func declaredNames(all []source) map[string]map[string]bool {
	packages := map[string]map[string]bool{}
	for _, s := range all {
		name := strings.TrimSuffix(s.file.Name.Name, "_test")
		if packages[name] == nil {
			packages[name] = map[string]bool{}
		}

		for _, declared := range declarationsOf(s.file) {
			packages[name][declared] = true
		}
	}
	return packages
}

func declarationsOf(f *ast.File) (names []string) {
	add := func(prefix string, idents ...*ast.Ident) {
		for _, id := range idents {
			names = append(names, prefix+id.Name)
		}
	}

	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.FuncDecl:
			if n.Recv == nil {
				add("", n.Name)
			} else {
				add(typeName(n.Recv.List[0].Type)+".", n.Name)
			}
			return false
		case *ast.ValueSpec:
			add("", n.Names...)
		case *ast.TypeSpec:
			add("", n.Name)
			ast.Inspect(n.Type, func(member ast.Node) bool {
				if field, ok := member.(*ast.Field); ok {
					add(n.Name.Name+".", field.Names...)
				}
				return true
			})
		}
		return true
	})

	return names
}

// typeName returns the name of a receiver's type, without the pointer and the type parameters.
func typeName(receiver ast.Expr) (name string) {
	ast.Inspect(receiver, func(n ast.Node) bool {
		if id, ok := n.(*ast.Ident); ok && name == "" {
			name = id.Name
		}
		return name == ""
	})
	return name
}

// isDangling reports whether a reference in the package pkg names a missing declaration of this
// module. It accepts references to libraries, and single words in lower case, which may be prose.
func isDangling(reference, pkg string, packages map[string]map[string]bool) bool {
	first, rest, isQualified := strings.Cut(reference, ".")
	switch {
	case packages[pkg][reference] || packages[first][rest]:
		return false
	case !isQualified:
		return unicode.IsUpper(rune(first[0])) && first != strings.ToUpper(first)
	}
	return packages[pkg][first] || packages[first] != nil || unicode.IsUpper(rune(first[0]))
}

func TestReferencesInCommentsExist(t *testing.T) {
	all := sources(t)
	packages := declaredNames(all)

	for _, s := range all {
		for _, group := range s.file.Comments {
			for _, m := range declarationReference.FindAllStringSubmatch(group.Text(), -1) {
				if isDangling(m[1], strings.TrimSuffix(s.file.Name.Name, "_test"), packages) {
					t.Errorf("%s: [%s] is not declared", s.set.Position(group.Pos()), m[1])
				}
			}
		}
	}
}

// foreignFiles lists the files that comments cite from libraries, or as an example.
var foreignFiles = []string{"file.go", "table_stats.go"}

func TestMentionedFilesExist(t *testing.T) {
	texts, files := map[string]string{}, map[string]bool{}
	for _, page := range pages(t) {
		texts[page] = read(t, page)
	}

	for _, s := range sources(t) {
		for _, group := range s.file.Comments {
			texts[s.name] += group.Text()
		}
		for suffix, ok := s.name, true; ok; _, suffix, ok = strings.Cut(suffix, "/") {
			files[suffix] = true
		}
	}

	for name, text := range texts {
		for _, m := range fileReference.FindAllStringSubmatch(text, -1) {
			if !files[m[1]] && !slices.Contains(foreignFiles, path.Base(m[1])) {
				t.Errorf("%s mentions the file %s, which does not exist", name, m[1])
			}
		}
	}
}

var (
	formatVerb = regexp.MustCompile(`%[-+# \d.*\[\]]*[a-zA-Z]`)
	word       = regexp.MustCompile(`[a-zA-Z]{2}`)
)

func TestFailureMessagesHaveWords(t *testing.T) {
	for _, s := range sources(t) {
		ast.Inspect(s.file, func(n ast.Node) bool {
			if format, ok := failureFormat(n); ok && !word.MatchString(formatVerb.ReplaceAllString(format, "")) {
				t.Errorf("%s: the message %q does not say what has failed", s.set.Position(n.Pos()), format)
			}
			return true
		})
	}
}

// failureFormat returns the format of a call such as t.Errorf or t.Fatalf.
func failureFormat(n ast.Node) (string, bool) {
	call, ok := n.(*ast.CallExpr)
	if !ok || len(call.Args) == 0 {
		return "", false
	}

	f, isMethod := call.Fun.(*ast.SelectorExpr)
	literal, isLiteral := call.Args[0].(*ast.BasicLit)
	if !isMethod || !isLiteral || literal.Kind != token.STRING || typeName(f.X) == "fmt" {
		return "", false
	}

	format, _ := strconv.Unquote(literal.Value) // The parser has checked it.
	return format, f.Sel.Name == "Errorf" || f.Sel.Name == "Fatalf"
}
