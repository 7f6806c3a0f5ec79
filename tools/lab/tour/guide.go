package tour

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"
	"unicode/utf8"

	"starling/tools/lab/demo"
)

// A Guide takes a reader through the lessons.
type Guide struct {
	Prompt  *demo.Prompt
	Console *demo.Console
	// Bookmark is the file that remembers how far the reader has come; empty for none.
	Bookmark string
	// Bold allows escape codes in the output.
	Bold bool

	demo *demo.Demo
}

// A Place is a lesson, and how many of its steps are done.
type Place struct {
	Lesson Lesson
	step   int
}

// Bookmarked returns the place in a bookmark, or else the start of the tour.
func Bookmarked(file string) Place {
	text, _ := os.ReadFile(file) // a first visit has none
	var name string
	var step int
	if _, err := fmt.Sscan(string(text), &name, &step); err == nil {
		if l, ok := Find(name); ok && step >= 0 && step <= len(l.steps) {
			return Place{l, step}
		}
	}
	return Place{Lesson: Lessons()[0]}
}

func (g *Guide) mark(p Place) {
	if g.Bookmark == "" {
		return
	}
	err := os.MkdirAll(filepath.Dir(g.Bookmark), 0o700)
	if err == nil {
		err = os.WriteFile(g.Bookmark, fmt.Appendln(nil, p.Lesson.Name, p.step), 0o600)
	}
	if err != nil {
		g.Bookmark = ""
		g.say(fmt.Sprintf("Your place cannot be saved (%v). To come back to a lesson, give its number: `starling lab tour 3`.", err))
	}
}

// The ways in which a reader leaves a lesson.
var (
	errQuit  = errors.New("quit")
	errAgain = errors.New("again")
	errNext  = errors.New("next")
)

const directions = "`again` starts the lesson over, `next` skips to the next one, and `quit` or Ctrl-C saves your place and leaves."

// Run teaches from a place on, until the tour is over or the reader leaves.
func (g *Guide) Run(ctx context.Context, from Place) error {
	g.say("Welcome! Each lesson starts a real cluster on this machine, and cleans it up afterwards. " +
		"All you have to do is press Enter. Whenever you are curious, type a command of your own instead; `help` lists them. " + directions)
	g.say("To watch the requests travel, open " + g.Console.URL + " beside this terminal.")
	for all := Lessons(); ; {
		g.mark(from)
		switch err := g.visit(ctx, from); {
		case errors.Is(err, errQuit), errors.Is(err, io.EOF), ctx.Err() != nil:
			g.say("See you soon. `starling lab tour` picks up where you left off.")
			return nil
		case errors.Is(err, errAgain):
			from.step = 0
		case err != nil && !errors.Is(err, errNext):
			return err
		case from.Lesson.Number < len(all):
			from = Place{Lesson: all[from.Lesson.Number]}
		default:
			g.mark(Place{Lesson: all[0]})
			g.say("That is the end of the tour. Thank you for coming along! `starling demo` gives you a cluster " +
				"to play with, and `starling lab chaos` does the breaking for you.")
			return nil
		}
	}
}

// visit teaches one lesson on a new cluster.
func (g *Guide) visit(ctx context.Context, from Place) (err error) {
	l := from.Lesson
	g.say(fmt.Sprintf("### Lesson %d of %d: %s", l.Number, len(Lessons()), l.Title))
	g.say(fmt.Sprintf("Starting %d nodes …", l.Cluster.Nodes))
	if g.demo, err = demo.Start(ctx, l.Cluster); err != nil {
		return err
	}
	g.Console.Attach(g.demo)
	err = g.teach(ctx, from)
	g.Console.Attach(nil)
	if err := g.demo.Close(); err != nil {
		return err
	}
	return err
}

// teach replays the steps that are done without stopping, which brings back both cluster and story.
func (g *Guide) teach(ctx context.Context, from Place) error {
	steps, err := from.Lesson.stepsFor(ctx, g.demo)
	if err != nil {
		return err
	}
	if from.step > 0 {
		g.say("First, a replay up to where you left off.")
	}
	var verdict string
	for i, s := range steps {
		switch replay := i < from.step; {
		case s.prose != "":
			g.say(verdict + s.prose)
			verdict = ""
		case s.question != "" && !replay:
			verdict, err = g.ask(ctx, s)
		case s.command != "":
			if !replay && verdict == "" {
				if _, err := g.listen(ctx, "[Enter: "+s.command+"] ", 0); err != nil {
					return err
				}
			}
			if err = g.perform(ctx, s); err == nil && !replay {
				g.mark(Place{from.Lesson, i + 1})
			}
		}
		if err != nil {
			return err
		}
	}
	_, err = g.listen(ctx, "[Your turn. Enter ends the lesson] ", 0)
	return err
}

