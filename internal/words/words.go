// Package words formats numbers, lists and durations for human-readable messages, and suggests
// corrections for misspelled names.
package words

import (
	"fmt"
	"strings"
	"time"
	"unicode"
)

type integer interface {
	~int | ~int64 | ~uint32 | ~uint64
}

// Count returns n followed by the singular or plural of noun, such as "1 partition" or "2 copies".
func Count[N integer](n N, noun string) string { return fmt.Sprintf("%d %s", n, Pluralize(n, noun)) }

// Pluralize returns noun if n is 1, and its plural otherwise.
func Pluralize[N integer](n N, noun string) string {
	stem, y := strings.CutSuffix(noun, "y")
	if y && !strings.HasSuffix(stem, "e") { // "copy" becomes "copies", but "key" becomes "keys"
		return ChooseForm(n, noun, stem+"ies")
	}
	return ChooseForm(n, noun, noun+"s")
}

// ChooseForm returns singular if n is 1, and plural otherwise. For example, it chooses between "is"
// and "are".
func ChooseForm[N integer](n N, singular, plural string) string {
	if n == 1 {
		return singular
	}
	return plural
}

// maxListed is the number of items that [List] prints before it summarizes the rest as a count.
const maxListed = 8

// List joins items as in "n1", "n1 and n2" or "n1, n2 and n3". A long list is truncated and ends in
// a count, such as "and 12 more".
func List[T any](items []T) string {
	texts := make([]string, 0, maxListed+1)
	for i, item := range items {
		if i == maxListed && len(items) > maxListed+1 {
			texts = append(texts, fmt.Sprintf("%d more", len(items)-maxListed))
			break
		}
		texts = append(texts, fmt.Sprint(item))
	}

	if len(texts) < 2 {
		return strings.Join(texts, "")
	}

	last := len(texts) - 1
	return strings.Join(texts[:last], ", ") + " and " + texts[last]
}

// Bytes formats a size with a binary unit, such as "512 B" or "1.5 GiB".
func Bytes(n int64) string {
	const units = "KMGTPE"
	if n < 1<<10 {
		return fmt.Sprintf("%d B", n)
	}

	value, unit := float64(n)/(1<<10), 0
	for value >= 999.95 && unit < len(units)-1 {
		value /= 1 << 10
		unit++
	}
	return fmt.Sprintf("%.1f %ciB", value, units[unit])
}

// Duration formats d for display, such as "300 ms", "90 s", "5 min 00 s", "1 h 30 min" or "12
// days".
func Duration(d time.Duration) string {
	switch n := int64(d.Round(time.Second).Seconds()); {
	case d < time.Second:
		return fmt.Sprintf("%d ms", d.Milliseconds())
	case n < 120:
		return fmt.Sprintf("%d s", n)
	case n < 3600:
		return fmt.Sprintf("%d min %02d s", n/60, n%60)
	case n < 5*86400:
		return fmt.Sprintf("%d h %02d min", n/3600, n%3600/60)
	default:
		return fmt.Sprintf("%d days", n/86400)
	}
}

// ShellQuote quotes text, if necessary, so that a shell parses it as a single word.
func ShellQuote(text string) string {
	special := func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("._:/-", r)
	}
	if text != "" && !strings.ContainsFunc(text, special) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
