package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/importer"
	"starling/importer/source"
	"starling/internal/skiptest"
	"starling/internal/waittest"
)

// records is a source in memory.
type records []source.Record

func (rs records) Read(_ context.Context, emit func(source.Record) error) (err error) {
	for i := 0; i < len(rs) && err == nil; i++ {
		err = emit(rs[i])
	}
	return err
}

// record returns the record of a key in a bucket that is named after its mode.
func record(mode, key string, values ...string) source.Record {
	r := source.Record{Bucket: source.Bucket{Origin: mode, Name: mode, Mode: mode}, Key: key}
	for _, v := range values {
		r.Values = append(r.Values, source.Value{Data: []byte(v), ContentType: "application/json"})
	}
	return r
}

// wantCopy copies, and compares the error or else a summary of the report.
func wantCopy(t *testing.T, from source.Source, o importer.Options, want string) {
	t.Helper()
	report, err := importer.Copy(t.Context(), from, o)
	sums := map[source.Outcome]int64{}
	for _, b := range report.Buckets {
		sums["written"] += b.Written
		sums["equal"] += b.Equal
	}

	for _, n := range report.Notes {
		sums[n.Outcome] += n.Count
	}

	got := fmt.Sprint(sums)
	if err == nil && got != "map["+want+"]" || err != nil && !strings.Contains(err.Error(), want) {
		t.Errorf("%s, %v; want %s", got, err, want)
	}
}

func wantStored(t *testing.T, cl *client.Client, bucket, key string, want ...string) {
	t.Helper()
	v, err := cl.Get(t.Context(), bucket, key, &client.GetOptions{Resolve: client.LatestModified})
	noError(t, err)

	var got []string
	for _, s := range v.Siblings {
		got = append(got, string(s.Data))
	}

	slices.Sort(got)
	if got == nil {
		got = []string{string(v.Data)}
	}
	if !slices.Equal(got, want) {
		t.Errorf("%s/%s holds %q, want %q", bucket, key, got, want)
	}
}

// typedMap returns the record of a map in its typed form.
func typedMap(key, typedForm string) source.Record {
	r := record("map", key, typedForm)
	r.Values[0].ContentType = client.TypedMapContentType
	return r
}

func wantTyped(t *testing.T, cl *client.Client, bucket, key, want string) {
	t.Helper()
	v, err := cl.Get(t.Context(), bucket, key, &client.GetOptions{Typed: true})
	noError(t, err)
	if string(v.Data) != want {
		t.Errorf("%s/%s holds %s, want %s", bucket, key, v.Data, want)
	}
}

func TestImportFromOtherStores(t *testing.T) {
	simulate(t, 3, []string{"STARLING_MAX_VALUE_BYTES=20000"}, func(t *testing.T, c *cluster) {
		o := importer.Options{Client: c.goClient(), Concurrency: 2, MaxValueBytes: 20000, MaxObjectBytes: 4 << 20}
		defer o.Client.Close()
		testImportIsIdempotent(t, c, o)
		testImportRespectsBuckets(t, c, o)
		testImportedKeysOverRedis(t, c, o)
		testImportCanBeRerun(t, c, o)
	})
}

func testImportIsIdempotent(t *testing.T, c *cluster, o importer.Options) {
	from := records{
		record("lww", "ends", "1"), record("lww", "ended", "1"),
		record("lww", "leased", "1"), record("lww", "meta", "1"),
		record("siblings", "k", "1", "2", "3"), record("counter", "k", "-7"), record("counter", "zero", "0"),
		typedMap("k", `{"value":{"members":["b","a"]},"sets":["/members"],"counters":[]}`),
		record("lww", "large", strings.Repeat("1", 20001)), record("lww", "huge", strings.Repeat("1", 8<<20)),
		record("lww", "", "1"), record("no name", "k", "1"),
	}

	from[0].Expires, from[1].Expires, from[2].TTL = time.Now().Add(time.Hour), time.Now(), time.Minute
	from[3].Values[0].Meta = map[string]string{"owner": "Zoë"}
	dry := o
	dry.DryRun = true
	wantCopy(t, from, dry, "equal:0 left out:4 skipped:1 written:7")
	if list, err := admin.New(o.Client).CountBuckets(t.Context(), true); err != nil || len(list) > 0 {
		t.Errorf("after a dry run: %v, %v", list, err)
	}
	wantCopy(t, from, o, "equal:0 left out:4 skipped:1 written:7")

	from = from[:8]
	wantCopy(t, from, o, "equal:7 skipped:1 written:0")
	wantStored(t, o.Client, "siblings", "k", "1", "2", "3")
	wantStored(t, o.Client, "counter", "k", "-7")

	from[0].Expires, from[2].TTL, from[3].Values[0].Meta = time.Now().Add(time.Minute), 0, nil
	from[4], from[5], from[7] = record("siblings", "k", "2", "3"), record("counter", "k", "5"),
		typedMap("k", `{"value":{"members":["b"]},"sets":["/members"],"counters":[]}`)
	c.do(204, "DELETE", 1, "/v1/buckets/counter/keys/zero", "")
	wantCopy(t, from, o, "equal:0 replaced:6 skipped:1 written:7")
	wantCopy(t, from, dry, "equal:7 skipped:1 written:0")
	wantStored(t, o.Client, "siblings", "k", "2", "3")
	wantStored(t, o.Client, "counter", "k", "5")
	wantTyped(t, o.Client, "map", "k", `{"value":{"members":["b"]},"sets":["/members"],"counters":[]}`)
}

