package lint

import (
	"cmp"
	"os"
	"slices"
	"strings"
	"testing"
)

// layers lists the top-level folders from the top down. A package may import from its own folder
// and from lower layers. docs/architecture.md has the same list.
var layers = []string{
	"test", "cmd", "tools", "lab importer", "server", "antientropy coordinator", "gossip",
	"config", "internal", "store", "ring client deploy docs",
}

// belowAllLayers lists the helpers that any layer may import. They must import nothing from this
// module, so that no dependency on a higher layer can pass through them.
var belowAllLayers = []string{"internal/invariant", "internal/skiptest", "internal/sleep", "internal/waittest"}

// pure packages take events and the time as arguments, and return decisions. They import only each
// other, the types of packages client and admin, and pureLibraries.
var pure = strings.Fields(`
	ring
	store/bucket store/capacity store/codec store/datatype store/datatype/redisvalue store/datatype/jsontree store/datatype/register store/document store/index store/merkle store/object store/strictjson store/varint store/version
	store/table store/table/expression store/table/partiql
	internal/backoff internal/words
	gossip/state gossip/topology
	coordinator/breaker coordinator/quorum antientropy/purge
	server/auth/registry server/health/diagnosis server/health/traffic
	lab/oracle`)

// memo only remembers the results of a pure function, so its lock cannot change any outcome.
const memo = "store/table/cache.go"

var pureLibraries = []string{"github.com/cespare/xxhash/v2", "google.golang.org/protobuf/encoding/protowire"}

// impure are the parts of the standard library that pure packages must not import.
var impure = []string{
	"context", "crypto/rand", "log", "math/rand", "net", "os", "runtime", "sync", "syscall", "testing", "unsafe",
}

// clock are the names in package time that depend on when they are called.
var clock = []string{"After", "AfterFunc", "NewTicker", "NewTimer", "Now", "Since", "Sleep", "Tick", "Until"}

// owners maps a library to the packages that may use it, tests aside.
var owners = map[string]string{
	"github.com/cockroachdb/pebble":     "store, store/internal/base, store/internal/disk, store/internal/keys",
	"github.com/hashicorp/memberlist":   "gossip",
	"github.com/pelletier/go-toml":      "config",
	"github.com/spf13/viper":            "config",
	"go.yaml.in/yaml":                   "config",
	"github.com/spf13/cobra":            "cmd/...",
	"github.com/go-chi/chi":             "server/httpapi, server/httpapi/adminapi",
	"github.com/gomodule/redigo":        "lab/load, lab/clients",
	"github.com/prometheus/common":      "lab",
	"go.etcd.io/bbolt":                  "importer/source",
	"github.com/anishathalye/porcupine": "tools/check/linear",
	"github.com/yuin/gopher-lua":        "server/resp/script",
	"github.com/minio/minio-go":         "server/backup/archive, tools/bench, tools/check",
	"gopkg.in/ini.v1":                   "server/backup/archive",
	"go.opentelemetry.io":               "internal/trace",
}

// legacyUsers lists the packages that open a data directory or read a backup. Only they may import
// the formats of earlier releases, tests aside.
var legacyUsers = []string{"server", "server/backup", "server/backup/archive"}

// fileSystem is the part of Pebble that anyone may use, to give a store another disk.
const fileSystem = "github.com/cockroachdb/pebble/v2/vfs"

// under reports whether path is one of the roots or lies below one.
func under(path string, roots ...string) bool {
	return slices.ContainsFunc(roots, func(root string) bool {
		return path == root || strings.HasPrefix(path, root+"/")
	})
}

func folderOf(pkg string) string {
	folder, _, _ := strings.Cut(pkg, "/")
	return folder
}

func layerOf(pkg string) int {
	return slices.IndexFunc(layers, func(l string) bool { return slices.Contains(strings.Fields(l), folderOf(pkg)) })
}

