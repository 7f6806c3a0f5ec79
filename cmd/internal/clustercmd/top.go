package clustercmd

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/internal/words"
)

const (
	topInterval = 2 * time.Second
	// topFrameLines is the number of lines on a terminal that are not available for rows.
	topFrameLines = 12
	// topSectionLines is the number of lines that the partition keys add to topFrameLines.
	topSectionLines = 3
	// topNameWidth is the most room that is made for names by omitting columns.
	topNameWidth = 40
	// topFrame clears the screen, and turns wrapping off so that a long key cannot scroll it.
	topFrame = "\x1b[H\x1b[2J\x1b[?7l%s\x1b[?7h"
)

func newTopCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "top",
		Short: "Show the busiest buckets, users, keys and partition keys",
		Long: `Show the busiest buckets, users, keys and partition keys of the whole cluster in the
last minute:

  LOAD      the share of all requests, weighted by their cost and their duration
  REQUESTS  HTTP requests, keys in batches, transactions and Redis commands
  WRITES    how many of the requests were writes
  ERRORS    server errors, and requests that an overloaded node rejected
  IN, OUT   the bytes received and sent, without headers
  P50, P99  percentiles of the latency, including the wait for admission

A line above the tables counts the writes that a quota has refused, by bucket.

Buckets and users are ordered by load, and keys by requests. Among many names the
figures may be slightly too low, and only the keys that stand out are listed.
A request, including a wait or a change feed, is counted when it ends, and while it
waits for a slow client. A request for a bucket or key on which its user has no
rights counts only for that user. Each page of an index query is one request, however
many documents it reads. It counts for no key.

Partition keys are listed like keys, for the buckets that have a partition delimiter.
Their requests include range reads.

Only an admin sees the names of keys and partition keys. A bucket on which you have no
rights appears under an alias such as #1f0c9a2e, which an admin sees next to its name.

On a terminal, the tables refresh until Ctrl-C or until --timeout expires, and omit
the columns that do not fit. Otherwise they are printed once, with up to 10 rows each.
-o json prints up to 64 rows.`,
		Example: `  starling top
  starling top -o json | jq -r '.buckets[0].bucket'`,
		Args: cli.ExactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error { return runTop(cmd.Context(), a) },
	}
}

func runTop(ctx context.Context, a *cli.App) error {
	limit := 0
	if a.Output == cli.OutputJSON {
		limit = admin.MaxTopRows
	} else if cli.IsTerminal(a.Out) && a.Env("TERM") != "dumb" {
		return watchTop(ctx, a)
	}

	doc, err := cli.CallAdminWith(ctx, a, (*admin.Client).Top, limit)
	switch {
	case err != nil:
		return err
	case a.Output == cli.OutputJSON:
		return a.PrintJSON(doc)
	}

	_, err = a.Out.Write(renderTop(doc, math.MaxInt, false))
	return err
}

// watchTop redraws the terminal until a signal arrives or --timeout expires.
func watchTop(ctx context.Context, a *cli.App) error {
	ctx, cancel := a.WaitContext(ctx)
	defer cancel()

	fetch := func(c *admin.Client, ctx context.Context) (*admin.Top, error) { return c.Top(ctx, admin.MaxTopRows) }
	return refresh(ctx, a, topInterval, fetch, func(doc *admin.Top) (bool, error) {
		width, height := terminalSize(a.Out)
		fitTop(doc, height-topFrameLines)

		_, err := fmt.Fprintf(a.Out, topFrame, renderTop(doc, width, a.UseColor()))
		return false, err
	})
}

// terminalSize returns the size of a terminal, or the usual size if it is unknown.
func terminalSize(w io.Writer) (width, height int) {
	if f, ok := w.(*os.File); ok {
		if width, height, err := term.GetSize(int(f.Fd())); err == nil && height > 0 {
			return width, height
		}
	}
	return 80, 24
}

// fitTop shortens the longest tables until they have the given total of rows, or one row each.
func fitTop(doc *admin.Top, rows int) {
	if len(doc.PartitionKeys) > 0 {
		rows -= topSectionLines
	}

	for limit := admin.MaxTopRows; limit > 0; limit-- {
		total := 0
		for _, list := range []*[]admin.TopRow{&doc.Buckets, &doc.Users, &doc.Keys, &doc.PartitionKeys} {
			*list = (*list)[:min(len(*list), limit)]
			total += len(*list)
		}
		if total <= rows {
			return
		}
	}
}

