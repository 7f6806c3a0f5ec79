package demo

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/term"
)

// A Prompt reads commands from a person; at a terminal, with line editing and a history.
type Prompt struct {
	Out io.Writer

	lines  *bufio.Scanner
	editor *term.Terminal // or nil
	fd     int
}

// NewPrompt returns a prompt that reads from in.
func NewPrompt(in io.Reader, out io.Writer) *Prompt {
	p := &Prompt{Out: out, lines: bufio.NewScanner(in)}
	if f, ok := in.(*os.File); ok && inForeground(int(f.Fd())) {
		p.fd, p.editor = int(f.Fd()), term.NewTerminal(struct {
			io.Reader
			io.Writer
		}{in, out}, "")
	} else if ok && term.IsTerminal(int(f.Fd())) { // reading would have the shell suspend this job
		p.lines = bufio.NewScanner(strings.NewReader(""))
	}
	return p
}

// Read returns the next line. Ctrl-C and Ctrl-D at a terminal read as "quit"; the end of other input
// is [io.EOF]. A read cannot be interrupted, so once ctx has ended the prompt must not be used again.
func (p *Prompt) Read(ctx context.Context, prompt string) (string, error) {
	if ctx.Err() != nil {
		return "", context.Cause(ctx)
	}
	read := p.scan
	if p.editor != nil {
		cooked, err := term.MakeRaw(p.fd)
		if err != nil {
			return "", err
		}
		defer term.Restore(p.fd, cooked)
		read = p.edit
	}
	var line string
	done := make(chan error, 1)
	go func() {
		var err error
		line, err = read(prompt)
		done <- err
	}()
	select {
	case err := <-done:
		if line = strings.TrimSpace(line); line == "exit" || line == "q" {
			line = "quit"
		}
		return line, err
	case <-ctx.Done():
		return "", context.Cause(ctx)
	}
}

func (p *Prompt) scan(prompt string) (string, error) {
	if !p.lines.Scan() {
		return "", cmp.Or(p.lines.Err(), io.EOF)
	}
	if p.lines.Text() != "" {
		fmt.Fprintln(p.Out, prompt+p.lines.Text())
	}
	return p.lines.Text(), nil
}

func (p *Prompt) edit(prompt string) (string, error) {
	if width, height, err := term.GetSize(p.fd); err == nil && width > 0 {
		_ = p.editor.SetSize(width, height) // if it cannot write, neither can ReadLine
	}
	p.editor.SetPrompt(prompt)
	line, err := p.editor.ReadLine()
	if err == io.EOF {
		fmt.Fprint(p.Out, "\r\n")
		return "quit", nil
	}
	if line == "" {
		fmt.Fprint(p.Out, "\x1b[A\x1b[2K") // a bare Enter leaves no trace
	}
	return line, err
}

// Show prints what [Demo.Run] has returned.
func (p *Prompt) Show(output string, err error) {
	if err != nil {
		output = err.Error()
	}
	fmt.Fprintf(p.Out, "  %s\n\n", strings.ReplaceAll(output, "\n", "\n  "))
}
