package main

import (
	"testing"

	"starling/client/admin"
	"starling/cmd/internal/clitest"
)

func TestTopGolden(t *testing.T) {
	node := fakeNodes(t)[0]
	node.docs["/v1/top"] = admin.Top{
		Seconds: 55,
		Missing: []string{"n2", "n3"},
		Total:   admin.TopRow{Requests: 1200, Errors: 1},
		Buckets: []admin.TopRow{
			{Bucket: "carts", Alias: "#1f0c9a2e", LoadPercent: 97.2, Requests: 900, BytesIn: 1 << 20, P99MS: 120},
			{Bucket: "#77aa01bc", Alias: "#77aa01bc", LoadPercent: 2.8, Requests: 300, Errors: 1, P50MS: 0.42},
		},
		Users: []admin.TopRow{{User: "shop"}, {}},
		Keys: []admin.TopRow{
			{Bucket: "carts", Key: "user/é"},
			{Bucket: "carts", Key: "\x1b[2J\t\n\u202e"},
			{Bucket: "carts", Key: "/wA=", KeyEncoding: "base64"},
			{Bucket: "#77aa01bc"},
		},
		KeyMargin:          9,
		PartitionKeys:      []admin.TopRow{{Bucket: "carts", Key: "user/", Requests: 800}, {Bucket: "#77aa01bc"}},
		PartitionKeyMargin: 4,
	}

	clitest.Golden(t, "top.txt", newCLI(t, node.URL).run("top").out)
}
