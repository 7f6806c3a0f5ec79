package words

import "slices"

// Nearest is the one of some names, of which there is one or more, with the least
// edit distance (in bytes) to s, the first in byte order of equals.
func Nearest(s string, names []string) string {
	names = slices.Sorted(slices.Values(names))
	return slices.MinFunc(names, func(a, b string) int { return distance(s, a) - distance(s, b) })
}

// IsMisspelling says whether s may be an attempt to write name: at most two edits
// away, or one for every four bytes, and not another name altogether.
func IsMisspelling(s, name string) bool {
	return distance(s, name) <= min(max(2, len(name)/4), len(name)-1)
}

// distance is Levenshtein's: the insertions, deletions and substitutions of
// bytes that turn a into b.
func distance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			substitute := diagonal
			if a[i] != b[j] {
				substitute++
			}
			diagonal = row[j+1]
			row[j+1] = min(substitute, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}
