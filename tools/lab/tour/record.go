package tour

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"starling/client"
	"starling/internal/sleep"
	"starling/tools/lab"
	"starling/tools/lab/demo"
)

// stepsFor returns the lesson's steps with {key} substituted for this cluster. Key placement
// differs between clusters.
func (l Lesson) stepsFor(ctx context.Context, d *demo.Demo) ([]step, error) {
	if l.keyPrefix == "" {
		return l.steps, nil
	}
	for n := 1; n < 1000; n++ {
		key := fmt.Sprint(l.keyPrefix, n)
		var p client.Placement
		if err := lab.GetJSON(ctx, d.Endpoints()[0]+"/v1/ring/"+key, &p); err != nil {
			return nil, err
		}
		if slices.Sort(p.Owners); slices.Equal(p.Owners, []string{"n1", "n2", "n3"}) {
			steps, r := slices.Clone(l.steps), strings.NewReplacer("{key}", key)
			for i, s := range steps {
				steps[i].prose, steps[i].command = r.Replace(s.prose), r.Replace(s.command)
			}
			return steps, nil
		}
	}
	return nil, fmt.Errorf("no key in %s is owned by n1, n2 and n3", l.keyPrefix)
}

// run executes the step's command and checks its assertions.
func (s step) run(ctx context.Context, d *demo.Demo) (output string, err error) {
	for deadline := time.Now().Add(time.Minute); ; {
		if output, err = d.Run(ctx, s.command); err == nil {
			err = s.check(output)
		}
		if err == nil || !s.repeat || time.Now().After(deadline) || sleep.For(ctx, 250*time.Millisecond) != nil {
			return output, err
		}
	}
}

// Record runs the lesson on d, which must be a new cluster started with [Lesson.Cluster], and
// returns the lesson's section of docs/tour.md. It stops at the first failed assertion. It calls
// screenshot when the console shows the state to capture in docs/tour/NAME.png.
func (l Lesson) Record(ctx context.Context, d *demo.Demo, screenshot func(name string)) (string, error) {
	steps, err := l.stepsFor(ctx, d)
	if err != nil {
		return "", err
	}
	var page strings.Builder
	fmt.Fprintf(&page, "## %d. %s\n\n", l.Number, l.Title)
	var response string
	pictures := 0
	for _, s := range steps {
		switch {
		case s.question != "":
			fmt.Fprintf(&page, "> **Guess first.** %s\n>\n", s.question)
			for i, choice := range s.choices {
				fmt.Fprintf(&page, "> - (%s) %s\n", letter(i), choice)
			}
			page.WriteString("\n")
			response = fmt.Sprintf("The answer is (%s). ", letter(s.correct))
		case s.command != "":
			output, err := s.run(ctx, d)
			if fmt.Fprintf(&page, "```text\n> %s\n%s\n```\n\n", s.command, output); err != nil {
				return page.String(), fmt.Errorf("%s: %w", s.command, err)
			}
			if s.picture != "" {
				pictures++
				name := fmt.Sprint(l.Name, "-", pictures)
				screenshot(name)
				fmt.Fprintf(&page, "![%s](tour/%s.png)\n\n", s.picture, name)
			}
		default:
			page.WriteString(response + s.prose + "\n\n")
			response = ""
		}
	}
	return strings.ReplaceAll(page.String(), "```\n\n```text\n", "\n"), nil
}

// Preface returns the text of docs/tour.md that precedes the first lesson.
func Preface() string {
	text := `# An evening's tour

Quorums, version vectors and the CAP theorem are much easier to understand once you have watched them happen. Each of these
lessons takes about five minutes: it starts a small cluster, breaks something, and looks at what the nodes do about it.
You need to know what a key and a value are, and nothing more.

You can read them here, but they are better at the keyboard, where you get to break things yourself:

    make build
    bin/starling lab tour

The outputs and pictures below come from a real run, recorded by ` + "`make record NAME=tour`" + ` from [the lessons' source](../tools/lab/tour/lessons).

`
	anchor := strings.NewReplacer(" ", "-", ",", "", "?", "", ":", "")
	for _, l := range Lessons() {
		text += fmt.Sprintf("%d. [%s](#%[1]d-%[3]s)\n", l.Number, l.Title, anchor.Replace(strings.ToLower(l.Title)))
	}
	return text + "\n"
}
