package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/internal/words"
	"starling/server/auth/registry"
)

// exportPart is the file that an export is written to until it is whole. What the
// export is of is part of the name: no other goes on with it.
func exportPart(path, bucket, of string) string {
	if of != "" {
		sum := sha256.Sum256([]byte(of))
		bucket += "-" + hex.EncodeToString(sum[:4])
	}
	return path + "." + bucket + ".part"
}

// exportOptions say which keys of a bucket are exported, and which of their values.
type exportOptions struct {
	client.KeysOptions
	since time.Time // values that were written earlier are left out
}

// of tells exports of one bucket apart.
func (o *exportOptions) of() string {
	if o.since.IsZero() {
		return o.Prefix
	}
	return o.Prefix + "\x00" + o.since.UTC().Format(time.RFC3339Nano)
}

func newExportCommand(a *app) *cobra.Command {
	var o exportOptions
	var level string
	cmd := &cobra.Command{
		Use:   "export BUCKET [FILE]",
		Short: "Write the keys and values of a bucket as lines of JSON",
		Long: `Write one line for each key of a bucket, in byte order, to FILE or to standard
output, in the format that import reads: key and value (key_base64 and value_base64
if they are not UTF-8), content_type, meta, and the remaining ttl of a value that
expires. A key with siblings has one line for each, the latest last: an import
keeps that one.

FILE appears when it is complete. Until then the lines are in FILE.BUCKET.part, and
an interrupted export resumes there when it is run again. The keys are read page by
page, so one that is written or deleted meanwhile may or may not be in the file.`,
		Example: `  starling export carts carts.ndjson
  starling export carts --prefix user/ | jq -r .key
  starling export carts --since 2026-03-01T12:00:00Z`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 2 {
				return nil
			}
			return exactly("BUCKET")(cmd, args)
		},
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if level != "" {
			if err := checkLevel(level, false); err != nil {
				return err
			}
		}
		o.Level, o.Timeout, o.Values = client.Level(level), a.timeout, true
		ctx := endAtSignal(cmd.Context(), func() {})
		if len(args) == 1 || args[1] == "-" {
			return a.exportTo(ctx, args[0], &o, a.out)
		}
		return a.exportFile(ctx, args[0], &o, args[1])
	}
	f := cmd.Flags()
	f.StringVar(&o.Prefix, "prefix", "", "prefix of the keys")
	f.Func("since", "only values that were written at this `time` or later: 2026-03-01T12:00:00Z, or 2026-03-01 (UTC)", func(text string) (err error) {
		o.since, err = parseSince(text)
		return err
	})
	f.StringVar(&level, "consistency", "", "consistency `level`: "+strings.Join(levelsOf(false), ", ")+" (default quorum)")
	complete(cmd, "consistency", levelsOf(false)...)
	return cmd
}

// parseSince reads a time, or the beginning of a day.
func parseSince(text string) (time.Time, error) {
	for _, layout := range []string{time.RFC3339Nano, time.DateOnly} {
		if t, err := time.Parse(layout, text); err == nil {
			return t, nil
		}
	}
	return time.Time{}, errors.New("write a time like 2026-03-01T12:00:00Z (or +02:00 in place of Z), or a day like 2026-03-01")
}

// exportFile exports to a file that gets its name when it is whole.
func (a *app) exportFile(ctx context.Context, bucket string, o *exportOptions, path string) error {
	part := exportPart(path, bucket, o.of())
	f, err := os.OpenFile(part, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return usageError{err}
	}
	if o.After, err = resumeExport(f); err == nil {
		if o.After != "" {
			a.note("going on behind %q; remove %s to begin anew", o.After, part)
		}
		err = a.exportTo(ctx, bucket, o, f)
	}
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		if info, statErr := os.Stat(part); statErr == nil && info.Size() == 0 {
			err = errors.Join(err, os.Remove(part))
		}
		return err
	}
	if err := os.Rename(part, path); err != nil {
		return err
	}
	return syncDir(filepath.Dir(path))
}

