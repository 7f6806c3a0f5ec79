package main

import (
	"errors"
	"fmt"
	"io"
	"text/tabwriter"
	"time"
)

// errGoals is returned after the report has listed the missed goals.
var errGoals = errors.New("not every goal was reached")

// report collects the output of a scenario: a table, additional notes, and the missed goals.
type report struct {
	rows      []string // tab-terminated cells; the first row holds the headings
	alignLeft bool     // align columns to the left, for text
	notes     []string
	missed    []string
}

func (r *report) row(format string, args ...any) {
	r.rows = append(r.rows, fmt.Sprintf(format, args...))
}

func (r *report) note(format string, args ...any) {
	r.notes = append(r.notes, fmt.Sprintf(format, args...))
}

// noteFailures adds the first few failed requests to the report.
func (r *report) noteFailures(notes []string) {
	if len(notes) > 0 {
		r.note("the first requests that failed:")
	}
	for _, n := range notes[:min(len(notes), maxShown)] {
		r.note("  %s", n)
	}
}

const maxShown = 10 // maximum number of failures or findings to print

func (r *report) recordMiss(format string, args ...any) {
	r.missed = append(r.missed, fmt.Sprintf(format, args...))
}

// addMeasurement adds a table row for a measurement that has no goal.
func (r *report) addMeasurement(description, format string, args ...any) {
	r.checkGoal(true, description, "", format, args...)
}

// checkGoal adds a table row for a measurement and its goal, and records a miss unless reached is
// true.
func (r *report) checkGoal(reached bool, description, goal, format string, args ...any) {
	if len(r.rows) == 0 {
		r.alignLeft = true
		r.row("WHAT\tMEASURED\tGOAL\t")
	}

	measured := fmt.Sprintf(format, args...)
	result := ""
	switch {
	case !reached:
		result = "MISS"
		r.recordMiss("%s: %s, wanted %s", description, measured, goal)
	case goal != "":
		result = "PASS"
	}
	r.row("%s\t%s\t%s\t%s", description, measured, goal, result)
}

// print writes the report to w and returns errGoals if a goal was missed. It reports success only
// if the scenario ran to its end.
func (r *report) print(w io.Writer, ended bool) error {
	if len(r.rows)+len(r.notes)+len(r.missed) == 0 {
		return nil
	}

	var align uint = tabwriter.AlignRight
	if r.alignLeft {
		align = 0
	}

	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', align)
	for _, row := range r.rows {
		fmt.Fprintln(t, row)
	}

	_ = t.Flush() // there is nowhere to report a write error
	if len(r.rows) > 0 {
		fmt.Fprintln(w)
	}

	for _, f := range r.notes {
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

// ms formats d in milliseconds for a table.
func ms(d time.Duration) string { return fmt.Sprintf("%.1f", float64(d.Microseconds())/1000) }
