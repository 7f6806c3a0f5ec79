package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"iter"
	"math/rand/v2"
	"slices"
	"time"

	"starling/client"
	"starling/lab"
	"starling/lab/fault"
	"starling/lab/load"
	"starling/tools/harness"
)

const (
	// The two buckets have the same articles, but only one has indexes.
	indexedBucket, unindexedBucket = "indexed", "unindexed"
	// articlesPerAuthor is the number of documents that each query returns.
	articlesPerAuthor = 10
	// articleBodyBytes brings an article to about 1,000 bytes.
	articleBodyBytes = 930
	// indexWorkers is the number of concurrent calls in a trial.
	indexWorkers = 32
)

// indexRun holds a cluster whose buckets contain articles.
type indexRun struct {
	*harness.Bench
	*rounds
	c                         *client.Client
	nodes, documents, removed int
}

// indexCost measures what it costs to build, maintain and query secondary indexes.
func indexCost(b *harness.Bench, f *flag.FlagSet) func(context.Context) error {
	r := &indexRun{Bench: b, rounds: defineRounds(f, 9)}
	f.IntVar(&r.nodes, "nodes", 3, "number of nodes")
	f.IntVar(&r.documents, "documents", 1_000_000, "number of documents of 1 kB in each of two buckets")
	f.IntVar(&r.removed, "removed", 200_000, "number of removed entries in front of a query's results")

	t := &tailBench{Bench: b, rate: 200}
	harness.DurationVar(f, &t.duration, "freeze", 10*time.Second,
		"length of the measurement during which a node freezes")

	return func(ctx context.Context) error {
		if r.nodes < 3 || r.documents < articlesPerAuthor || r.removed < 0 || t.duration < time.Second {
			return errors.New("-nodes must be at least 3, -documents 10, -removed 0, and -freeze 1s")
		}
		if err := b.StartNodes(ctx, r.nodes, harness.Durability("sync")); err != nil {
			return err
		}
		r.c = b.Connect(ctx, client.Options{DisableHedging: true})

		for _, step := range []func(context.Context) error{
			r.measureBuild, r.measureQueries, r.measureScan, r.measurePuts, r.measureQueue,
		} {
			if err := step(ctx); err != nil {
				return err
			}
		}

		return r.measureFreeze(ctx, t)
	}
}

func (r *indexRun) authors() int { return r.documents / articlesPerAuthor }

func authorName(i int) string { return fmt.Sprintf("author-%07d", i) }

// article returns a version of the i-th document. Both indexes contain the field "edited".
func (r *indexRun) article(i int, edited int64) []byte {
	body := make([]byte, articleBodyBytes)
	for j := range body {
		body[j] = byte('a' + rand.N(26))
	}

	return fmt.Appendf(nil, `{"author":%q,"topic":%d,"edited":%d,"body":"%s"}`,
		authorName(i%r.authors()), i%100, edited, body)
}

// measureBuild fills both buckets, and then compares the build of one index with the import.
func (r *indexRun) measureBuild(ctx context.Context) error {
	var imported time.Duration
	for _, bucket := range []string{unindexedBucket, indexedBucket} {
		lab.Logf("importing %s", bucket)
		if err := lab.Declare(ctx, r.Endpoint(1), bucket, "lww"); err != nil {
			return err
		}

		began := time.Now()
		if err := r.importArticles(ctx, bucket); err != nil {
			return err
		}
		imported = time.Since(began)

		if err := r.AwaitCompactions(ctx); err != nil {
			return err
		}
	}

	lab.Logf("building the indexes")
	began := time.Now()
	if err := r.buildIndex(ctx, indexedBucket, "by_author", "/author", "/edited"); err != nil {
		return err
	}
	built := time.Since(began)

	r.CheckSpeedGoal(built <= imported, "time of a build, relative to the import", "at most 1",
		"%.2f (%.1f s and %.1f s)", built.Seconds()/imported.Seconds(), built.Seconds(), imported.Seconds())

	if err := r.buildIndex(ctx, indexedBucket, "by_topic", "/topic", "/edited"); err != nil {
		return err
	}
	return r.AwaitCompactions(ctx)
}