func testImportRespectsBuckets(t *testing.T, c *cluster, o importer.Options) {
	c.do(200, "PUT", 1, "/v1/buckets/brief", `{"conflicts":"lww","ttl":"1h"}`)
	o.Rename = map[string]string{"counter": "siblings", "siblings": "brief", "lww": "brief"}
	wantCopy(t, records{record("counter", "k", "1")}, o, "siblings is in use")
	wantCopy(t, records{record("siblings", "a", "1"), record("lww", "b", "1")}, o, "both siblings and lww")

	o.Rename = map[string]string{"siblings": "brief"}
	wantCopy(t, records{record("siblings", "k", "old", "new")}, o, "changed:2 equal:0 left out:1 written:1")
	wantStored(t, o.Client, "brief", "k", "new")

	o.Rename = nil
	for _, o.DryRun = range []bool{true, false} {
		wantCopy(t, records{record("map", "unfit", "[]")}, o, "equal:0 left out:1 written:0")
	}
}

func testImportedKeysOverRedis(t *testing.T, c *cluster, o importer.Options) {
	// It is the year 2000 here: five keys expire in more than ten years, and none has yet.
	dump := source.Redis{Bucket: "redis", Path: filepath.Join(root, "importer/source/testdata/redis/mixed.rdb")}
	wantCopy(t, dump, o, "changed:13 equal:0 left out:4 written:35")
	wantCopy(t, dump, o, "changed:13 equal:35 left out:4 written:0")

	for command, want := range map[string]string{
		"INCR number:8":            "13",
		"SISMEMBER set:words \xff": "1",
		"HINCRBY hash:small age 1": "37",
		"PERSIST user:2":           "1",
		"TTL user:1":               "-1",
	} {
		if got := c.redis(2, strings.Fields(command)...); got != want {
			t.Errorf("%q: %v, want %s", command, got, want)
		}
	}
	wantCopy(t, dump, o, "changed:13 equal:32 left out:4 replaced:3 written:3")
	wantStored(t, o.Client, "redis", "number:8", "12")
}

func testImportCanBeRerun(t *testing.T, c *cluster, o importer.Options) {
	var from records
	for i := range 600 {
		from = append(from, record("counter", fmt.Sprint(i), "3"))
	}

	interrupted := o
	interrupted.Concurrency = 1
	interrupted.Done = func(source.Record) error { return errors.New("interrupted") }
	wantCopy(t, from, interrupted, "interrupted")
	wantCopy(t, from, o, "equal:500 written:100")

	c.run("kill", "3") // it might be the only one to know of an increment
	wantCopy(t, from[:1], o, "counters need all nodes")
	wantCopy(t, records{record("lww", "late", "1")}, o, "equal:0 written:1")
}

const movingInGuide = "docs/operate/moving-in.md"

// The commands of the page work with a real server, also if a hash field has an expiry time.
func TestDocumentedRedisDump(t *testing.T) {
	t.Parallel()
	runRedisDump(t, movingInGuide)
}

func runRedisDump(t *testing.T, page string) {
	for _, program := range []string{"redis-server", "redis-cli"} {
		if _, err := exec.LookPath(program); err != nil {
			skiptest.Missing(t, "Redis or Valkey (Debian: apt-get install redis-server)")
		}
	}

	blocks := fencedBlock.FindAllStringSubmatch(readPages(t, page)[page], -1)
	commands := blocks[slices.IndexFunc(blocks, func(m []string) bool { return strings.Contains(m[3], "BGSAVE") })][3]

	bin, err := filepath.Abs(filepath.Join(root, "bin"))
	noError(t, err)
	c := sharedCluster(t)
	dir := t.TempDir()
	server := exec.CommandContext(t.Context(), "redis-server", "--port", "0", "--unixsocket", "socket", "--save", "")
	server.Dir = dir
	noError(t, server.Start())
	t.Cleanup(func() { _ = server.Wait() }) // it was killed

	run := func(script string) error {
		cmd := exec.Command("bash", "-euo", "pipefail", "-c",
			`redis-cli() { command redis-cli -s socket "$@"; }; `+script)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "STARLING_ENDPOINT="+c.url(1, ""),
			"PATH="+bin+string(os.PathListSeparator)+os.Getenv("PATH"))
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	}

	waittest.NoError(t, "the server to start", func() error { return run("redis-cli -e HSET ada cart apples") })
	// Servers older than Redis 7.4 and Valkey 9 reject HEXPIRE, which redis-cli ignores without -e.
	noError(t, run("redis-cli HEXPIRE ada 3600 FIELDS 1 cart\n"+strings.ReplaceAll(commands, "sessions", "dumped")))
	wantIn(t, c.do(200, "GET", 2, "/v1/buckets/dumped/keys/ada", ""), "apples")
}
