package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"starling/tools/lab"
	"starling/tools/lab/demo"
	"starling/tools/lab/tour"
)

// TestTour plays every lesson, and checks its claims. No lesson pauses a node. So if one stood still,
// the machine has added a fault that the text does not speak of, and a failed lesson is played again.
func TestTour(t *testing.T) {
	t.Parallel()
	for _, l := range tour.Lessons() {
		t.Run(l.Name, func(t *testing.T) {
			t.Parallel()
			for try, again := 1, true; again; try++ {
				again = false
				t.Run(fmt.Sprint(try), func(t *testing.T) {
					d := startDemo(t, l.Cluster)
					page, err := l.Record(t.Context(), d, func(string) {})
					if again = err != nil && try < 3 && stoodStill(t, d); again {
						t.Skipf("a node stood still: %v", err)
					}
					if err != nil {
						t.Errorf("%v\n\n…%s", err, tail([]byte(page), 1500))
					}
				})
			}
		})
	}
}

func stoodStill(t *testing.T, d *demo.Demo) bool {
	for _, endpoint := range d.Endpoints() {
		if m, _ := lab.Scrape(t.Context(), endpoint); m.Sum("starling_standstills_total") > 0 {
			return true
		}
	}
	return false
}

func TestTourIsTakenUpAgain(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	visit := func(input, want string, args ...string) {
		t.Helper()
		wantOutput(t, labCommand(t, dir, input, append([]string{"lab", "tour"}, args...)...), want)
	}
	visit("\nring\n\nquit\n", `Lesson 1 .*> put .*32 partitions.*> get .*See you soon`)
	visit("\n\n\n\n\n\nz\nc\n\n\n\n", `replay.*> put .*from a to c.*You guessed it.*On paper.*Lesson 2`)
	visit("", `timeouts[^\n]*you are here`, "--list")
}

// TestRecordTheTour writes docs/tour.md and its pictures.
func TestRecordTheTour(t *testing.T) {
	if labBinary(t); shotsDir == "" {
		t.Skip("make tour-page runs it")
	}
	page, b := tour.Preface(), browse(t)
	for _, l := range tour.Lessons() {
		recorded := t.Run(l.Name, func(t *testing.T) {
			d := startDemo(t, l.Cluster)
			b.t = t
			b.visitDemo(t, d)
			section, err := l.Record(t.Context(), d, func(name string) {
				b.see("the latest request", `document.querySelector('.lab-way code')?.textContent === (await (await fetch('lab')).json()).journey.request`)
				var clip map[string]any
				b.eval(`painted().then(() => ({...document.querySelector('.lab-scene').getBoundingClientRect().toJSON(), scale: 1.5}))`, &clip)
				var shot struct{ Data []byte }
				b.call("Page.captureScreenshot", map[string]any{"clip": clip}, &shot)
				b.keepSmall(name, shot.Data)
			})
			if page += section; err != nil {
				t.Fatalf("%v\n%s", err, section)
			}
		})
		if !recorded {
			return
		}
	}
	if err := os.WriteFile(filepath.Join(root, "docs", "tour.md"), []byte(strings.TrimSpace(page)+"\n"), 0o644); err != nil {
		t.Fatal(err)
	}
}
