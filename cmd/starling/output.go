package main

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"text/tabwriter"
	"time"
	"unicode"
	"unicode/utf8"

	"golang.org/x/term"
)

// style is the ANSI escape sequence that sets the color or weight of a line.
type style string

const (
	plain style = ""
	bold  style = "\x1b[1m"
	red   style = "\x1b[31m"
	amber style = "\x1b[33m"
	green style = "\x1b[32m"
	reset       = "\x1b[0m"
)

// isTerminal reports whether stream is a terminal.
func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// useColor reports whether output to standard output should be colored.
func (a *app) useColor() bool {
	return isTerminal(a.out) && a.env("NO_COLOR") == "" && a.env("TERM") != "dumb"
}

// table holds rows of cells to print in aligned columns. The first row is the header.
type table struct {
	rows   [][]string
	styles []style
}

func newTable(header ...string) *table {
	t := &table{}
	t.add(bold, header...)
	return t
}

func (t *table) add(s style, cells ...string) {
	for i := range cells {
		cells[i] = printable(cells[i])
	}
	t.rows = append(t.rows, cells)
	t.styles = append(t.styles, s)
}

// print writes the table to w. It aligns the columns before it adds colors, so that escape
// sequences do not count towards the column widths.
func (t *table) print(w io.Writer, colour bool) error {
	var aligned bytes.Buffer
	tw := tabwriter.NewWriter(&aligned, 0, 0, 2, ' ', 0)
	for _, row := range t.rows {
		if _, err := fmt.Fprintln(tw, strings.Join(row, "\t")); err != nil {
			return err
		}
	}

	if err := tw.Flush(); err != nil {
		return err
	}

	lines := strings.Split(strings.TrimSuffix(aligned.String(), "\n"), "\n")
	for i, line := range lines {
		line = strings.TrimRight(line, " ")
		if colour && t.styles[i] != plain {
			line = string(t.styles[i]) + line + reset
		}
		if _, err := fmt.Fprintln(w, line); err != nil {
			return err
		}
	}

	return nil
}

// printTable prints t to standard output.
func (a *app) printTable(t *table) error { return t.print(a.out, a.useColor()) }

// printLine prints one line to standard output, in the given style if that is a terminal.
func (a *app) printLine(s style, format string, args ...any) error {
	line := printable(fmt.Sprintf(format, args...))
	if s != plain && a.useColor() {
		line = string(s) + line + reset
	}
	_, err := fmt.Fprintln(a.out, line)
	return err
}

// lines is a buffer of styled lines for standard output.
type lines []styledLine

type styledLine struct {
	style style
	text  string
}

func (l *lines) add(s style, format string, args ...any) {
	*l = append(*l, styledLine{s, fmt.Sprintf(format, args...)})
}

func (a *app) printLines(l lines) error {
	for _, line := range l {
		if err := a.printLine(line.style, "%s", line.text); err != nil {
			return err
		}
	}
	return nil
}

// note prints a message for the user to standard error.
func (a *app) note(format string, args ...any) {
	_, _ = fmt.Fprintln(a.err, printable(fmt.Sprintf(format, args...))) // notes are best effort
}

// printJSON prints doc to standard output as indented JSON.
func (a *app) printJSON(doc any) error {
	e := json.NewEncoder(a.out)
	e.SetEscapeHTML(false)
	e.SetIndent("", "  ")
	return e.Encode(doc)
}

// printable replaces unprintable characters with U+FFFD, so that s cannot control the terminal.
func printable(s string) string {
	return strings.Map(func(r rune) rune {
		if r == utf8.RuneError || !unicode.IsPrint(r) {
			return '\uFFFD'
		}
		return r
	}, s)
}

// encodeText encodes b for use in a JSON string: unchanged if it is valid UTF-8, and otherwise in
// base64. It also returns the name of the encoding.
func encodeText(b []byte) (encoding, text string) {
	if utf8.Valid(b) {
		return "utf-8", string(b)
	}
	return "base64", base64.StdEncoding.EncodeToString(b)
}

// formatTime formats t in UTC with up to millisecond precision. It returns "" for the zero time.
func formatTime(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format("2006-01-02T15:04:05.999Z07:00")
}

// printJSONOrTable prints doc if the output format is JSON, and t otherwise.
func (a *app) printJSONOrTable(doc any, t *table) error {
	if a.output == outputJSON {
		return a.printJSON(doc)
	}
	return a.printTable(t)
}