// ask has the reader guess, and returns what to say once the cluster has answered.
func (g *Guide) ask(ctx context.Context, s step) (verdict string, err error) {
	g.say("**Guess first.** " + s.question)
	for i, choice := range s.choices {
		fmt.Fprintf(g.Prompt.Out, "  %s) %s\n", letter(i), choice)
	}
	fmt.Fprintln(g.Prompt.Out)
	guess, err := g.listen(ctx, "[Type a letter, then Enter] ", len(s.choices))
	if guess == s.right {
		return "**You guessed it.** ", err
	}
	return fmt.Sprintf("**The answer is (%s).** ", letter(s.right)), err
}

// listen carries out the reader's own commands, until a line is one of so many letters, or is empty (-1).
func (g *Guide) listen(ctx context.Context, prompt string, letters int) (int, error) {
	for {
		line, err := g.Prompt.Read(ctx, prompt)
		if err != nil || line == "" {
			return -1, err
		}
		for i := range letters {
			if strings.EqualFold(strings.Trim(line, "()."), letter(i)) {
				fmt.Fprintln(g.Prompt.Out)
				return i, nil
			}
		}
		if letters > 0 && len(line) == 1 {
			g.say(fmt.Sprintf("Choose a letter from a to %s, or just press Enter to see the answer.", letter(letters-1)))
			continue
		}
		for _, leave := range []error{errQuit, errAgain, errNext} {
			if line == leave.Error() {
				return -1, leave
			}
		}
		if g.Prompt.Show(g.demo.Run(ctx, line)); line == "help" {
			g.say(directions)
		}
	}
}

// perform runs a step's command. The lesson goes on if that surprises: the reader may have meant it to.
func (g *Guide) perform(ctx context.Context, s step) error {
	fmt.Fprintln(g.Prompt.Out, g.bold("> "+s.command))
	var output string
	done := make(chan error)
	go func() {
		var err error
		output, err = s.run(ctx, g.demo)
		done <- err
	}()
	var err error
	select {
	case err = <-done:
	case <-time.After(3 * time.Second):
		fmt.Fprintln(g.Prompt.Out, "  (waiting for the cluster …)")
		err = <-done
	}
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case errors.Is(err, errSurprise):
		g.Prompt.Show(output, nil)
	default:
		g.Prompt.Show(output, err)
	}
	if err != nil {
		g.say("**That is not what the lesson expected,** so the text may not fit from here on. An experiment of yours " +
			"can cause that, and so can a very busy machine. `again` starts over with a fresh cluster.")
	}
	return nil
}

var (
	codeLink = regexp.MustCompile("\\[`([^`]+)`\\]\\(\\.\\./([^)]+)\\)")
	pageLink = regexp.MustCompile(`\[[^]]+\]\(([^)]+)\)`)
	strong   = regexp.MustCompile(`\*\*([^*]+)\*\*|^### (.+)`)
	// A word is never broken, nor is a command, which the reader may want to copy.
	word = regexp.MustCompile("(`[^`]+`|\\S)+")
)

func (g *Guide) bold(text string) string {
	if g.Bold {
		return "\x1b[1m" + text + "\x1b[0m"
	}
	return text
}

// say prints a paragraph of Markdown for a terminal of 80 columns.
func (g *Guide) say(text string) {
	text = pageLink.ReplaceAllString(codeLink.ReplaceAllString(text, "$1 ($2)"), "docs/$1")
	var wrapped strings.Builder
	column := 0
	for _, w := range word.FindAllString(strings.ReplaceAll(text, "\n", " "), -1) {
		width := utf8.RuneCountInString(strings.ReplaceAll(w, "**", ""))
		if column > 0 && column+width > 78 {
			wrapped.WriteByte('\n')
			column = 0
		} else if column > 0 {
			wrapped.WriteByte(' ')
		}
		wrapped.WriteString(w)
		column += width + 1
	}
	fmt.Fprint(g.Prompt.Out, strong.ReplaceAllString(wrapped.String(), g.bold("${1}${2}")), "\n\n")
}
