package clustercmd

import (
	"strings"
	"testing"

	"starling/client/admin"
)

func TestTopKeepsNamesOnANarrowTerminal(t *testing.T) {
	row := admin.TopRow{Bucket: "carts", Key: "user000000000002", Requests: 1, BytesIn: 600 << 10, BytesOut: 600 << 10}
	doc := &admin.Top{Total: row, Keys: []admin.TopRow{row}}

	for width, want := range map[int]string{
		92: "LOAD REQUESTS WRITES ERRORS IN OUT P50 P99 KEY",
		80: "LOAD REQUESTS ERRORS IN OUT P99 KEY",
		60: "LOAD REQUESTS ERRORS P99 KEY",
	} {
		text := string(renderTop(doc, width, false))
		lines := strings.Split(text, "\n")
		if strings.Join(strings.Fields(lines[2]), " ") != want || len(lines[3]) > width {
			t.Errorf("%d columns:\n%s", width, text)
		}
	}
}

func TestTopFitsTheTerminal(t *testing.T) {
	for rows, want := range map[int][3]int{200: {3, 1, 64}, 14: {3, 1, 10}, 5: {2, 1, 2}, -1: {1, 1, 1}} {
		all := make([]admin.TopRow, admin.MaxTopRows)
		doc := &admin.Top{Buckets: all[:3], Users: all[:1], Keys: all}

		fitTop(doc, rows)
		if got := [3]int{len(doc.Buckets), len(doc.Users), len(doc.Keys)}; got != want {
			t.Errorf("%d rows are divided into %v, want %v", rows, got, want)
		}
	}
}

func TestTopNamesTheBucketsWhoseQuotaRefusesWrites(t *testing.T) {
	doc := &admin.Top{
		Total:   admin.TopRow{Requests: 9, OverQuota: 4},
		Buckets: []admin.TopRow{{Bucket: "logs", OverQuota: 3}, {Bucket: "carts"}, {Bucket: "events", OverQuota: 1}},
	}

	const want = "Quotas refused 4 writes: 3 to logs and 1 to events.\n"
	if text := string(renderTop(doc, 80, false)); !strings.Contains(text, want) {
		t.Errorf("the output lacks %q:\n%s", want, text)
	}
}
