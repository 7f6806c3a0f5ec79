package clustercmd

import (
	"archive/tar"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/internal/safefile"
	"starling/internal/words"
)

const (
	// diagTimeout is the timeout for each request to a node.
	diagTimeout = 10 * time.Second
	// defaultCPUProfile and maxCPUProfile are the default and maximum duration of a CPU profile.
	defaultCPUProfile, maxCPUProfile = 10 * time.Second, 30 * time.Second
)

type diagFile struct{ name, path string }

// diagFiles lists the documents to fetch from every node, with their file names in the archive.
var diagFiles = []diagFile{
	{"node.json", "/v1/node"},
	{"peers.json", "/v1/node/peers"},
	{"ready.json", "/readyz"},
	{"health.json", "/v1/health"},
	{"history.json", "/v1/history"},
	{"events.json", "/v1/events"},
	{"cluster.json", "/v1/cluster"},
	{"ring.json", "/v1/ring"},
	{"hints.json", "/v1/hints"},
	{"repair.json", "/v1/repair"},
	{"scrub.json", "/v1/scrub"},
	{"buckets.json", "/v1/buckets"},
	{"metrics.txt", "/metrics"},
}

// diagProfiles lists the additional files that --profiles fetches.
var diagProfiles = []diagFile{
	{"heap.pprof", "/debug/pprof/heap"},
	{"goroutines.txt", "/debug/pprof/goroutine?debug=2"},
	{"mutex.pprof", "/debug/pprof/mutex"},
}

// diagOptions holds the flags of "starling diag".
type diagOptions struct {
	path     string
	profiles bool
	cpu      time.Duration
}

func newDiagCommand(a *cli.App) *cobra.Command {
	o := diagOptions{cpu: defaultCPUProfile}
	cmd := &cobra.Command{
		Use:   "diag [FILE]",
		Short: "Collect diagnostics from all nodes into one archive",
		Long: `Collect diagnostics into FILE (default starling-diag-TIME.tar.gz), a compressed tar
archive. It has one directory per node, with the node's build, settings, clock,
peer connectivity, members, ring, hints, repair and scrub status, bucket names and
properties, and metrics. It also has the cluster's convergence status, pending
transfers and the findings of "starling doctor". --profiles adds memory, goroutine
and CPU profiles of every node.

The archive contains no keys, values or secrets. It does contain node names and
addresses, bucket names and file paths.

One reachable node is enough, because it fetches the files of the other members with
your permissions. Files that cannot be fetched are listed in errors.txt with the
reason. The archive is then written without them, and the exit code is 5.`,
		Example: `  starling diag
  starling diag --profiles --cpu 20s before.tar.gz`,
		Args: cli.OptionalArg("FILE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.cpu < time.Second || o.cpu > maxCPUProfile {
				return cli.Usagef("invalid --cpu %v: must be between 1s and %v", o.cpu, maxCPUProfile)
			}
			o.path = "starling-diag-" + time.Now().UTC().Format("20060102T150405Z") + ".tar.gz"
			if len(args) > 0 {
				o.path = args[0]
			}
			return writeDiagArchive(cmd.Context(), a, o)
		},
	}

	f := cmd.Flags()
	f.BoolVar(&o.profiles, "profiles", false, "include memory, goroutine and CPU profiles")
	cli.DurationVar(f, &o.cpu, "cpu", o.cpu, "with --profiles: duration of the CPU profile")
	return cmd
}

// diagDoc is the JSON output of "starling diag".
type diagDoc struct {
	File   string   `json:"file"`
	Bytes  int64    `json:"bytes"`
	Nodes  []string `json:"nodes"` // the nodes that supplied at least one file
	Files  int      `json:"files"`
	Failed []string `json:"failed"`
}

