package datacmd

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/internal/words"
)

func newLsCommand(a *cli.App) *cobra.Command {
	var o client.KeysOptions
	var level string
	cmd := &cobra.Command{
		Use:   "ls BUCKET",
		Short: "List the keys of a bucket",
		Long: `List the keys of a bucket in byte order, one per line. --values prints a table that
includes the start of each value. Unprintable characters are replaced; use -o json
to get the exact keys.

--after and --before are whole keys, and keep their meaning with --reverse. A prefix
that includes the bucket's partition delimiter reads only one partition.

The listing is not a snapshot: keys that are written or deleted while it runs may
or may not appear. --consistency sets how many owners of each partition are read.
Fallback nodes are never read.`,
		Example: `  starling ls carts
  starling ls carts --prefix user/ --limit 20
  starling ls carts --after user/42 --values
  starling ls orders --prefix ada/ --reverse --limit 10
  starling ls carts -o json | jq -r '.keys[].key'`,
		Args: cli.ExactArgs("BUCKET"),
	}

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if level != "" {
			if err := cli.CheckLevel(level, false); err != nil {
				return err
			}
		}

		switch {
		case o.Limit < 0:
			return cli.Usagef("invalid --limit %d: must be positive, or 0 for no limit", o.Limit)
		case cmd.Flags().Changed("r") && o.R < 1:
			return cli.Usagef("invalid --r %d: must be between 1 and the number of replicas", o.R)
		}

		o.Level = client.Level(level)
		o.Timeout = a.Timeout
		return listKeys(cmd.Context(), a, args[0], &o)
	}

	f := cmd.Flags()
	f.StringVar(&o.Prefix, "prefix", "", "list only keys with this prefix")
	f.StringVar(&o.After, "after", "", "list only keys that sort after this one")
	f.StringVar(&o.Before, "before", "", "list only keys that sort before this one")
	f.BoolVar(&o.Reverse, "reverse", false, "list keys in descending order")
	f.IntVar(&o.Limit, "limit", 0, "maximum number of keys; 0 for all")
	f.BoolVar(&o.Values, "values", false, "list the values too")
	f.StringVar(&level, "consistency", "",
		"consistency `level`: "+strings.Join(cli.AllowedLevels(false), ", ")+" (default quorum)")
	f.IntVar(&o.R, "r", 0, "number of owners of each partition that must respond; overrides --consistency")
	cli.CompleteFlag(cmd, "consistency", cli.AllowedLevels(false)...)
	return cmd
}

// keysPrinter prints a stream of keys in one output format.
type keysPrinter interface {
	begin() error
	add(k *client.Key) error
	// end finishes the output. It is called even if the listing failed.
	end() error
}

func listKeys(ctx context.Context, a *cli.App, bucket string, o *client.KeysOptions) error {
	c, err := a.Dial(client.Options{Resolve: client.KeepSiblings})
	if err != nil {
		return err
	}
	defer c.Close()

	var p keysPrinter = &keyLines{App: a}
	switch {
	case a.Output == cli.OutputJSON:
		p = &keysJSON{App: a, bucket: bucket}
	case o.Values:
		p = &keysTable{App: a}
	}

	bar := newListBar(a)
	defer bar.Clear()

	n := 0
	last := ""
	lastDrawn := time.Time{}
	err = p.begin()

	for key, listErr := range c.Keys(ctx, bucket, o) {
		if err == nil {
			err = listErr
		}
		if err == nil {
			err = p.add(&key)
		}
		if err != nil {
			break
		}

		n, last = n+1, key.Name
		if now := time.Now(); now.Sub(lastDrawn) >= cli.ListDrawInterval {
			bar.Draw(cli.ListProgressLine(n, last))
			lastDrawn = now
		}
	}

	if endErr := p.end(); err == nil {
		err = endErr
	}
	if err != nil && n > 0 {
		flag := "--after"
		if o.Reverse {
			flag = "--before"
		}

		err = fmt.Errorf("%w; %s listed", err, words.Count(n, "key")+words.ChooseForm(n, " was", " were"))
		if last == cli.Printable(last) { // The operator pastes another user's key into a shell.
			err = fmt.Errorf("%w, resume with %s %s", err, flag, words.ShellQuote(last))
		}
	}

	if err == nil && n == 0 {
		return checkBucketExists(ctx, a, c, bucket)
	}
	return err
}

// checkBucketExists explains an empty listing of a bucket that is not declared and has no keys.
// Any name is a valid bucket, so it fails only if the name resembles a declared bucket's name.
func checkBucketExists(ctx context.Context, a *cli.App, c *client.Client, bucket string) error {
	declared, err := admin.New(c).Buckets(ctx)
	var names []string
	for _, b := range declared {
		names = append(names, b.Name)
	}
	if err != nil || slices.Contains(names, bucket) {
		return nil // The listing itself has succeeded.
	}
	for range c.Keys(ctx, bucket, &client.KeysOptions{Limit: 1}) {
		return nil
	}

	if nearest := words.Nearest(bucket, names); words.IsMisspelling(bucket, nearest) {
		return fmt.Errorf("bucket %s has no keys and is not declared; did you mean %s?", bucket, nearest)
	}
	a.Note("Bucket %s has no keys and is not declared.", bucket)
	return nil
}

