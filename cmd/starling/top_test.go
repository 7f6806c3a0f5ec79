package main

import (
	"strings"
	"testing"

	"starling/client"
)

func TestTopGolden(t *testing.T) {
	node := fakeNodes(t)[0]
	node.docs["/v1/top"] = client.Top{
		Seconds: 55,
		Missing: []string{"n2", "n3"},
		Total:   client.TopRow{Requests: 1200, Errors: 1},
		Buckets: []client.TopRow{
			{Bucket: "carts", Alias: "#1f0c9a2e", LoadPercent: 97.2, Requests: 900, BytesIn: 1 << 20, P99MS: 120},
			{Bucket: "#77aa01bc", Alias: "#77aa01bc", LoadPercent: 2.8, Requests: 300, Errors: 1, P50MS: 0.42},
		},
		Users: []client.TopRow{{User: "shop"}, {}},
		Keys: []client.TopRow{
			{Bucket: "carts", Key: "user/é"},
			{Bucket: "carts", Key: "\x1b[2J\t\n\u202e"},
			{Bucket: "carts", Key: "/wA=", KeyEncoding: "base64"},
			{Bucket: "#77aa01bc"},
		},
		KeyMargin: 9,
	}

	golden(t, "top.txt", newCLI(t, node.URL).run("top").out)
}

func TestTopKeepsNamesOnANarrowTerminal(t *testing.T) {
	row := client.TopRow{Bucket: "carts", Key: "user000000000002", Requests: 1, BytesIn: 600 << 10, BytesOut: 600 << 10}
	doc := &client.Top{Total: row, Keys: []client.TopRow{row}}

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
		all := make([]client.TopRow, client.MaxTopRows)
		doc := &client.Top{Buckets: all[:3], Users: all[:1], Keys: all}

		fitTop(doc, rows)
		if got := [3]int{len(doc.Buckets), len(doc.Users), len(doc.Keys)}; got != want {
			t.Errorf("%d rows are divided into %v, want %v", rows, got, want)
		}
	}
}