// resumeExport cuts a part of an export behind the last key that is whole in it,
// and gives that key. The last key there may lack siblings, so it is written
// again.
func resumeExport(f *os.File) (after string, err error) {
	r := newLineReader(f, 0, 0)
	var last string // of the lines up to offset; its own begin at begins
	var offset, begins int64
	for {
		line, err := r.raw()
		if errors.Is(err, io.EOF) { // the rest is no line
			break
		}
		if err != nil {
			return "", fmt.Errorf("%s: %w", f.Name(), err)
		}
		op, err := parseRecord(bytes.TrimSpace(line))
		if err != nil {
			return "", fmt.Errorf("%s is no part of an export: %w", f.Name(), err)
		}
		if op.Key != last || offset == 0 {
			after, last, begins = last, op.Key, offset
		}
		offset += int64(len(line))
	}
	if err := f.Truncate(begins); err != nil {
		return "", err
	}
	_, err = f.Seek(begins, io.SeekStart)
	return after, err
}

// exportTo writes the lines.
func (a *app) exportTo(ctx context.Context, bucket string, o *exportOptions, out io.Writer) error {
	c, err := a.newClient(client.Options{Endpoints: a.endpoints()})
	if err != nil {
		return err
	}
	defer c.Close()
	w := bufio.NewWriterSize(out, 256<<10)
	bar := a.newBar()
	defer bar.clear()
	keys, several, lines, last, shown := 0, 0, 0, "", time.Time{}
	for key, failed := range c.Keys(ctx, bucket, &o.KeysOptions) {
		if err = failed; err == nil {
			err = context.Cause(ctx)
		}
		if err == nil {
			lines, err = writeRecords(w, &key, o.since, time.Now())
		}
		if err != nil {
			break
		}
		last = key.Name
		keys += min(lines, 1)
		if lines > 1 {
			several++
		}
		if now := time.Now(); now.Sub(shown) >= listTick {
			bar.draw(listLine(keys, last))
			shown = now
		}
	}
	err = errors.Join(err, w.Flush())
	bar.clear()
	if err == nil && out != a.out {
		a.note("%s exported", words.Count(keys, "key"))
	}
	if err == nil && a.secured() {
		a.notePartial(ctx, c, bucket, o.Prefix, client.RightList, client.RightRead)
	}
	if several > 0 {
		a.note("%s siblings: each is a line, the newest the last", words.Count(several, "key")+words.Form(several, " has", " have"))
	}
	if err != nil && keys > 0 {
		err = fmt.Errorf("%w; %s written, up to %q", err, words.Count(keys, "key")+words.Form(keys, " was", " were"), last)
	}
	return err
}

// notePartial warns if the caller's grants may have left keys out: an export is easily taken for a backup.
func (a *app) notePartial(ctx context.Context, c *client.Client, bucket, prefix string, rights ...client.Right) {
	s, err := c.Session(ctx)
	if err != nil {
		a.note("whether your grants cover all these keys is not known: %s", message(err))
	} else if slices.ContainsFunc(rights, func(r client.Right) bool { return !registry.Grants(s.Grants).Allow(r, bucket, prefix) }) {
		a.note("this is only the part of %s that %s may %s", bucket, s.User, words.List(rights))
	}
}

// writeRecords writes the lines of a key, without the values that were written before since, and counts them.
func writeRecords(w io.Writer, key *client.Key, since, now time.Time) (lines int, err error) {
	v := key.Value
	siblings := v.Siblings
	if len(siblings) == 0 {
		siblings = []client.Sibling{{Data: v.Data, ContentType: v.ContentType, Meta: v.Meta, Modified: v.Modified, Expires: v.Expires}}
	}
	siblings = slices.SortedStableFunc(slices.Values(siblings), func(x, y client.Sibling) int { return x.Modified.Compare(y.Modified) })
	for _, s := range siblings {
		if s.Modified.Before(since) {
			continue
		}
		doc := recordDoc{ContentType: s.ContentType, Meta: s.Meta}
		doc.Key, doc.KeyBase64 = eitherText([]byte(key.Name))
		doc.Value, doc.ValueBase64 = eitherText(s.Data)
		if doc.ContentType == defaultContentType {
			doc.ContentType = ""
		}
		if !s.Expires.IsZero() {
			doc.TTL = max(time.Millisecond, s.Expires.Sub(now).Round(time.Millisecond)).String()
		}
		e := json.NewEncoder(w)
		e.SetEscapeHTML(false)
		if err := e.Encode(doc); err != nil {
			return lines, err
		}
		lines++
	}
	return lines, nil
}
