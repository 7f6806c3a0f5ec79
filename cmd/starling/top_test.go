package main

import (
	"testing"

	"starling/client"
	"starling/cmd/internal/clitest"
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
		KeyMargin:          9,
		PartitionKeys:      []client.TopRow{{Bucket: "carts", Key: "user/", Requests: 800}, {Bucket: "#77aa01bc"}},
		PartitionKeyMargin: 4,
	}

	clitest.Golden(t, "top.txt", newCLI(t, node.URL).run("top").out)
}
