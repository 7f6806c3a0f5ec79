package lint

import (
	"go/ast"
	"go/token"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"
)

const (
	codeColumns  = 120
	proseColumns = 100
	tabColumns   = 4
)

var (
	// loneString matches a line of Go that holds one string literal and its punctuation.
	loneString = regexp.MustCompile(`^\s*("(\\.|[^"\\])*"|` + "`[^`]*`" + `)[ +,:)}]*$`)
	// loneURL matches a comment that holds only a URL, or the definition of a link.
	loneURL = regexp.MustCompile(`^\s*//\s*(\[.*\]: )?https?://\S+$`)
	// codeComment matches a comment that is a directive, is part of a code block, or has a URL.
	codeComment = regexp.MustCompile(`^//([a-z0-9]+:[a-z0-9]|\t)|https?://`)
	// exampleOutput matches the comment that starts the expected output of an example.
	exampleOutput = regexp.MustCompile(`^// (Output|Unordered output):`)

	quoteMarkers   = regexp.MustCompile(`^( *> ?)+`)
	listMarker     = regexp.MustCompile(`^([-+*]|\d+[.)]) +`)
	fenceMarker    = regexp.MustCompile("^(```+|~~~+)")
	tableOrHeading = regexp.MustCompile(`^(\||#+ )`)
	// unbreakable matches a code span or a link.
	unbreakable = regexp.MustCompile("``.+?``|`[^`]+`" + `|\[[^\]]*\]\([^ )]*\)`)
)

func columns(line string) int {
	return utf8.RuneCountInString(line) + (tabColumns-1)*strings.Count(line, "\t")
}

// wideGoLines returns the numbers of the lines that are too wide. text is the content of s.
func wideGoLines(s source, text string) (wide []int) {
	lines := strings.Split(text, "\n")
	lineOf := func(p token.Pos) int { return s.set.PositionFor(p, false).Line }

	inRawString := map[int]bool{}
	for node := range ast.Preorder(s.file) {
		if literal, ok := node.(*ast.BasicLit); ok && strings.Contains(literal.Value, "\n") {
			for n := lineOf(literal.Pos()); n <= lineOf(literal.End()); n++ {
				inRawString[n] = true
			}
		}
	}

	isProse := map[int]bool{}
	for _, group := range s.file.Comments {
		for _, c := range group.List {
			if s.test && exampleOutput.MatchString(c.Text) {
				break
			}
			n := lineOf(c.Pos())
			isProse[n] = strings.TrimSpace(lines[n-1]) == c.Text && !codeComment.MatchString(c.Text)
		}
	}

	for i, line := range lines {
		limit := codeColumns
		if isProse[i+1] {
			limit = proseColumns
		}
		if columns(line) > limit && !inRawString[i+1] && !loneString.MatchString(line) && !loneURL.MatchString(line) {
			wide = append(wide, i+1)
		}
	}

	return wide
}

// wideMarkdownLines returns the numbers of the lines of prose that are too wide.
func wideMarkdownLines(text string) (wide []int) {
	var openFence string
	var inParagraph bool
	margins := []int{0} // the indentation of the page's text, and of each open list item

	for i, line := range strings.Split(text, "\n") {
		unquoted := quoteMarkers.ReplaceAllString(line, "")
		content := strings.TrimLeft(unquoted, " \t")
		indent := columns(unquoted) - columns(content)
		for content != "" && indent < margins[len(margins)-1] {
			margins = margins[:len(margins)-1]
		}

		isIndentedCode := !inParagraph && indent >= margins[len(margins)-1]+4

		inParagraph = false
		switch {
		case openFence != "":
			if strings.HasPrefix(content, openFence) {
				openFence = ""
			}
		case content == "" || isIndentedCode || tableOrHeading.MatchString(content):
		case fenceMarker.MatchString(content):
			openFence = fenceMarker.FindString(content)
		default:
			inParagraph = true
			if marker := listMarker.FindString(content); marker != "" {
				margins = append(margins, indent+len(marker))
				content = content[len(marker):]
			}
			if columns(line) > proseColumns && strings.Contains(unbreakable.ReplaceAllString(content, ""), " ") {
				wide = append(wide, i+1)
			}
		}
	}

	return wide
}

func TestWidthOfGo(t *testing.T) {
	for _, s := range sources(t) {
		for _, n := range wideGoLines(s, read(t, s.name)) {
			t.Errorf("%s:%d: wrap code at %d columns and comments at %d", s.name, n, codeColumns, proseColumns)
		}
	}
}

func TestWidthOfMarkdown(t *testing.T) {
	for _, page := range pages(t) {
		for _, n := range wideMarkdownLines(read(t, page)) {
			t.Errorf("%s:%d: wrap prose at %d columns", page, n, proseColumns)
		}
	}
}

// padLine replaces the @ in text with enough letters to give its line the given number of
// characters. It also returns the number of that line.
func padLine(text string, characters int) (string, int) {
	lines := strings.Split(text, "\n")
	i := slices.IndexFunc(lines, func(line string) bool { return strings.Contains(line, "@") })
	return strings.Replace(text, "@", strings.Repeat("é", characters-len(lines[i])+1), 1), i + 1
}

// testLimits checks how many characters the marked line of each text may have. 0 means any number.
func testLimits(t *testing.T, check func(string) []int, limits map[string]int) {
	t.Helper()
	for text, limit := range limits {
		for _, characters := range []int{96, 97, 98, 100, 101, 117, 118, 120, 121, 300} {
			padded, line := padLine(text, characters)
			var want []int
			if limit > 0 && characters > limit {
				want = []int{line}
			}
			if got := check(padded); !slices.Equal(got, want) {
				t.Errorf("%q with %d characters: got lines %v, want %v", text, characters, got, want)
			}
		}
	}
}

func TestWidthRulesForGo(t *testing.T) {
	check := func(text string) []int {
		s, err := parse("p_test.go", text)
		if err != nil {
			t.Fatal(err)
		}
		return wideGoLines(s, text)
	}

	testLimits(t, check, map[string]int{
		"package p\nvar @ int":                 120,
		"package p\n\tvar @ int":               117,
		"package p // @":                       120,
		"package p\n// a @":                    100,
		"package p\n\t// a @":                  97,
		"package p\n//\t@":                     117,
		"package p\n//go:embed @":              120,
		"package p\n// Output:\n// @":          120,
		"package p\n// See https://a/@":        120,
		"package p\n// https://a/@":            0,
		"package p\nvar s = `@`":               120,
		"package p\nvar s = f(\n\"\\\"@\",\n)": 0,
		"package p\nvar s = f(\n\"a\", \"@\")": 120,
		"package p\nvar s = `\n// a @\n`":      0,
		"package p\nvar s = `\n`\nvar @ int":   120,
	})
}

func TestWidthRulesForMarkdown(t *testing.T) {
	testLimits(t, wideMarkdownLines, map[string]int{
		"a @":                   100,
		"> a @":                 100,
		"a\n    b @":            100,
		"- a\n  - b\n\n    c @": 100,
		"```\na\n```\nb @":      100,
		"`a` `@`":               100,
		"see [a](@)":            100,
		"- [a b](@).":           0,
		"(`a @`)":               0,
		"## a @":                0,
		"| a | @ |":             0,
		"```sh\na @\n```":       0,
		"- a\n\n      b @":      0,
		"- a\n\nb\n\n    c @":   0,
	})
}
