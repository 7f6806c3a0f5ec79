package lint

import (
	"cmp"
	"go/ast"
	"go/constant"
	"go/token"
	"go/types"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"starling/store/index"
)

const limitsPage = "docs/reference/limits.md"

// limitConstants holds, for each row of limitsPage that has numbers and no setting, the constants
// that those numbers must equal, in order. An entry is a directory and an expression.
var limitConstants = map[string][]string{
	"Name of a bucket": {"client MaxBucketBytes"},
	"Key":              {"client MaxKeyBytes"},
	"Content type":     {"client MaxContentTypeBytes"},
	"Metadata": {
		"client MaxMetaFields", "client MaxMetaNameBytes", "client MaxNewMetaBytes", "client MaxMetaBytes",
	},
	"TTL":                        {"server/httpapi/internal/wire MaxTTL"},
	"Partition delimiter":        {"ring MaxDelimiterBytes"},
	"Retention of a change feed": {"store/bucket MaxChanges"},

	"Timeout of an increment":                  {"server/httpapi maxAddTimeout"},
	"Wait for a change":                        {"client MaxWait"},
	"Request header":                           {"server/httpapi/internal/conns MaxHeaderBytes"},
	"Idempotency key":                          {"server/httpapi maxIdempotencyKeyBytes", "client dedupWindow"},
	"Operations in a batch":                    {"client MaxBatch"},
	"Operations in a transaction":              {"client MaxTransaction"},
	"Body of a batch or transaction":           {"server/httpapi minBatchBytes"},
	"Values that a batch or transaction reads": {"coordinator MaxBatchReadBytes"},
	"Keys on a page":                           {"coordinator/listing MaxLimit"},
	"Segments of a scan":                       {"client MaxSegments"},
	"Object in an import":                      {"cmd/internal/backupcmd maxLineBytes"},

	"Size of a map":                        {"store/datatype MaxMapElements", "store/datatype MaxMapBytes"},
	"Nesting of a map":                     {"store/datatype MaxMapDepth"},
	"Patch":                                {"store/datatype MaxPatchOps", "store/datatype MaxPathBytes"},
	"Work of a linearizable patch":         {"store/datatype maxSetWork"},
	"Digits of a decimal sum":              {"store/datatype/jsontree MaxSumDigits"},
	"Edits of a key that await a majority": {"store/datatype MaxNotes"},

	"Map that a put can merge with concurrent changes": {"store/datatype MaxFingerprint"},

	"Indexes of a bucket":                   {"store/index MaxIndexes", "store/index MaxSetBytes"},
	"Fields of an index":                    {"store/index MaxFields"},
	"Pointer to a field":                    {"store/document MaxPointerDepth", "store/document MaxPointerBytes"},
	"Index entries of a value":              {"store/index " + strconv.FormatInt(index.Layout{}.MaxBytes(), 10)},
	"Values for the first field of a query": {"store/index MaxValues"},
	"Conditions of a filter":                {"store/document MaxConditions"},
	"Chosen fields":                         {"store/document MaxChosenFields"},
	"Body of a query":                       {"server/httpapi maxQueryBytes"},
	"Entries in an exact count":             {"store countSampleRows"},

	"Command":                   {"server/resp maxCommandBytes", "server/resp maxArgs"},
	"Fields of a set or hash":   {"store/datatype/redisvalue MaxFields"},
	"Keys of an atomic command": {"server/resp maxAtomicKeys"},
	"Queued transaction":        {"server/resp maxCommandBytes"},
	"Source of a script":        {script + "MaxSourceBytes", script + "maxFunctions", script + "maxNesting"},
	"Work of a script":          {script + "maxSteps", script + "MaxTime"},
	"Memory of a script":        {script + "maxBytes"},
	"Call depth of a script":    {script + "maxCallDepth", script + "maxPcallDepth", script + "maxStackSlots"},
	"Reply of a script":         {script + "MaxReplyBytes", script + "maxTableDepth"},
	"Loaded scripts on a node":  {"server/resp maxLoadedBytes"},

	"A transaction's commands for one key": {script + "MaxTime"},
	"Replies of a transaction":             {script + "MaxReplyBytes"},
	"Connection without credentials":       {"server/resp maxUnauthBytes", "server/resp authTimeout"},

	"JSON of an item":                          {"store/table MaxJSONBytes"},
	"Definition of a table":                    {"store/table MaxDefinitionBytes"},
	"Definitions of all tables":                {"store/bucket maxAllDefinitionsBytes"},
	"Names in an expression":                   {"store/table/expression maxNamesBytes"},
	"Operands of a parameter in an older form": {"store/table/expression maxOlderOperands"},

	"Feeds":                                 {"server maxChangeStreams"},
	"Members":                               {"ring MaxMembers"},
	"Members, including removed ones":       {"gossip/state MaxRecords"},
	"Replicas":                              {"ring MaxReplicas"},
	"Partitions":                            {"ring MaxPartitions"},
	"Declared and recently dropped buckets": {"store/bucket MaxRecords"},
	"Links":                                 {"server/link MaxLinks", "store/bucket MaxSites"},
	"Password":                              {"server/auth MinPassword", "server/auth MaxPassword"},
	"Failed logins in a burst":              {"server/auth triesPerPair", "server/auth triesPerUserOrSource"},
	"Tombstones, expired values and records of retries under a quota": {
		"coordinator/quota bookkeepingFactor", "coordinator/quota minBookkeepingBytes",
	},
	"Users, grants, tokens and sessions": {
		registry + "MaxRecords", registry + "maxGrants", registry + "maxSessions",
	},
}