// checkImport returns the reason why a file of pkg must not import a path, or "" if it may.
// Packages whose names end in "test" support tests, and only tests may use them.
func checkImport(pkg string, inTest bool, path string) string {
	own, isOwn := strings.CutPrefix(path, module+"/")
	isStandard := !isOwn && !strings.Contains(folderOf(path), ".")
	isPure := !inTest && slices.Contains(pure, pkg)
	inTest = inTest || strings.HasSuffix(pkg, "test") || under(pkg, "test")
	switch {
	case under(pkg, "client") && !isStandard && !under(own, "client"):
		return "the client and its tests depend only on the standard library"
	case isOwn && slices.Contains(belowAllLayers, pkg) && own != pkg:
		return "the tests of every layer use this package"
	case isOwn && strings.HasSuffix(own, "test") && !inTest:
		return "it is only for tests"
	case isOwn && own == "server/legacy" && !inTest && !slices.Contains(legacyUsers, pkg):
		return "only the code that opens a data directory or reads a backup may know the old formats"
	case isOwn && slices.Contains(belowAllLayers, own):
		return ""
	case isOwn && folderOf(own) != folderOf(pkg) && layerOf(own) <= layerOf(pkg):
		return "it is not in a lower layer"
	case isOwn && isPure && own != "client" && own != "client/admin" && !slices.Contains(pure, own),
		isStandard && isPure && under(path, impure...),
		!isOwn && !isStandard && isPure && !slices.Contains(pureLibraries, path):
		return "it is not pure"
	}

	for library, owner := range owners {
		isOwner := slices.Contains(strings.Split(owner, ", "), pkg) || owner == folderOf(pkg)+"/..."
		if under(path, library) && !under(path, fileSystem) && !isOwner && !inTest {
			return "only " + owner + " may use it"
		}
	}

	return ""
}

func TestImports(t *testing.T) {
	var seen []string
	for _, s := range sources(t) {
		seen = append(seen, s.pkg)
		if layerOf(s.pkg) < 0 {
			t.Errorf("%s is in no layer", s.name)
		}

		for _, path := range s.imports() {
			if why := checkImport(s.pkg, s.test, path); why != "" && (s.name != memo || path != "sync") {
				t.Errorf("%s imports %s: %s", s.name, path, why)
			}
		}

		if !s.test && slices.Contains(pure, s.pkg) {
			for _, problem := range checkPure(s) {
				t.Error(problem)
			}
		}
	}

	for _, pkg := range pure {
		if !slices.Contains(seen, pkg) {
			t.Errorf("the pure package %s does not exist", pkg)
		}
	}
}

func TestForbiddenImportsAreReported(t *testing.T) {
	for _, c := range [][2]string{
		{"store", "starling/coordinator"},
		{"antientropy", "starling/coordinator/quorum"},
		{"coordinator", "starling/internal/rpc/rpctest"},
		{"store/storetest", "starling/internal/rpc/rpctest"},
		{"internal/waittest", "starling/ring"},
		{"ring", "math/rand/v2"},
		{"server/resp", "github.com/gomodule/redigo/redis"},
		{"server/link", "starling/server/legacy"},
		{"store/object", "starling/store"},
		{"client", "github.com/cespare/xxhash/v2"},
		{"server", "github.com/cockroachdb/pebble/v2"},
		{"coordinator", "go.opentelemetry.io/otel/trace"},
	} {
		if checkImport(c[0], false, c[1]) == "" {
			t.Errorf("%s may import %s", c[0], c[1])
		}
	}

	s, err := parse("ring/x.go", `package ring; import t "time"; func f() { go t.Now() }`)
	if problems := checkPure(s); err != nil || len(problems) != 2 {
		t.Errorf("a goroutine that reads the clock is reported as %q, %v", problems, err)
	}
}

func TestTopLevel(t *testing.T) {
	want := strings.Fields(
		strings.Join(layers, " ") + " go.mod go.sum Makefile README.md LICENSE CHANGELOG.md CONTRIBUTING.md" +
			" SECURITY.md",
	)

	generated := []string{"bin", "dist", "coverage.out", "starling-data"}
	entries, err := os.ReadDir(root)
	if err != nil {
		t.Fatal(err)
	}

	var got []string
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), ".") && !slices.Contains(generated, e.Name()) {
			got = append(got, e.Name())
		}
	}

	slices.SortFunc(want, cmp.Compare)
	if !slices.Equal(got, want) {
		t.Errorf("the top level has\n%v, want\n%v", got, want)
	}
}

// The Makefile may exempt only pure packages, and this one, from the race detector.
func TestOnlyPurePackagesSkipTheRaceDetector(t *testing.T) {
	for pkg := range strings.FieldsSeq(makeVariable(t, "SEQUENTIAL")) {
		if !slices.Contains(pure, pkg) && pkg != "test/lint" {
			t.Errorf("%s is not pure: remove it from SEQUENTIAL in the Makefile", pkg)
		}
	}
}