// writeDiagArchive collects the diagnostics into o.path. A regular file is replaced only by a
// valid archive.
func writeDiagArchive(ctx context.Context, a *cli.App, o diagOptions) (err error) {
	members, err := fetchMembers(ctx, a)
	if err != nil {
		return err
	}

	if len(members) == 0 { // The node has no cluster yet, and is the only source.
		self, err := cli.CallAdminWith(ctx, a, (*admin.Client).Node, a.Endpoints()[0])
		if err != nil {
			return err
		}
		members = []admin.Member{{Name: self.Name, HTTP: a.Endpoints()[0]}}
	}

	limit := diagTimeout
	if o.profiles {
		limit += o.cpu
	}

	c, err := a.DialAdmin(client.Options{Attempts: len(a.Endpoints()), AttemptTimeout: limit, Timeout: 2 * limit})
	if err != nil {
		return err
	}
	defer c.Close()

	f, err := safefile.Create(o.path, 0o600)
	if err != nil {
		return cli.AsUsageError(err)
	}

	out := &countingWriter{w: f}
	if isStandardOutput(a, f.File) {
		a.Out = a.Err // the summary must not end up in the archive
	}

	d := newDiagArchive(out)
	fetchDiagnostics(ctx, a, d, c, members, o)
	if err := d.close(); err != nil {
		return errors.Join(err, f.Discard())
	}
	if err := f.Commit(); err != nil {
		return err
	}

	d.doc.File, d.doc.Bytes = o.path, out.bytes
	if err := printDiagSummary(a, d.doc); err != nil || len(d.doc.Failed) == 0 {
		return err
	}
	return cli.ErrPartialArchive
}

func printDiagSummary(a *cli.App, doc diagDoc) error {
	var l cli.Lines
	for _, f := range doc.Failed {
		l.Add(cli.Amber, "missing: %s", f)
	}

	l.Add(cli.Plain, "%s: %s from %s, %s",
		doc.File, words.Count(doc.Files, "file"), words.Count(len(doc.Nodes), "node"), words.Bytes(doc.Bytes))
	return a.PrintJSONOrLines(doc, l)
}

// isStandardOutput reports whether f and standard output are the same file.
func isStandardOutput(a *cli.App, f *os.File) bool {
	out, ok := a.Out.(*os.File)
	if !ok {
		return false
	}
	x, _ := f.Stat() // SameFile returns false for nil
	y, _ := out.Stat()
	return os.SameFile(x, y)
}

// countingWriter counts the bytes that are written to w.
type countingWriter struct {
	w     io.Writer
	bytes int64
}

// Write implements [io.Writer].
func (c *countingWriter) Write(b []byte) (int, error) {
	n, err := c.w.Write(b)
	c.bytes += int64(n)
	return n, err
}

// fetchDiagnostics adds the cluster-wide documents and every member's files to d.
func fetchDiagnostics(
	ctx context.Context, a *cli.App, d *diagArchive, c *admin.Client, members []admin.Member, o diagOptions,
) {
	convergence, err := cli.CallAdminWith(ctx, a, (*admin.Client).Convergence, admin.StalePairs)
	d.addJSON("convergence.json", convergence, err)
	plan, err := fetchPlan(ctx, a, admin.Proposal{})
	d.addJSON("plan.json", plan, err)

	doctor, err := diagnose(ctx, a)
	d.addJSON("doctor.json", doctor, err)
	d.addJSON("cli.json", cli.ReadVersion(), nil)

	folders := assignFolders(members)
	responded := make([]bool, len(members))
	forEachMember(members, func(i int, m admin.Member) {
		files := diagFiles
		if o.profiles {
			files = slices.Concat(files, diagProfiles, []diagFile{{
				"cpu.pprof", fmt.Sprintf("/debug/pprof/profile?seconds=%d", int(o.cpu.Seconds())),
			}})
		}

		for _, f := range files {
			body, err := fetchMemberFile(ctx, c, m, f.path)
			p, ok := errors.AsType[*client.Problem](err)
			if ok && f.path == "/readyz" && p.Type == "/problems/not-ready" {
				body, err = json.Marshal(p) // The file must record why the node is not ready.
			}

			d.add(folders[i], f.name, body, err)
			responded[i] = responded[i] || err == nil
			if errors.Is(err, client.ErrUnreachable) || errors.Is(err, errWrongNode) {
				return // the remaining requests would fail too
			}
		}
	})

	for i, m := range members {
		if responded[i] {
			d.doc.Nodes = append(d.doc.Nodes, m.Name)
		}
	}
}