func renderTop(doc *admin.Top, width int, useColor bool) []byte {
	var out bytes.Buffer
	fmt.Fprintf(&out, "%s and %s in the last %d s.\n",
		words.Count(doc.Total.Requests, "request"), words.Count(doc.Total.Errors, "error"), doc.Seconds)
	if len(doc.Missing) > 0 {
		fmt.Fprintf(&out, "Requests to %s are not included: no response.\n", cli.Printable(words.List(doc.Missing)))
	}
	if doc.Total.Slow > 0 {
		fmt.Fprintf(&out, "Slow clients hold %s%s.\n", words.Count(doc.Total.Slow, "request"),
			formatShares(doc.Users, func(r admin.TopRow) (uint64, string) { return r.Slow, "of " + formatTopUser(r) }))
	}
	if doc.Total.OverQuota > 0 {
		fmt.Fprintf(&out, "Quotas refused %s%s.\n", words.Count(doc.Total.OverQuota, "write"),
			formatShares(doc.Buckets, func(r admin.TopRow) (uint64, string) { return r.OverQuota, "to " + r.Bucket }))
	}
	if doc.Total.Requests == 0 {
		return out.Bytes()
	}

	// The sections share one table, so that their columns line up. Names come last, because their
	// lengths vary most.
	t := &cli.Table{}
	addTopSection(t, "BUCKET", doc.Buckets, formatTopBucket)
	addTopSection(t, "USER", doc.Users, formatTopUser)
	addTopSection(t, "KEY", doc.Keys, formatTopKey)
	addTopSection(t, "PARTITION KEY", doc.PartitionKeys, formatTopKey)
	omitTopColumns(t, width)
	_ = t.Lines().Print(&out, useColor) // Writing to a buffer cannot fail.

	switch {
	case len(doc.Keys) == 0:
		out.WriteString("\nNo key stands out.\n")
	case doc.KeyMargin > 0:
		fmt.Fprintf(&out, "Each key may have had up to %s.\n", words.Count(doc.KeyMargin, "more request"))
	}
	if len(doc.PartitionKeys) > 0 && doc.PartitionKeyMargin > 0 {
		fmt.Fprintf(&out, "Each partition key may have had up to %s.\n",
			words.Count(doc.PartitionKeyMargin, "more request"))
	}
	return out.Bytes()
}

// omitTopColumns removes the least important columns until the names fit on the screen.
func omitTopColumns(t *cli.Table, width int) {
	for _, title := range []string{"P50", "WRITES", "IN", "OUT"} {
		if len(t.Rows) == 0 || measureTopWidth(t) <= width {
			return
		}

		column := slices.Index(t.Rows[1], title) // The first row is blank.
		for i, row := range t.Rows {
			t.Rows[i] = slices.Delete(row, column, column+1)
		}
	}
}

func measureTopWidth(t *cli.Table) (total int) {
	for column := range t.Rows[0] {
		widest := 0
		for _, row := range t.Rows {
			widest = max(widest, utf8.RuneCountInString(row[column]))
		}
		total += min(widest, topNameWidth)
	}

	const gap = 2
	return total + gap*(len(t.Rows[0])-1)
}

func addTopSection(t *cli.Table, title string, rows []admin.TopRow, formatName func(admin.TopRow) string) {
	if len(rows) == 0 {
		return
	}

	header := []string{"LOAD", "REQUESTS", "WRITES", "ERRORS", "IN", "OUT", "P50", "P99", title}
	t.Add(cli.Plain, make([]string, len(header))...)
	t.Add(cli.Bold, header...)

	for _, r := range rows {
		rowStyle := cli.Plain
		if r.Errors > 0 {
			rowStyle = cli.Amber
		}

		t.Add(rowStyle, fmt.Sprintf("%.0f%%", r.LoadPercent),
			fmt.Sprint(r.Requests), fmt.Sprint(r.Writes), fmt.Sprint(r.Errors),
			words.Bytes(int64(r.BytesIn)), words.Bytes(int64(r.BytesOut)),
			formatTopLatency(r.P50MS), formatTopLatency(r.P99MS), formatName(r))
	}
}

func formatTopLatency(ms float64) string {
	if ms < 10 {
		return fmt.Sprintf("%.1f ms", ms)
	}
	return fmt.Sprintf("%.0f ms", ms)
}

func formatTopUser(r admin.TopRow) string { return cmp.Or(r.User, "(anonymous)") }

// formatShares lists the rows that have a share of a total, as in ": 3 of ada and 1 of bob".
func formatShares(rows []admin.TopRow, shareOf func(admin.TopRow) (n uint64, label string)) string {
	var shares []string
	for _, r := range rows {
		if n, label := shareOf(r); n > 0 {
			shares = append(shares, fmt.Sprint(n, " ", label))
		}
	}

	if len(shares) == 0 {
		return ""
	}
	return ": " + cli.Printable(words.List(shares))
}

func formatTopBucket(r admin.TopRow) string {
	if r.Alias == "" || r.Alias == r.Bucket {
		return r.Bucket
	}
	return r.Bucket + " " + r.Alias
}

func formatTopKey(r admin.TopRow) string {
	if r.Key == "" {
		return r.Bucket + " (key hidden)"
	}
	return r.Bucket + "/" + cli.FormatKey(r.Key, r.KeyEncoding)
}