const script, registry = "server/resp/script ", "server/auth/registry "

var (
	limitRow   = regexp.MustCompile(`(?m)^\| (.+?) \| (.+?) \| ?(.*?) \| (.+) \|$`)
	quantity   = regexp.MustCompile(`(\d[\d,]*) ?([KMG]iB|second|minute|day|m\b)?`)
	statusType = regexp.MustCompile("(\\d{3}) `([a-z-]+)`")

	units = map[string]int64{
		"": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30,
		"second": int64(time.Second), "minute": int64(time.Minute), "m": int64(time.Minute),
		"hour": int64(time.Hour), "day": int64(24 * time.Hour),
	}
)

// quantities returns the numbers in a text, with sizes in bytes and times in nanoseconds.
func quantities(text string) (all []int64) {
	for _, m := range quantity.FindAllStringSubmatch(text, -1) {
		n, _ := strconv.ParseInt(strings.ReplaceAll(m[1], ",", ""), 10, 64)
		all = append(all, n*units[m[2]])
	}
	return all
}

// constants evaluates integer constants from their source, because most limits are not exported.
type constants []source

// lookup returns the value of a constant in a directory, or an unknown value.
func (c constants) lookup(dir, name string) constant.Value {
	for _, s := range c {
		if s.pkg != dir || s.test {
			continue
		}

		for _, decl := range s.file.Decls {
			for n := range ast.Preorder(decl) {
				if _, isFunc := n.(*ast.FuncDecl); isFunc {
					break
				}
				if spec, ok := n.(*ast.ValueSpec); ok {
					if i := slices.IndexFunc(spec.Names, func(id *ast.Ident) bool { return id.Name == name }); i >= 0 {
						return c.evaluate(s, spec.Values[i])
					}
				}
			}
		}
	}
	return constant.MakeFromLiteral(name, token.INT, 0)
}

func (c constants) evaluate(s source, expr ast.Expr) constant.Value {
	switch e := expr.(type) {
	case *ast.BinaryExpr:
		x, y := c.evaluate(s, e.X), c.evaluate(s, e.Y)
		if shift, _ := constant.Uint64Val(y); e.Op == token.SHL {
			return constant.Shift(x, e.Op, uint(shift))
		}
		return constant.BinaryOp(x, e.Op, y)
	case *ast.SelectorExpr:
		for _, imported := range s.imports() {
			if dir, ok := strings.CutPrefix(imported, module+"/"); ok && path.Base(dir) == types.ExprString(e.X) {
				return c.lookup(dir, e.Sel.Name)
			}
		}
		return constant.MakeInt64(units[strings.ToLower(e.Sel.Name)]) // such as time.Second
	}
	return c.lookup(s.pkg, types.ExprString(expr))
}

// A setting's default is compared with the configuration page, which package config generates.
func TestLimitsMatchTheCode(t *testing.T) {
	code, settings := constants(sources(t)), read(t, "docs/reference/configuration.md")
	kinds := read(t, "server/httpapi/internal/problem/kinds.go")

	seen := map[string]bool{}
	for _, row := range limitRow.FindAllStringSubmatch(read(t, limitsPage), -1) {
		name, value, setting, failure := row[1], row[2], row[3], row[4]
		seen[name] = true

		var want []int64
		for _, entry := range limitConstants[name] {
			dir, expr, _ := strings.Cut(entry, " ")
			n, _ := constant.Int64Val(code.lookup(dir, expr))
			want = append(want, n)
		}
		if setting != "" && setting != "Setting" {
			_, rest, _ := strings.Cut(settings, "\n| "+setting+" | ")
			byDefault, _, _ := strings.Cut(rest, " | ")
			want = quantities(cmp.Or(byDefault, "0"))
		}

		if got := quantities(value); !slices.Equal(got, want) {
			t.Errorf("%s gives %q the values %d, but the code has %d", limitsPage, name, got, want)
		}
		for _, m := range statusType.FindAllStringSubmatch(failure, -1) {
			if !strings.Contains(kinds, m[1]+`, "`+m[2]+`"`) {
				t.Errorf("%s gives %q the error %s, which does not exist", limitsPage, name, m[0])
			}
		}
	}

	for name := range limitConstants {
		if !seen[name] {
			t.Errorf("%s has no row %q", limitsPage, name)
		}
	}
}
