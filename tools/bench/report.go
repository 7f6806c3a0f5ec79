package main

import (
	"errors"
	"fmt"
	"io"
	"text/tabwriter"
	"time"
)

// errGoals ends a scenario that has printed which goals were missed.
var errGoals = errors.New("not every goal was reached")

// report is what a scenario prints in the end: a table, what else there is to tell, and the
// goals that were missed.
type report struct {
	rows   []string // of cells that end with a tab; the first has the headings
	left   bool     // the columns are words, not numbers
	facts  []string
	missed []string
}

func (r *report) row(format string, args ...any) {
	r.rows = append(r.rows, fmt.Sprintf(format, args...))
}

func (r *report) tell(format string, args ...any) {
	r.facts = append(r.facts, fmt.Sprintf(format, args...))
}

// tellFailures tells of the first requests that failed.
func (r *report) tellFailures(notes []string) {
	if len(notes) > 0 {
		r.tell("the first requests that failed:")
	}
	for _, n := range notes[:min(len(notes), maxShown)] {
		r.tell("  %s", n)
	}
}

const maxShown = 10 // failures, and findings

func (r *report) miss(format string, args ...any) {
	r.missed = append(r.missed, fmt.Sprintf(format, args...))
}

// figure adds a line about one figure to a table of them.
func (r *report) figure(what, format string, args ...any) { r.judged(true, what, "", format, args...) }

// judged is figure, with the goal.
func (r *report) judged(reached bool, what, goal, format string, args ...any) {
	if len(r.rows) == 0 {
		r.left = true
		r.row("WHAT\tMEASURED\tGOAL\t")
	}
	measured, verdict := fmt.Sprintf(format, args...), ""
	switch {
	case !reached:
		verdict = "MISS"
		r.miss("%s: %s, wanted %s", what, measured, goal)
	case goal != "":
		verdict = "PASS"
	}
	r.row("%s\t%s\t%s\t%s", what, measured, goal, verdict)
}

// print fails where a goal was missed. A measurement that did not end has reached none.
func (r *report) print(w io.Writer, ended bool) error {
	if len(r.rows)+len(r.facts)+len(r.missed) == 0 {
		return nil
	}
	var align uint = tabwriter.AlignRight
	if r.left {
		align = 0
	}
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', align)
	for _, row := range r.rows {
		fmt.Fprintln(t, row)
	}
	_ = t.Flush() // what cannot be printed cannot be told either
	if len(r.rows) > 0 {
		fmt.Fprintln(w)
	}
	for _, f := range r.facts {
		fmt.Fprintln(w, f)
	}
	for _, m := range r.missed {
		fmt.Fprintln(w, "MISSED:", m)
	}
	if len(r.missed) > 0 {
		return errGoals
	}
	if ended {
		fmt.Fprintln(w, "no goal that this scenario checks was missed")
	}
	return nil
}

// ms is a time for a table.
func ms(d time.Duration) string { return fmt.Sprintf("%.1f", float64(d.Microseconds())/1000) }