func (r *indexRun) importArticles(ctx context.Context, bucket string) error {
	lines, input := io.Pipe()
	defer lines.Close()

	go func() {
		w := bufio.NewWriter(input)
		for i := range r.documents {
			fmt.Fprintf(w, `{"key":%q,"value":%q}`+"\n", harness.KeyName(i), r.article(i, int64(i)))
		}
		input.CloseWithError(w.Flush())
	}()

	cmd := r.Command(ctx, "import", bucket)
	cmd.Stdin = lines
	return cmd.Run()
}

// buildIndex declares an index, and waits until every node has built it.
func (r *indexRun) buildIndex(ctx context.Context, bucket, name string, fields ...string) error {
	properties := client.BucketProperties{Indexes: map[string][]string{name: fields}}
	if _, err := r.c.UpdateBucket(ctx, bucket, properties); err != nil {
		return err
	}

	return harness.AwaitIndex(ctx, r.c, bucket, name)
}

// queryAuthor requests a page with the articles of a random author.
func (r *indexRun) queryAuthor(ctx context.Context, c *client.Client) error {
	o := &client.QueryOptions{Equal: []any{authorName(rand.N(r.authors()))}, Limit: articlesPerAuthor}
	return expectPage(c.Query(ctx, indexedBucket, "by_author", o))
}

// getAuthor reads the articles of a random author by their keys, in one batch.
func (r *indexRun) getAuthor(ctx context.Context) error {
	author := rand.N(r.authors())
	return harness.InBatches(ctx, r.c, indexedBucket, articlesPerAuthor, func(i int) client.Op {
		return client.Op{Kind: client.OpGet, Key: harness.KeyName(author + i*r.authors())}
	})
}

// expectPage returns an error unless results has at least articlesPerAuthor elements.
func expectPage(results iter.Seq2[client.Key, error]) error {
	n := 0
	for _, err := range results {
		if err != nil {
			return err
		}
		n++
	}

	if n < articlesPerAuthor {
		return fmt.Errorf("found %d documents, wanted %d", n, articlesPerAuthor)
	}
	return nil
}

// measureQueries compares a query with a batch that gets as many documents.
func (r *indexRun) measureQueries(ctx context.Context) error {
	lab.Logf("querying")
	query := func(ctx context.Context) error { return r.queryAuthor(ctx, r.c) }
	trials, err := r.compare(ctx, query, r.getAuthor)
	if err != nil {
		return err
	}

	queries, batches := harness.MedianOf(trials[0]).CPUMicros, harness.MedianOf(trials[1]).CPUMicros
	r.CheckSpeedGoal(queries <= 2*batches, "CPU time of a query, relative to a batch of ten gets", "at most 2",
		"%.2f (%.0f µs and %.0f µs)", queries/batches, queries, batches)
	return nil
}

// measureScan compares the latencies of a query and of a scan that finds the same documents.
func (r *indexRun) measureScan(ctx context.Context) error {
	lab.Logf("scanning")
	query, err := medianLatency(101, func() error { return r.queryAuthor(ctx, r.c) })
	if err != nil {
		return err
	}

	o := &client.ScanOptions{Where: []client.Condition{{Field: "/author", Op: "=", Value: authorName(0)}}}
	scan, err := medianLatency(1, func() error { return expectPage(r.c.Scan(ctx, indexedBucket, o)) })
	if err != nil {
		return err
	}

	r.CheckSpeedGoal(scan >= 1000*query, "time of a scan with a filter, relative to a query", "at least 1000",
		"%d (%.1f s and %s ms)", scan/query, scan.Seconds(), ms(query))
	return nil
}

// measurePuts compares puts that move a document in two indexes with puts that need no index.
func (r *indexRun) measurePuts(ctx context.Context) error {
	lab.Logf("writing")
	put := func(bucket string) func(context.Context) error {
		return func(ctx context.Context) error {
			i := rand.N(r.documents)
			return errorOf(r.c.Put(ctx, bucket, harness.KeyName(i), r.article(i, time.Now().UnixMicro()), nil))
		}
	}

	trials, err := r.compare(ctx, put(indexedBucket), put(unindexedBucket))
	if err != nil {
		return err
	}

	ratio, text := speedup(trials[0], trials[1])
	r.CheckSpeedGoal(ratio >= 0.7, "rate of puts that change two indexes, relative to no index", "at least 0.7",
		"%s", text)
	return nil
}

