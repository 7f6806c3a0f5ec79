package httpapi

import (
	"fmt"
	"time"

	"starling/client"
)

// formatLimit formats a duration limit for an error message, in a form that a request may use.
// Whole days are written as "3650d" instead of "87600h0m0s".
func formatLimit(d time.Duration) string {
	const day = 24 * time.Hour
	if d >= day && d%day == 0 {
		return fmt.Sprintf("%dd", d/day)
	}
	return client.FormatDuration(d)
}
