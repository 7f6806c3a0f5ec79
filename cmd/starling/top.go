package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"starling/client"
	"starling/internal/sleep"
	"starling/internal/words"
)

const (
	topInterval = 2 * time.Second
	// topFrameLines is the number of lines on a terminal that are not available for rows.
	topFrameLines = 10
	// topFrame clears the screen, and turns wrapping off so that a long key cannot scroll it.
	topFrame = "\x1b[H\x1b[2J\x1b[?7l%s\x1b[?7h"
)

func newTopCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "top",
		Short: "Show the busiest buckets, users and keys",
		Long: `Show the busiest buckets, users and keys of the whole cluster in the last minute:

  LOAD      the share of all requests, weighted by their cost and their duration
  REQUESTS  HTTP requests, operations in batches, and keys of Redis commands
  WRITES    how many of the requests were writes
  ERRORS    server errors, and requests that an overloaded node rejected
  IN, OUT   the bytes received and sent, without headers
  P50, P99  percentiles of the latency, including the wait for admission

Buckets and users are ordered by load, and keys by requests. Among many names the
figures may be slightly too low, and only the keys that stand out are listed.
A request, including a wait or a change feed, is counted when it ends.

Only an admin sees the names of keys. A bucket on which you have no rights appears
under an alias such as #1f0c9a2e, which an admin sees next to its name.

On a terminal, the tables refresh until Ctrl-C or until --timeout expires. Otherwise
they are printed once, with up to 10 rows each. -o json prints up to 64 rows.`,
		Example: `  starling top
  starling top -o json | jq -r '.buckets[0].bucket'`,
		Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error { return a.runTop(cmd.Context()) },
	}
}

func (a *app) runTop(ctx context.Context) error {
	limit := 0
	if a.output == outputJSON {
		limit = client.MaxTopRows
	} else if isTerminal(a.out) && a.env("TERM") != "dumb" {
		return a.watchTop(ctx)
	}

	doc, err := callNode(ctx, a, func(c *client.Client, ctx context.Context) (*client.Top, error) {
		return c.Top(ctx, limit)
	})
	switch {
	case err != nil:
		return err
	case a.output == outputJSON:
		return a.printJSON(doc)
	}

	_, err = a.out.Write(renderTop(doc, false))
	return err
}

// watchTop redraws the terminal until a signal arrives or --timeout expires.
func (a *app) watchTop(ctx context.Context) error {
	ctx, cancel := a.waitContext(ctx)
	defer cancel()

	c, err := a.dial(client.Options{Attempts: len(a.endpoints())}) // The next poll is a retry anyway.
	if err != nil {
		return err
	}
	defer c.Close()

	for first := true; ; first = false {
		doc, err := c.Top(ctx, client.MaxTopRows)
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil && first:
			return err
		case err != nil:
			a.note("%s", errorText(err))
		default:
			fitTop(doc, terminalHeight(a.out)-topFrameLines)

			if _, err := fmt.Fprintf(a.out, topFrame, renderTop(doc, a.useColor())); err != nil {
				return err
			}
		}

		if sleep.For(ctx, topInterval) != nil {
			return nil
		}
	}
}

// terminalHeight returns the number of lines of a terminal, or the usual number if it is unknown.
func terminalHeight(w io.Writer) int {
	if f, ok := w.(*os.File); ok {
		if _, height, err := term.GetSize(int(f.Fd())); err == nil && height > 0 {
			return height
		}
	}
	return 24
}

// fitTop shortens the longest tables until they have the given total of rows, or one row each.
func fitTop(doc *client.Top, rows int) {
	for limit := client.MaxTopRows; limit > 0 && len(doc.Buckets)+len(doc.Users)+len(doc.Keys) > rows; limit-- {
		for _, list := range []*[]client.TopRow{&doc.Buckets, &doc.Users, &doc.Keys} {
			*list = (*list)[:min(len(*list), limit)]
		}
	}
}

func renderTop(doc *client.Top, useColor bool) []byte {
	var out bytes.Buffer
	fmt.Fprintf(&out, "%s and %s in the last %d s.\n",
		words.Count(doc.Total.Requests, "request"), words.Count(doc.Total.Errors, "error"), doc.Seconds)
	if len(doc.Missing) > 0 {
		fmt.Fprintf(&out, "Requests to %s are not included: no response.\n", printable(words.List(doc.Missing)))
	}
	if doc.Total.Requests == 0 {
		return out.Bytes()
	}

	// The sections share one table, so that their columns line up. Names come last, because their
	// lengths vary most.
	t := &table{}
	addTopSection(t, "BUCKET", doc.Buckets, formatTopBucket)
	addTopSection(t, "USER", doc.Users, func(r client.TopRow) string { return cmp.Or(r.User, "(anonymous)") })
	addTopSection(t, "KEY", doc.Keys, formatTopKey)
	_ = t.print(&out, useColor) // Writing to a buffer cannot fail.

	switch {
	case len(doc.Keys) == 0:
		out.WriteString("\nNo key stands out.\n")
	case doc.KeyMargin > 0:
		fmt.Fprintf(&out, "Each key may have had up to %s.\n", words.Count(doc.KeyMargin, "more request"))
	}
	return out.Bytes()
}

func addTopSection(t *table, title string, rows []client.TopRow, formatName func(client.TopRow) string) {
	if len(rows) == 0 {
		return
	}

	header := []string{"LOAD", "REQUESTS", "WRITES", "ERRORS", "IN", "OUT", "P50", "P99", title}
	t.add(plain, make([]string, len(header))...)
	t.add(bold, header...)

	for _, r := range rows {
		rowStyle := plain
		if r.Errors > 0 {
			rowStyle = amber
		}

		t.add(rowStyle, fmt.Sprintf("%.0f%%", r.LoadPercent),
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

func formatTopBucket(r client.TopRow) string {
	if r.Alias == "" || r.Alias == r.Bucket {
		return r.Bucket
	}
	return r.Bucket + " " + r.Alias
}

// formatTopKey quotes a key with spaces or unprintable bytes, so that distinct keys look distinct.
func formatTopKey(r client.TopRow) string {
	key := r.Key
	if key == "" {
		return r.Bucket + " (key hidden)"
	}
	if raw, err := base64.StdEncoding.DecodeString(key); r.KeyEncoding == "base64" && err == nil {
		key = string(raw)
	}

	if quoted := strconv.Quote(key); quoted != `"`+key+`"` || strings.Contains(key, " ") {
		key = quoted
	}
	return r.Bucket + "/" + key
}