// measureQueue queries for the oldest open tasks, after all earlier tasks have been closed. The
// deleted entries of those tasks precede the results until a compaction removes them.
func (r *indexRun) measureQueue(ctx context.Context) error {
	lab.Logf("closing %d tasks", r.removed)
	setStatus := func(n int, status string) error {
		return harness.InBatches(ctx, r.c, "tasks", n, func(i int) client.Op {
			task := fmt.Appendf(nil, `{"status":%q,"created":%d}`, status, i)
			return client.Op{Kind: client.OpPut, Key: harness.KeyName(i), Data: task}
		})
	}

	if err := lab.Declare(ctx, r.Endpoint(1), "tasks", "lww"); err != nil {
		return err
	}
	if err := r.buildIndex(ctx, "tasks", "by_status", "/status", "/created"); err != nil {
		return err
	}
	if err := cmp.Or(setStatus(r.removed+articlesPerAuthor, "open"), setStatus(r.removed, "closed")); err != nil {
		return err
	}

	o := &client.QueryOptions{Equal: []any{"open"}, Limit: articlesPerAuthor}
	query := func() error { return expectPage(r.c.Query(ctx, "tasks", "by_status", o)) }

	first, firstErr := medianLatency(1, query)
	later, laterErr := medianLatency(1001, query)
	r.AddMeasurement(fmt.Sprintf("a query behind %d removed entries", r.removed),
		"%s ms at first, and a median of %s ms in the next 1,001", ms(first), ms(later))
	return cmp.Or(firstErr, laterErr)
}

// measureFreeze queries with a default client on a fixed schedule, while a node freezes.
func (r *indexRun) measureFreeze(ctx context.Context, t *tailBench) error {
	c := r.Connect(ctx, client.Options{})
	query := func(ctx context.Context, _ string) error { return r.queryAuthor(ctx, c) }
	freeze := lab.Fault{Kind: fault.Pause, Nodes: []int{tailVictim}}
	samples, err := t.measureFailure(ctx, tailCall{"query", query}, freeze)
	if err != nil {
		return err
	}

	waits, failures := sortWaits("query", samples)
	tail := waits[len(waits)*999/1000]

	r.NoteFailures(failures)
	r.CheckSpeedGoal(tail < tailLimit && len(failures) == 0, "99.9th percentile while a node is frozen",
		fmt.Sprintf("under %v", tailLimit), "%s ms (%d of %d queries failed)", ms(tail), len(failures), len(waits))
	return nil
}

// compare warms the calls up, and then returns the results of their alternating trials.
func (r *indexRun) compare(ctx context.Context, calls ...func(context.Context) error) ([][]harness.TrialResult, error) {
	for _, call := range calls {
		if _, err := r.runTrial(ctx, r.warmUp/10, call); err != nil {
			return nil, err
		}
	}

	return alternate(r.rounds, len(calls), func(i int) (harness.TrialResult, error) {
		return r.runTrial(ctx, r.length, calls[i])
	})
}

// runTrial repeats a call for d, and returns its rate and the CPU time that it took on all nodes.
func (r *indexRun) runTrial(
	ctx context.Context, d time.Duration, call func(context.Context) error,
) (harness.TrialResult, error) {
	return r.MeasureTrial(ctx, harness.ReplicaLag, func() (int, error) {
		engine := load.Engine{Workers: indexWorkers, Duration: max(d, time.Millisecond)}
		err := engine.Run(ctx, func(load.Slot) (load.Outcome, error) { return load.Succeeded, call(ctx) })
		return int(engine.Counts().Operations), err
	})
}

// medianLatency makes n calls, one at a time.
func medianLatency(n int, call func() error) (time.Duration, error) {
	latencies := make([]time.Duration, n)
	for i := range latencies {
		began := time.Now()
		if err := call(); err != nil {
			return 0, err
		}
		latencies[i] = time.Since(began)
	}

	slices.Sort(latencies)
	return latencies[n/2], nil
}
