package lint

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"
)

// recipeLink matches a link to a recipe's file, and the code block that follows it, if any.
var recipeLink = regexp.MustCompile("(?s)\\]\\(\\.\\./\\.\\./(client/recipes/[^)]+)\\)(?::\n\n```\\w+\n(.*?)```)?")

// `make test-clients` runs the files, so each needs a link, and a listing must equal its file.
func TestPagesShowTheRecipes(t *testing.T) {
	linked := map[string]bool{}
	for _, page := range pages(t) {
		for _, m := range recipeLink.FindAllStringSubmatch(read(t, page), -1) {
			linked[m[1]] = true
			if m[2] != "" && m[2] != read(t, m[1]) {
				t.Errorf("%s differs from %s: copy the file into the page", page, m[1])
			}
		}
	}

	files, _ := fs.Glob(os.DirFS(root), "client/recipes/*/*.*")
	for _, name := range append(files, "client/recipes/buckets.sh") {
		if !linked[name] {
			t.Errorf("no page links to %s", name)
		}
	}
}

// The overview measures how much code the clients save. Every line counts unless it is blank.
func TestFiveFeaturesFitIn25Lines(t *testing.T) {
	for _, name := range []string{"main.py", "main.ts", "main.go"} {
		text := read(t, path.Join("client/recipes/overview", name))
		if lines := strings.FieldsFunc(text, func(r rune) bool { return r == '\n' }); len(lines) > 25 {
			t.Errorf("%s has %d lines", name, len(lines))
		}
	}
}
