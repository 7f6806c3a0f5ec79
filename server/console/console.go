package console

import (
	"bytes"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"io/fs"
	"maps"
	"net/http"
	"path"
	"slices"
	"strconv"
	"strings"

	"starling/docs"
)

//go:embed assets
var assets embed.FS

// Prefix is the URL path prefix of the console's static files. The page itself is served at /.
const Prefix = "/console/"

const page = "index.html"

// policy is the Content-Security-Policy of every file.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; " +
	"trusted-types 'none'"

// mediaTypes maps file extensions to media types.
var mediaTypes = map[string]string{
	".html": "text/html; charset=utf-8",
	".js":   "text/javascript; charset=utf-8",
	".css":  "text/css; charset=utf-8",
	".txt":  "text/plain; charset=utf-8",
	".svg":  "image/svg+xml",
}

// file is a static file with its response headers.
type file struct {
	body        []byte
	contentType string
	etag        string
}

func newFile(body []byte, contentType string) file {
	sum := sha256.Sum256(body)
	return file{body, contentType, `"` + hex.EncodeToString(sum[:8]) + `"`}
}

// A Site holds the console page and its static files, keyed by name.
type Site map[string]file

var files = mustLoad(assets)

// With returns a copy of the console that also loads the scripts and style sheets in the assets
// directory of extra. The demo uses it to add its panel. It does not affect [Serve].
func With(extra fs.FS) Site {
	site := mustLoad(extra)
	var tags string
	for _, name := range slices.Sorted(maps.Keys(site)) {
		switch path.Ext(name) {
		case ".js":
			tags += `<script type="module" src="console/` + name + `"></script>`
		case ".css":
			tags += `<link rel="stylesheet" href="console/` + name + `">`
		}
	}

	maps.Copy(site, files)
	site[page] = newFile(
		bytes.Replace(files[page].body, []byte("</head>"), []byte(tags+"</head>"), 1), mediaTypes[".html"],
	)

	return site
}

// mustLoad reads all files in the assets directory. It panics if a file is unreadable or has no
// known media type, because both are build errors.
func mustLoad(from fs.FS) Site {
	all := Site{}
	err := fs.WalkDir(from, "assets", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}

		body, err := fs.ReadFile(from, name)
		if err != nil {
			return err
		}

		contentType, ok := mediaTypes[path.Ext(name)]
		if !ok {
			panic("console: no media type for " + name)
		}

		all[strings.TrimPrefix(name, "assets/")] = newFile(body, contentType)
		return nil
	})
	if err != nil {
		panic(err)
	}

	return all
}

// Serve handles a GET or HEAD request for / or for a file under [Prefix]. If there is no such file,
// it writes nothing and returns false.
func Serve(w http.ResponseWriter, r *http.Request) bool { return files.Serve(w, r) }

// Serve is like the package-level [Serve], but serves the files of s.
func (s Site) Serve(w http.ResponseWriter, r *http.Request) bool {
	name := page
	if r.URL.Path != "/" {
		name = strings.TrimPrefix(r.URL.Path, Prefix)
		if name == r.URL.Path || name == page { // the page is served only at /
			return false
		}
	}

	f, ok := s.find(name)
	if !ok {
		return false
	}

	h := w.Header()
	h.Set("Content-Security-Policy", policy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cache-Control", "no-cache")
	h.Set("Etag", f.etag)
	if matchesETag(r.Header.Values("If-None-Match"), f.etag) {
		w.WriteHeader(http.StatusNotModified)
		return true
	}

	h.Set("Content-Type", f.contentType)
	h.Set("Content-Length", strconv.Itoa(len(f.body)))
	w.WriteHeader(http.StatusOK)
	if r.Method != http.MethodHead {
		_, _ = w.Write(f.body) // fails only if the client has disconnected
	}
	return true
}

// find returns the named file. Pages of the documentation are rarely requested, so they are read on
// demand instead of being kept on the heap.
func (s Site) find(name string) (file, bool) {
	if doc, ok := strings.CutPrefix(name, "docs/"); ok {
		body, err := docs.Pages.ReadFile(doc)
		return newFile(body, mediaTypes[".txt"]), err == nil
	}
	f, ok := s[name]
	return f, ok
}

// matchesETag reports whether an If-None-Match header lists etag or "*". Splitting at commas is
// safe because the console's ETags contain none.
func matchesETag(header []string, etag string) bool {
	for _, line := range header {
		for tag := range strings.SplitSeq(line, ",") {
			tag = strings.TrimPrefix(strings.TrimSpace(tag), "W/")
			if tag == etag || tag == "*" {
				return true
			}
		}
	}

	return false
}