// newListBar returns a progress bar that is disabled if the keys are printed to the terminal too.
func newListBar(a *cli.App) *cli.ProgressBar {
	b := a.NewProgressBar()
	b.Enabled = b.Enabled && !cli.IsTerminal(a.Out)
	return b
}

// keyLines prints one key per line.
type keyLines struct{ *cli.App }

func (l *keyLines) begin() error { return nil }

func (l *keyLines) add(k *client.Key) error { return l.PrintLine(cli.Plain, "%s", k.Name) }

func (l *keyLines) end() error { return nil }

// keysTable prints keys with a preview of their values. It buffers up to tableRows rows at a time
// to align the columns.
type keysTable struct {
	*cli.App
	rows    *cli.Table
	flushed bool // whether earlier rows have already been printed
}

// tableRows is the number of rows that keysTable aligns together.
const tableRows = 100

func (t *keysTable) begin() error {
	t.rows = cli.NewTable("KEY", "BYTES", "TYPE", "MODIFIED", "VALUE")
	return nil
}

func (t *keysTable) add(k *client.Key) error {
	v := k.Value
	if n := len(v.Siblings); n > 0 {
		t.rows.Add(cli.Amber, k.Name, "-", "-", "-", fmt.Sprintf("%d concurrent values", n))
	} else {
		t.rows.Add(cli.Plain, k.Name, strconv.Itoa(len(v.Data)), cli.OrDash(v.ContentType),
			cli.OrDash(cli.FormatTime(v.Modified)), preview(v.Data))
	}

	if len(t.rows.Rows) < tableRows {
		return nil
	}
	return t.flush()
}

func (t *keysTable) end() error {
	if t.flushed && len(t.rows.Rows) == 0 {
		return nil
	}
	return t.flush()
}

func (t *keysTable) flush() error {
	full := t.rows
	t.rows, t.flushed = &cli.Table{}, true
	return t.PrintTable(full)
}

// keysJSON streams the keys as a single JSON document.
type keysJSON struct {
	*cli.App
	bucket  string
	hasKeys bool
}

// listedDoc is one key in the JSON output of "starling ls". KeyBase64 replaces Key if the key is
// not valid UTF-8.
type listedDoc struct {
	Key         string            `json:"key,omitempty"`
	KeyBase64   string            `json:"key_base64,omitempty"`
	Context     string            `json:"context,omitempty"`
	ContentType string            `json:"content_type,omitempty"`
	Modified    string            `json:"modified,omitempty"`
	Expires     string            `json:"expires_at,omitempty"`
	Meta        map[string]string `json:"meta,omitempty"`
	Encoding    string            `json:"encoding,omitempty"`
	Value       *string           `json:"value,omitempty"`
	Siblings    []siblingDoc      `json:"siblings,omitempty"`
}

func (j *keysJSON) begin() error {
	name, err := json.Marshal(j.bucket)
	if err == nil {
		_, err = fmt.Fprintf(j.Out, "{\n  \"bucket\": %s,\n  \"keys\": [", name)
	}
	return err
}

func (j *keysJSON) add(k *client.Key) error {
	line, err := json.Marshal(newListedDoc(k))
	if err != nil {
		return err
	}

	separator := ",\n    "
	if !j.hasKeys {
		j.hasKeys, separator = true, "\n    "
	}

	_, err = fmt.Fprintf(j.Out, "%s%s", separator, line)
	return err
}

func newListedDoc(k *client.Key) (d listedDoc) {
	encoding, text := cli.EncodeText([]byte(k.Name))
	if encoding == "base64" {
		d.KeyBase64 = text
	} else {
		d.Key = text
	}

	v := k.Value
	if v == nil {
		return d
	}

	d.Context, d.Siblings = v.Context, siblingDocs(v.Siblings)
	if len(v.Siblings) == 0 {
		encoding, text := cli.EncodeText(v.Data)
		d.ContentType = v.ContentType
		d.Modified = cli.FormatTime(v.Modified)
		d.Expires = cli.FormatTime(v.Expires)
		d.Meta = v.Meta
		d.Encoding, d.Value = encoding, &text
	}

	return d
}

func (j *keysJSON) end() error {
	if j.hasKeys {
		_, err := fmt.Fprint(j.Out, "\n  ]\n}\n")
		return err
	}
	_, err := fmt.Fprint(j.Out, "]\n}\n")
	return err
}
