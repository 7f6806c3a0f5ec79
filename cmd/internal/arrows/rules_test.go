package arrows

import (
	"fmt"
	"path"
	"slices"
	"strings"
)

// rule is what one package of the module may import of the others.
type rule struct {
	pure bool
	may  []string // paths below the module; "…/*" is a subtree
}

// rules has one line for every package. A package under P/internal/ follows
// the line of P, and so does P/Ptest, which helps the tests of all that may import P.
var rules = map[string]rule{
	"ring":                    {pure: true},
	"store/version":           {pure: true},
	"store/object":            {pure: true, may: []string{"store/version"}},
	"store/bucket":            {pure: true, may: []string{"store/datatype"}},
	"store/datatype/crdt":     {pure: true, may: []string{"store/object", "store/version"}},
	"store/datatype/register": {pure: true, may: []string{"store/datatype/crdt", "store/object", "store/version"}},
	"store/datatype":          {pure: true, may: []string{"store/bucket", "store/datatype/crdt", "store/datatype/register", "store/object", "store/version"}},
	"gossip/state":            {pure: true, may: []string{"ring", "store/bucket"}},
	"gossip/topology":         {pure: true, may: []string{"config/words", "ring", "gossip/state", "store/bucket"}},
	"coordinator/quorum":      {pure: true, may: []string{"store/object", "store/version"}},
	"coordinator/health":      {pure: true},
	"coordinator/pace":        {pure: true},
	"coordinator/traffic":     {pure: true},
	"store/merkle":            {pure: true},
	"antientropy/purge":       {pure: true, may: []string{"ring", "store/object", "store/version"}},

	"coordinator/admit": {},

	"store/uring":      {},
	"store":            {may: []string{"store/datatype", "store/merkle", "store/object", "store/uring", "store/version"}},
	"store/replica":    {may: []string{"ring", "store", "store/bucket", "store/merkle", "store/object", "store/version"}},
	"gossip/rpc":       {may: []string{"config/certs", "gossip/rpc/workers", "ring", "store/object", "store/version"}},
	"gossip/clock":     {may: []string{"gossip/rpc", "ring"}},
	"gossip":           {may: []string{"config/certs", "ring", "gossip/rpc", "gossip/state", "store/bucket"}},
	"coordinator":      {may: []string{"ring", "gossip/rpc", "gossip/rpc/workers", "store", "store/replica", "store/merkle", "store/bucket", "store/datatype/crdt", "store/datatype/register", "store/datatype", "store/object", "store/version", "coordinator/admit", "coordinator/quorum", "coordinator/health", "coordinator/trace"}},
	"coordinator/hint": {may: []string{"gossip/rpc", "ring", "coordinator/pace", "store/object", "store/version"}},
	"antientropy":      {may: []string{"config/words", "ring", "gossip/rpc", "store", "store/replica", "store/bucket", "store/object", "store/version", "coordinator/quorum", "coordinator/pace", "store/merkle", "antientropy/purge"}},

	"coordinator/api": {may: []string{"client", "config/certs", "coordinator/access/*", "coordinator/admit", "config/nearest", "config/words", "coordinator", "coordinator/api/console", "coordinator/backup/*", "coordinator/health", "coordinator/hint", "coordinator/trace", "coordinator/traffic", "antientropy", "antientropy/purge", "store", "store/replica", "gossip/rpc", "gossip/rpc/workers", "gossip/state", "gossip/topology", "ring", "store/bucket", "store/datatype/crdt", "store/datatype/register", "store/datatype", "store/object", "store/version"}},

	"coordinator/resp": {may: []string{"client", "config/certs", "coordinator", "coordinator/access/*", "coordinator/admit", "coordinator/traffic", "gossip/rpc", "gossip/state", "ring", "store", "store/bucket/*", "store/object", "store/replica", "store/version"}},

	"coordinator/backup":         {may: []string{"client", "config/words", "coordinator/backup/archive", "coordinator/pace", "coordinator/quorum", "gossip/rpc", "ring", "store/*"}},
	"coordinator/backup/archive": {may: []string{"client", "store/bucket", "store/object", "store/version"}},

	"coordinator/api/console": {},
	"coordinator/trace":       {may: []string{"gossip/rpc", "ring"}},
	"gossip/rpc/workers":      {},

	"coordinator/access":          {may: []string{"client", "config/certs", "coordinator/access/registry", "gossip/rpc", "ring", "store/version"}},
	"coordinator/access/registry": {pure: true, may: []string{"client", "store/version"}},

	"config/certs":   {},
	"config":         {may: []string{"config/certs", "config/nearest"}},
	"config/nearest": {pure: true},
	"config/words":   {pure: true},
	"client":         {},

	"cmd/internal/arrows": {},
	"cmd/internal/socket": {},
	"cmd/internal/memory": {},
	"cmd/internal/e2e":    {},
	"cmd/internal/load":   {may: []string{"client"}},
	// They do what users of a cluster do.
	"cmd/internal/lab":   {may: []string{"client", "cmd/internal/lab/rig", "cmd/internal/load", "deploy/local"}},
	"cmd/internal/bench": {may: []string{"client", "cmd/internal/lab", "cmd/internal/lab/rig", "cmd/internal/load", "cmd/internal/sim/clients", "cmd/internal/sim/linear", "cmd/internal/sim/scenario", "ring", "store", "store/object", "store/version"}},

	"deploy/local":           {},
	"cmd/internal/lab/chaos": {may: []string{"client", "cmd/internal/lab", "cmd/internal/lab/rig", "cmd/internal/sim/clients", "cmd/internal/sim/oracle", "cmd/internal/sim/scenario", "config/words"}},
	"cmd/internal/lab/demo":  {may: []string{"client", "cmd/internal/lab", "cmd/internal/lab/rig", "cmd/internal/sim/clients", "config/nearest", "config/words", "coordinator/api/console", "store/object", "store/version"}},
	"cmd/internal/lab/tour":  {may: []string{"client", "cmd/internal/lab", "cmd/internal/lab/demo"}},
	"cmd/internal/lab/rig":   {may: []string{"gossip"}},

	"cmd/internal/migrate":        {may: []string{"client", "cmd/internal/migrate/source", "store/datatype/crdt"}},
	"cmd/internal/migrate/source": {may: []string{"client", "store/datatype/crdt"}},

	"cmd/internal/node": {may: []string{"ring", "gossip/*", "store/*", "coordinator/*", "antientropy/*", "client", "config", "config/certs", "config/words", "cmd/internal/diagnosis", "cmd/internal/observer"}},
	"cmd/internal/sim":  {may: []string{"ring", "gossip/*", "store/*", "coordinator/*", "antientropy/*", "config", "client", "cmd/internal/*"}},
	"cmd/starling":      {may: []string{"cmd/internal/*", "coordinator/access/registry", "config", "config/certs", "config/words", "client", "gossip/state"}},

	"cmd/internal/release":    {}, // a module of its own
	"cmd/internal/deployment": {},

	// The oracle stands outside of what it judges.
	"cmd/internal/sim/oracle":   {pure: true},
	"cmd/internal/sim/linear":   {may: []string{"client", "cmd/internal/sim/clients", "cmd/internal/sim/oracle", "cmd/internal/sim/scenario"}},
	"cmd/internal/sim/scenario": {may: []string{"cmd/internal/sim/oracle"}},
	"cmd/internal/sim/search":   {may: []string{"cmd/internal/sim/linear", "cmd/internal/sim/oracle", "cmd/internal/sim/scenario", "config"}},
	"cmd/internal/sim/clients":  {may: []string{"client", "cmd/internal/sim/oracle", "cmd/internal/sim/scenario"}},
	"cmd/internal/sim/cores":    {may: []string{"cmd/internal/sim/oracle", "cmd/internal/sim/scenario", "antientropy/purge", "coordinator/quorum", "gossip/state", "ring", "store/datatype", "store/object", "store/version"}},

	"cmd/internal/diagnosis":              {pure: true, may: []string{"client", "config/words", "coordinator/traffic", "gossip/state", "ring"}},
	"cmd/internal/observer":               {may: []string{"client", "cmd/internal/diagnosis", "coordinator/traffic", "gossip/rpc", "gossip/state", "ring"}},
	"cmd/internal/monitoring/prometheus3": {}, // a module of its own
	"cmd/internal/monitoring":             {may: []string{"client", "cmd/internal/diagnosis"}},
}

