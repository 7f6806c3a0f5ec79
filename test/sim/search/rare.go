package main

import (
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"
)

var rareMark = regexp.MustCompile(`(?m)^\s*invariant\.Rare\("(.+)"\)`)

// findRareBranches returns the file and line of each call of invariant.Rare below root, by name.
func findRareBranches(root string) (map[string]string, error) {
	places, tree := map[string]string{}, os.DirFS(root)

	return places, fs.WalkDir(tree, ".", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && (path == "bin" || path != "." && d.Name()[0] == '.'):
			return fs.SkipDir
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}

		text, err := fs.ReadFile(tree, path)
		for _, m := range rareMark.FindAllSubmatchIndex(text, -1) {
			name := string(text[m[2]:m[3]])
			if places[name] != "" {
				return fmt.Errorf("%s: the rare branch %q is also marked in %s", path, name, places[name])
			}
			places[name] = fmt.Sprint(path, ":", 1+strings.Count(string(text[:m[2]]), "\n"))
		}
		return err
	})
}

// unreachableBranches returns the reasons for which no scenario can reach a branch, by name.
func unreachableBranches() map[string]string {
	reasons := map[string]string{}
	for _, entry := range strings.Split(readEmbedded("unreachable.txt"), "\n= ")[1:] {
		name, reason, _ := strings.Cut(entry, "\n")
		reasons[name] = strings.Join(strings.Fields(reason), " ")
	}
	return reasons
}

// printRareBranches prints the number of runs that have reached each branch in places, and then the
// branches that no run has reached.
func printRareBranches(w io.Writer, places map[string]string, runs map[string]int) error {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprint(table, "\nruns\trare branch\n")

	var missed []string
	for _, name := range slices.Sorted(maps.Keys(places)) {
		if runs[name] == 0 {
			missed = append(missed, name)
		} else {
			fmt.Fprintf(table, "%d\t%s\n", runs[name], name)
		}
	}

	fmt.Fprintf(table, "\n%d of %d rare branches were not reached\n", len(missed), len(places))
	reasons := unreachableBranches()
	for _, name := range missed {
		fmt.Fprintf(table, "  %s (%s)\n", name, places[name])
		if reasons[name] != "" {
			fmt.Fprintf(table, "    unreachable: %s\n", reasons[name])
		}
	}
	return table.Flush()
}
