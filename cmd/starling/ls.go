package main

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/internal/words"
)

// listDrawInterval is how often the progress of a key listing is redrawn.
const listDrawInterval = 100 * time.Millisecond

func newLsCommand(a *app) *cobra.Command {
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
		Args: exactArgs("BUCKET"),
	}

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if level != "" {
			if err := checkLevel(level, false); err != nil {
				return err
			}
		}

		switch {
		case o.Limit < 0:
			return usagef("invalid --limit %d: must be positive, or 0 for no limit", o.Limit)
		case cmd.Flags().Changed("r") && o.R < 1:
			return usagef("invalid --r %d: must be between 1 and the number of replicas", o.R)
		}

		o.Level = client.Level(level)
		o.Timeout = a.timeout
		return a.listKeys(cmd.Context(), args[0], &o)
	}

	f := cmd.Flags()
	f.StringVar(&o.Prefix, "prefix", "", "list only keys with this prefix")
	f.StringVar(&o.After, "after", "", "list only keys that sort after this one")
	f.StringVar(&o.Before, "before", "", "list only keys that sort before this one")
	f.BoolVar(&o.Reverse, "reverse", false, "list keys in descending order")
	f.IntVar(&o.Limit, "limit", 0, "maximum number of keys; 0 for all")
	f.BoolVar(&o.Values, "values", false, "list the values too")
	f.StringVar(&level, "consistency", "",
		"consistency `level`: "+strings.Join(allowedLevels(false), ", ")+" (default quorum)")
	f.IntVar(&o.R, "r", 0, "number of owners of each partition that must respond; overrides --consistency")
	completeFlag(cmd, "consistency", allowedLevels(false)...)
	return cmd
}

// keysPrinter prints a stream of keys in one output format.
type keysPrinter interface {
	begin() error
	add(k *client.Key) error
	// end finishes the output. It is called even if the listing failed.
	end() error
}

func (a *app) listKeys(ctx context.Context, bucket string, o *client.KeysOptions) error {
	c, err := a.dial(client.Options{Resolve: client.KeepSiblings})
	if err != nil {
		return err
	}
	defer c.Close()

	var p keysPrinter = &keyLines{app: a}
	switch {
	case a.output == outputJSON:
		p = &keysJSON{app: a, bucket: bucket}
	case o.Values:
		p = &keysTable{app: a}
	}

	bar := a.newListBar()
	defer bar.clear()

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
		if now := time.Now(); now.Sub(lastDrawn) >= listDrawInterval {
			bar.draw(listProgressLine(n, last))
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
		if last == printable(last) { // The operator pastes another user's key into a shell.
			err = fmt.Errorf("%w, resume with %s %s", err, flag, words.ShellQuote(last))
		}
	}
	return err
}

// newListBar returns a progress bar that is disabled if the keys are printed to the terminal too.
func (a *app) newListBar() *progressBar {
	b := a.newProgressBar()
	b.enabled = b.enabled && !isTerminal(a.out)
	return b
}

func listProgressLine(n int, last string) string {
	const maxRunes = 40
	text := printable(last)
	if utf8.RuneCountInString(text) > maxRunes {
		text = string([]rune(text)[:maxRunes]) + "…"
	}
	return fmt.Sprintf("%s, up to %s", words.Count(n, "key"), text)
}

// keyLines prints one key per line.
type keyLines struct{ *app }

func (p *keyLines) begin() error            { return nil }
func (p *keyLines) add(k *client.Key) error { return p.printLine(plain, "%s", k.Name) }
func (p *keyLines) end() error              { return nil }

// keysTable prints keys with a preview of their values. It buffers up to tableRows rows at a time
// to align the columns.
type keysTable struct {
	*app
	rows    *table
	flushed bool // whether earlier rows have already been printed
}

// tableRows is the number of rows that keysTable aligns together.
const tableRows = 100

func (p *keysTable) begin() error {
	p.rows = newTable("KEY", "BYTES", "TYPE", "MODIFIED", "VALUE")
	return nil
}

func (p *keysTable) add(k *client.Key) error {
	v := k.Value
	if n := len(v.Siblings); n > 0 {
		p.rows.add(amber, k.Name, "-", "-", "-", fmt.Sprintf("%d concurrent values", n))
	} else {
		p.rows.add(plain, k.Name, strconv.Itoa(len(v.Data)), orDash(v.ContentType),
			orDash(formatTime(v.Modified)), preview(v.Data))
	}

	if len(p.rows.rows) < tableRows {
		return nil
	}
	return p.flush()
}

func (p *keysTable) end() error {
	if p.flushed && len(p.rows.rows) == 0 {
		return nil
	}
	return p.flush()
}

func (p *keysTable) flush() error {
	full := p.rows
	p.rows, p.flushed = &table{}, true
	return p.printTable(full)
}

// keysJSON streams the keys as a single JSON document.
type keysJSON struct {
	*app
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

func (p *keysJSON) begin() error {
	name, err := json.Marshal(p.bucket)
	if err == nil {
		_, err = fmt.Fprintf(p.out, "{\n  \"bucket\": %s,\n  \"keys\": [", name)
	}
	return err
}

func (p *keysJSON) add(k *client.Key) error {
	line, err := json.Marshal(newListedDoc(k))
	if err != nil {
		return err
	}

	separator := ",\n    "
	if !p.hasKeys {
		p.hasKeys, separator = true, "\n    "
	}

	_, err = fmt.Fprintf(p.out, "%s%s", separator, line)
	return err
}

func newListedDoc(k *client.Key) (d listedDoc) {
	encoding, text := encodeText([]byte(k.Name))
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
		encoding, text := encodeText(v.Data)
		d.ContentType = v.ContentType
		d.Modified = formatTime(v.Modified)
		d.Expires = formatTime(v.Expires)
		d.Meta = v.Meta
		d.Encoding, d.Value = encoding, &text
	}

	return d
}

func (p *keysJSON) end() error {
	if p.hasKeys {
		_, err := fmt.Fprint(p.out, "\n  ]\n}\n")
		return err
	}
	_, err := fmt.Fprint(p.out, "]\n}\n")
	return err
}