// owners are the packages that may import a library, the longest matching
// path deciding.
var owners = map[string][]string{
	"github.com/cockroachdb/pebble":         {"store"},
	"github.com/cockroachdb/pebble/v2/vfs":  {"store", "cmd/internal/node", "cmd/internal/sim", "cmd/internal/lab/rig"},
	"github.com/hashicorp/memberlist":       {"gossip"},
	"github.com/anishathalye/porcupine":     {"cmd/internal/sim/linear"},
	"go.etcd.io/bbolt":                      {"cmd/internal/migrate/source"},
	"github.com/minio/minio-go":             {"coordinator/backup/archive", "cmd/internal/bench"},
	"github.com/KimMachineGun/automemlimit": {"config"},
	"github.com/spf13/viper":                {"config"},
	"github.com/spf13/pflag":                {"config", "cmd/starling", "cmd/internal/sim/search"},
	"github.com/spf13/cobra":                {"cmd/starling"},
	"github.com/go-chi/chi":                 {"coordinator/api"},
	"github.com/prometheus/prometheus":      {"cmd/internal/monitoring"}, // and of it only the tests
}

// pureLibraries are those of pure functions.
var pureLibraries = []string{"github.com/cespare/xxhash/v2", "google.golang.org/protobuf/encoding/protowire"}

