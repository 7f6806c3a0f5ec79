package words

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"starling/client"
)

const day = 24 * time.Hour

// ParseDuration is like [time.ParseDuration], but also accepts a leading whole number of days, as
// in "30d" or "1d12h". A day is always 24 hours. A sign applies to the whole duration.
func ParseDuration(text string) (time.Duration, error) {
	d, ok := parseDuration(text)
	if !ok {
		return 0, fmt.Errorf("invalid duration %q: use a number and a unit, such as 90s, 2h30m or 7d", text)
	}
	return d, nil
}

func parseDuration(text string) (time.Duration, bool) {
	prefix, rest, hasDays := strings.Cut(text, "d")
	if !hasDays {
		d, err := time.ParseDuration(text)
		return d, err == nil
	}

	days, err := strconv.ParseInt(prefix, 10, 32)
	days = max(days, -days)
	if err != nil || days > int64(math.MaxInt64/day) {
		return 0, false
	}

	d := time.Duration(days) * day
	if rest != "" {
		extra, err := time.ParseDuration(rest)
		if err != nil || rest == "0" || strings.ContainsAny(rest, "+-") || extra > math.MaxInt64-d {
			return 0, false
		}
		d += extra
	}

	if prefix[0] == '-' {
		d = -d
	}
	return d, true
}

// DurationLimit formats a limit for a message or a table, in a form that [ParseDuration] accepts.
// Whole days are written as "3650d" instead of "87600h0m0s".
func DurationLimit(d time.Duration) string {
	if d != 0 && d%day == 0 {
		return fmt.Sprintf("%dd", d/day)
	}
	return client.FormatDuration(d)
}
