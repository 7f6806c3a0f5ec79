package e2e

import (
	"strings"

	"starling/client/admin"
)

func fakeTop() admin.Top {
	busy := admin.TopRow{
		Bucket:      "carts",
		Alias:       "#1f0c9a2e",
		User:        "shop",
		Key:         "<img src=x>\u202e",
		LoadPercent: 93.4,
		Requests:    1_234_567,
		Writes:      834_000,
		Errors:      1200,
		BytesIn:     900 << 20,
		BytesOut:    1000,
		P50MS:       84,
		P99MS:       1250,
	}
	hidden := admin.TopRow{Bucket: "#77aa01bc", Alias: "#77aa01bc", LoadPercent: 6.6, Requests: 9000, P50MS: 0.8}
	long := admin.TopRow{Bucket: strings.Repeat("b", 64), Key: strings.Repeat("long", 40)}

	return admin.Top{
		Seconds:   55,
		Missing:   []string{"n3"},
		Total:     busy,
		Buckets:   []admin.TopRow{busy, hidden, long},
		Users:     []admin.TopRow{busy, hidden},
		Keys:      []admin.TopRow{busy, hidden, long, {Bucket: "carts", Key: "/wA=", KeyEncoding: "base64"}},
		KeyMargin: 90,

		PartitionKeys: []admin.TopRow{{Bucket: "carts", Key: "ada/", Requests: 700_000}, hidden, long},
	}
}

// testConsoleTop checks that hostile, hidden and long names are shown as text, and fit on a phone.
func testConsoleTop(b *browser) {
	f := &fakeNode{members: 3, partitions: 16, names: []string{"n"}}
	f.findings = []admin.Finding{{Severity: admin.Note, Since: fakeAgo(0), Summary: "n1 is saturated."}}
	f.open(b, "top")

	for _, shown := range []string{
		"<img src=x>U+202E", "/wA=base64", "A key in #77aa01bc", "n3 are not included",
		"ada/", "A partition key in #77aa01bc",
	} {
		b.waitFor(shown, text("#top", shown))
	}
	b.waitFor("the health", text("#live", "updated"))
	b.inspect("top")
}
