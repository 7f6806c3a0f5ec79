package tour

import (
	"embed"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"starling/tools/lab"
)

//go:embed lessons
var files embed.FS

// A Lesson takes about five minutes.
type Lesson struct {
	Number      int // from 1
	Name, Title string
	// Cluster is what it runs on.
	Cluster lab.Options

	keyPrefix string
	steps     []step
}

// A step is a paragraph: prose, a question or a command.
type step struct {
	prose string

	question string
	choices  []string
	right    int // the index of that choice

	command string
	claims  []claim
	repeat  bool
	picture string // its caption
}

type claim struct {
	pattern *regexp.Regexp
	matches bool
}

// Lessons returns all lessons, in order.
func Lessons() (all []Lesson) {
	entries, _ := files.ReadDir("lessons") // the compiler has seen them
	for i, entry := range entries {
		text, _ := files.ReadFile("lessons/" + entry.Name())
		l, err := parse(string(text))
		if err != nil {
			panic(fmt.Sprintf("tour: %s: %v", entry.Name(), err))
		}
		l.Number = i + 1
		_, l.Name, _ = strings.Cut(strings.TrimSuffix(entry.Name(), ".txt"), "-")
		all = append(all, l)
	}
	return all
}

// Find returns the lesson with a name or number.
func Find(name string) (Lesson, bool) {
	for _, l := range Lessons() {
		if name == l.Name || name == strconv.Itoa(l.Number) {
			return l, true
		}
	}
	return Lesson{}, false
}

func parse(text string) (l Lesson, err error) {
	for i, paragraph := range strings.Split(strings.TrimSpace(text), "\n\n") {
		var s step
		take := s.take
		switch {
		case i == 0:
			take = l.take
		case !strings.HasPrefix(paragraph, "$ ") && !strings.HasPrefix(paragraph, "? "):
			l.steps = append(l.steps, step{prose: paragraph})
			continue
		}
		for line := range strings.SplitSeq(paragraph, "\n") {
			sign, rest, _ := strings.Cut(line, " ")
			if err := take(sign, rest); err != nil {
				return l, fmt.Errorf("%q: %w", line, err)
			}
		}
		if i > 0 {
			l.steps = append(l.steps, s)
		}
	}
	return l, nil
}

var errSign = errors.New("the package comment has no such line here")

func (l *Lesson) take(sign, text string) (err error) {
	switch sign {
	case "#":
		l.Title = text
	case "nodes":
		l.Cluster.Nodes, err = strconv.Atoi(text)
	case "set":
		l.Cluster.Settings = append(l.Cluster.Settings, text)
	case "key":
		l.keyPrefix = text
	default:
		return errSign
	}
	return err
}

func (s *step) take(sign, text string) error {
	switch sign {
	case "?":
		s.question, s.right = text, -1
	case "+":
		s.right = len(s.choices)
		fallthrough
	case "-":
		s.choices = append(s.choices, text)
	case "$":
		s.command = text
	case "=", "!", "~":
		pattern, err := regexp.Compile("(?m)" + strings.ReplaceAll(text, " ", " +"))
		s.claims, s.repeat = append(s.claims, claim{pattern, sign != "!"}), s.repeat || sign == "~"
		return err
	case "@":
		s.picture = text
	default:
		return errSign
	}
	return nil
}

// errSurprise means that the cluster did not do what the lesson says.
var errSurprise = errors.New("not what the lesson says")

func (s step) check(output string) error {
	for _, c := range s.claims {
		if got := c.pattern.MatchString(output); got != c.matches {
			return fmt.Errorf("%w: matching `%v` is %v", errSurprise, c.pattern, got)
		}
	}
	return nil
}

// letter names a choice.
func letter(i int) string { return string(rune('a' + i)) }