// fetchMemberFile fetches a path from a member, or from a node without a cluster if m has no ID.
func fetchMemberFile(ctx context.Context, c *admin.Client, m admin.Member, path string) ([]byte, error) {
	if m.ID == "" {
		return c.Fetch(ctx, m.HTTP, path)
	}
	return callMember(ctx, c, m, func(address string) ([]byte, error) { return c.Fetch(ctx, address, path) })
}

// diagArchive is a diagnostics archive that is being written. Files may be added concurrently.
type diagArchive struct {
	gz  *gzip.Writer
	tar *tar.Writer
	now time.Time

	mu  sync.Mutex
	doc diagDoc
	err error // first write error; later writes are skipped
}

func newDiagArchive(w io.Writer) *diagArchive {
	gz := gzip.NewWriter(w)
	return &diagArchive{
		gz:  gz,
		tar: tar.NewWriter(gz),
		now: time.Now(),
		doc: diagDoc{Nodes: []string{}, Failed: []string{}},
	}
}

// assignFolders returns a distinct folder name for each member.
func assignFolders(members []admin.Member) (folders []string) {
	taken := map[string]bool{}
	for _, m := range members {
		folder := nodeFolder(m.Name)
		if taken[folder] { // node names need not be unique
			folder = nodeFolder(m.Name + "-" + m.ID)
		}
		taken[folder] = true
		folders = append(folders, folder)
	}

	return folders
}

// add writes a file to folder, which is empty or ends in a slash. If err is not nil, the file is
// recorded as missing instead.
func (d *diagArchive) add(folder, name string, body []byte, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()

	full := folder + name
	if err != nil {
		d.doc.Failed = append(d.doc.Failed, full+": "+cli.ErrorText(err))
		return
	}
	if strings.HasSuffix(name, ".json") {
		body = lostKeyNames.ReplaceAll(body, []byte("$1"))
	}
	d.writeLocked(full, body)
}

// lostKeyNames matches the sentence in which the finding KeysLost names keys, within a JSON string.
// An archive is meant to be shared, so it must not have them.
var lostKeyNames = regexp.MustCompile(`The lost keys include(?:[^"\\]|\\.)*(The log of )`)

// addJSON writes doc as a JSON file at the top level of the archive.
func (d *diagArchive) addJSON(name string, doc any, err error) {
	var text []byte
	if err == nil {
		text, err = json.MarshalIndent(doc, "", "  ")
	}
	d.add("", name, text, err)
}

// nodeFolder returns a safe folder name for a node, whose name may contain any characters.
func nodeFolder(node string) string {
	safe := strings.Map(func(r rune) rune {
		if r == '-' || r == '_' || r == '.' || r >= '0' && r <= '9' || r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' {
			return r
		}
		return '_'
	}, node)
	return "nodes/" + cmp.Or(strings.TrimLeft(safe, "."), "_") + "/"
}

// writeLocked adds a file to the archive. d.mu must be held.
func (d *diagArchive) writeLocked(name string, body []byte) {
	if d.err != nil {
		return
	}

	d.err = d.tar.WriteHeader(&tar.Header{
		Name:    "starling-diag/" + name,
		Mode:    0o644,
		Size:    int64(len(body)),
		ModTime: d.now,
	})
	if d.err == nil {
		_, d.err = d.tar.Write(body)
	}
	d.doc.Files++
}

// close writes errors.txt, which lists the missing files, and finishes the archive.
func (d *diagArchive) close() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.writeLocked("errors.txt", []byte(strings.Join(append(d.doc.Failed, ""), "\n")))
	return errors.Join(d.err, d.tar.Close(), d.gz.Close())
}
