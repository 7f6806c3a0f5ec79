package datacmd

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"starling/client"
	"starling/cmd/internal/cli"
	"starling/internal/words"
	"starling/store/index"
	"starling/store/table"
)

// indexesOf returns the fields of each index of a bucket or a table.
func indexesOf(p client.BucketProperties) map[string][]string {
	schema, err := table.NewSchema(string(p.Table))
	if err != nil { // The bucket is no table.
		return p.Indexes
	}

	indexes := map[string][]string{}
	for _, ix := range schema.Indexes {
		indexes[ix.Name] = index.Fields(ix.Key.Fields()).Pointers()
	}
	return indexes
}

func indexNames(p client.BucketProperties) []string { return slices.Sorted(maps.Keys(indexesOf(p))) }

// parseIndexChanges converts the values of --index and --drop-index to a value for
// [client.BucketProperties.Indexes].
func parseIndexChanges(definitions, dropped []string) (map[string][]string, error) {
	changes := map[string][]string{}
	for _, name := range dropped {
		changes[name] = nil
	}

	for _, definition := range definitions {
		name, text, ok := strings.Cut(definition, "=")
		if !ok {
			return nil, cli.Usagef("invalid --index %s: must be NAME=/FIELD[,/FIELD...], such as by_email=/email",
				definition)
		}
		if _, isRepeated := changes[name]; isRepeated {
			return nil, cli.Usagef("the index %s is named twice: pass one --index or --drop-index for it", name)
		}

		fields, err := cli.ParseFields(text)
		if err != nil {
			return nil, cli.Usagef("invalid --index %s: %w", definition, err)
		}
		changes[name] = fields
	}

	return changes, nil
}

// noteIndexChanges reports the changes that have no immediate effect on the bucket old.
func noteIndexChanges(a *cli.App, old *client.Bucket, changes client.BucketProperties) {
	var built []string
	for _, name := range indexNames(changes) {
		switch before, after := old.Properties.Indexes[name], changes.Indexes[name]; {
		case before == nil && after == nil:
			a.Note("The bucket %s had no index %s.", old.Name, name)
		case after != nil && !slices.Equal(before, after):
			built = append(built, name)
		}
	}

	if len(built) > 0 {
		a.Note(`The members build %s in the background. "starling bucket show %s" shows the progress.`,
			words.List(built), old.Name)
	}
}

// showIndexedBucket prints a bucket with the state of its indexes. The state needs the permission
// to list the whole bucket, so a failure to fetch it leaves only the definitions.
func showIndexedBucket(ctx context.Context, a *cli.App, b *client.Bucket) error {
	statuses, err := cli.CallNode(ctx, a, func(c *client.Client, ctx context.Context) ([]client.IndexStatus, error) {
		return c.Indexes(ctx, b.Name)
	})
	if err != nil {
		a.Note("The state of the indexes is unknown: %s", cli.ErrorText(err))
	}

	doc := newBucketDoc(b)
	doc.Indexes = statuses

	t := cli.NewTable("INDEX", "FIELDS", "STATE", "BUILT", "ON DISK", "WAITING FOR")
	for _, s := range statuses {
		addIndexRow(t, s)
	}
	if err != nil {
		for _, name := range indexNames(b.Properties) {
			t.Add(cli.Plain, name, cli.FormatFields(indexesOf(b.Properties)[name]), "unknown", "-", "-", "-")
		}
	}

	l := bucketLines(*b)
	l.Add(cli.Plain, "")
	l = append(l, t.Lines()...)

	if notes := indexNotes(b.Quota, statuses); len(notes) > 0 {
		l.Add(cli.Plain, "")
		l = append(l, notes...)
	}
	return a.PrintJSONOrLines(doc, l)
}

// indexNotes returns the lines that follow the table of indexes. q may be nil.
func indexNotes(q *client.BucketQuota, statuses []client.IndexStatus) (l cli.Lines) {
	if q != nil {
		l.Add(cli.Plain, "The entries use %s of the quota. That is one replica before compression.",
			words.Bytes(q.IndexBytes))
		if q.NeededBytes > q.MaxBytes {
			l.Add(cli.Amber, "The new indexes need a quota of at least %s.", words.Bytes(q.NeededBytes))
		}
	}

	for _, s := range statuses {
		if s.SkippedKeys > 0 {
			l.Add(cli.Amber, "%s omits %s whose value is no JSON object, or cannot be indexed.",
				s.Name, words.Count(int(s.SkippedKeys), "key"))
		}
	}
	return l
}

func addIndexRow(t *cli.Table, s client.IndexStatus) {
	var size int64
	var unready []string
	for _, n := range s.Nodes {
		size += n.DiskBytes
		switch n.State {
		case client.IndexReady:
		case client.IndexBuilding:
			unready = append(unready, fmt.Sprintf("%s (%s)", n.Node, formatProgress(n.Progress)))
		case client.IndexPaused:
			unready = append(unready, fmt.Sprintf("%s (paused: %s)", n.Node, n.Reason))
		default:
			unready = append(unready, fmt.Sprintf("%s (%s)", n.Node, n.State))
		}
	}

	style, state := cli.Plain, "ready"
	if !s.Ready {
		style, state = cli.Amber, "not ready"
	}
	t.Add(style, s.Name, cli.FormatFields(s.Fields), state, formatProgress(s.Progress), words.Bytes(size),
		cli.OrDash(strings.Join(unready, ", ")))
}

// formatProgress rounds down, so that an unfinished build never shows 100%.
func formatProgress(fraction float64) string { return fmt.Sprintf("%d%%", int(100*fraction)) }