// impure are the standard packages that bring goroutines' tools, the outside
// world or randomness; with all below them.
var impure = []string{"context", "crypto/rand", "log", "math/rand", "net", "os", "runtime", "sync", "syscall", "testing", "unsafe"}

// clock are the names of package time that depend on when they are called.
var clock = []string{"After", "AfterFunc", "NewTicker", "NewTimer", "Now", "Since", "Sleep", "Tick", "Until"}

// under says whether path is root or lies below it.
func under(path, root string) bool {
	return path == root || strings.HasPrefix(path, root+"/")
}

func matches(path string, patterns []string) bool {
	return slices.ContainsFunc(patterns, func(p string) bool {
		root, subtree := strings.CutSuffix(p, "/*")
		return path == root || subtree && under(path, root)
	})
}

// governing is the package whose rule covers pkg.
func governing(pkg string) string {
	if _, ok := rules[pkg]; ok {
		return pkg
	}
	if i := strings.LastIndex(pkg, "/internal/"); i >= 0 {
		return governing(pkg[:i])
	}
	if p, ok := helped(pkg); ok {
		return governing(p)
	}
	return pkg
}

// helped is P of P/Ptest.
func helped(pkg string) (string, bool) {
	p := path.Dir(pkg)
	return p, path.Base(pkg) == path.Base(p)+"test"
}

// checkImports says what is wrong with the imports of one file of a package.
// Tests of a pure package may use any library; in all else the tests keep the
// rules of their package. The commands' tests drive the whole.
func checkImports(pkg string, test bool, imports []string) []string {
	name := governing(pkg)
	r, ok := rules[name]
	if !ok {
		return []string{fmt.Sprintf("%s has no line in the table of rules", pkg)}
	}
	if test && under(pkg, "cmd") {
		return nil
	}
	var bad []string
	for _, path := range imports {
		if why := refuse(pkg, name, r, test, path); why != "" {
			bad = append(bad, fmt.Sprintf("%s imports %s: %s", pkg, path, why))
		}
	}
	return bad
}

func refuse(pkg, name string, r rule, test bool, imported string) string {
	if own, ok := strings.CutPrefix(imported, module+"/"); ok {
		if p, ok := helped(own); ok {
			if !test {
				return "it is for tests"
			}
			own = p
		}
		if under(own, pkg) && test || own == name || under(own, name+"/internal") || matches(own, r.may) {
			return ""
		}
		return "not among the packages that it may import"
	}
	if !strings.Contains(strings.Split(imported, "/")[0], ".") {
		return refuseStandard(r, test, imported)
	}
	switch owner, has := ownersOf(imported); {
	case has && !slices.Contains(owner, name):
		return "only for " + strings.Join(owner, ", ")
	case test:
		return ""
	case name == "client":
		return "the client needs nothing but the standard library"
	case r.pure && !slices.Contains(pureLibraries, imported):
		return "not a library of pure functions"
	}
	return ""
}

func refuseStandard(r rule, test bool, path string) string {
	if r.pure && !test && slices.ContainsFunc(impure, func(root string) bool { return under(path, root) }) {
		return "pure code has no part in it"
	}
	return ""
}

func ownersOf(path string) ([]string, bool) {
	best := ""
	for root := range owners {
		if under(path, root) && len(root) > len(best) {
			best = root
		}
	}
	return owners[best], best != ""
}

// topLevel is what may stand at the top; names that start with a dot may too.
var topLevel = []string{
	"cmd", "ring", "gossip", "store", "coordinator", "antientropy", "config", "deploy", "go.mod", "go.sum", "Makefile",
	"client", "docs", "findings", "README.md", "LICENSE", "CHANGELOG.md", "CONTRIBUTING.md",
}

// built is what the project itself makes there and version control ignores.
var built = []string{"bin", "dist", "coverage.out", "starling-data"}

// checkLayout says which entries of the top level are too many and which lack.
func checkLayout(names []string) []string {
	var bad []string
	for _, name := range names {
		if !strings.HasPrefix(name, ".") && !slices.Contains(topLevel, name) && !slices.Contains(built, name) {
			bad = append(bad, name+" does not belong to the top level")
		}
	}
	for _, name := range topLevel {
		if !slices.Contains(names, name) {
			bad = append(bad, name+" is missing")
		}
	}
	return bad
}
