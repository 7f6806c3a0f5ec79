package main

import (
	"fmt"
	"strings"

	"starling/internal/words"
	"starling/tools/load"
)

// progressBar shows progress on standard error if that is a terminal.
type progressBar struct {
	app     *app
	enabled bool
	width   int
}

const barWidth = 24

// newProgressBar returns a progress bar, which is disabled unless standard error is a terminal.
func (a *app) newProgressBar() *progressBar { return &progressBar{app: a, enabled: isTerminal(a.err)} }

// phaseReporter returns a callback that shows the progress of the named benchmark phase.
func phaseReporter(b *progressBar, name string) func(load.Progress) {
	return func(p load.Progress) { b.draw(benchProgressLine(name, p)) }
}

// draw overwrites the previously drawn line.
func (b *progressBar) draw(line string) {
	if !b.enabled {
		return
	}
	pad := max(0, b.width-len(line))
	b.width = len(line)
	_, _ = fmt.Fprint(b.app.err, "\r"+line+strings.Repeat(" ", pad)) // progress output is best effort
}

// clear erases the progress line so that other output can follow.
func (b *progressBar) clear() {
	if b.width > 0 {
		_, _ = fmt.Fprint(b.app.err, "\r"+strings.Repeat(" ", b.width)+"\r")
		b.width = 0
	}
}

// renderBar formats a bar with a percentage and a label. fraction is between 0 and 1.
func renderBar(label string, fraction float64) string {
	done := int(min(1, max(0, fraction)) * barWidth)
	return fmt.Sprintf("[%s%s] %3.0f%% %s",
		strings.Repeat("#", done), strings.Repeat("-", barWidth-done), 100*fraction, label)
}

func benchProgressLine(phase string, p load.Progress) string {
	line := fmt.Sprintf("%s: %d ops", renderBar(phase, p.Done), p.Ops)
	if seconds := p.Elapsed.Seconds(); seconds >= 1 {
		line += fmt.Sprintf(", %.0f ops/s", float64(p.Ops)/seconds)
	}
	if p.Errors > 0 {
		line += ", " + words.Count(p.Errors, "error")
	}
	return line
}
