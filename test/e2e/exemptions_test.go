package e2e

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

// exemptions lists the parts of each page whose commands need other machines or programs. An entry
// that is a heading covers its section. Any other entry covers each paragraph, list, table or code
// block that contains it.
var exemptions = map[string][]string{
	"docs/build/conditions.md": {"/opt/report.sh"},
	"docs/build/dynamodb.md":   {"# Using DynamoDB clients"},
	"docs/build/python.md":     {"## Installing the package"},
	"docs/build/redis.md":      {"redis-cli --tls"},
	"docs/build/retries.md":    {"`curl --retry`"},
	"docs/build/testing.md":    {"## Other languages"},
	"docs/build/typescript.md": {"## Installing the package"},
	"docs/operate/backup.md":   {"### Recovering from the loss of a cluster"},
	// TestImageGuide in test/deploy runs this page.
	"docs/operate/containers.md": {"# Running Starling in containers"},
	"docs/operate/deploy.md":     {"## Installing on Linux servers", "## Starting nodes without the packages"},
	"docs/operate/disks.md":      {"unshare --net"},
	"docs/operate/kubernetes.md": {"# Running Starling on Kubernetes"},
	"docs/operate/moving-in.md": {
		"--from riak", "redis-cli -e BGSAVE", "`--rdb`", "rows.json", "`consul kv export`", "etcdctl snapshot",
		"`aws dynamodb scan`", "aws s3 sync",
	},
	"docs/operate/proxies.md": {"haproxy -f", "$ export AWS_"},
	"docs/operate/security.md": {
		"--join 10.0.0.1", "## Responding to a compromised node", "## Enabling TLS on a running cluster",
		"## Encrypting data at rest",
	},
	"docs/operate/upgrades.md": {"ssh root@", "`kubectl delete statefulset", "`starling cluster features` lists"},
}

// pageBlock matches a whole code block, or else a heading, paragraph, list or table.
var pageBlock = regexp.MustCompile("(?m)^```(?s:.*?)^```\n|(?:^.+\n)+")

// withoutExemptions returns a page without the parts that entries cover.
func withoutExemptions(page string, entries []string) string {
	var kept []string
	exemptLevel := 0 // of the exempt section's heading
	for _, block := range pageBlock.FindAllString(page, -1) {
		level := len(block) - len(strings.TrimLeft(block, "#"))
		if level > 0 && level <= exemptLevel {
			exemptLevel = 0
		}

		isListed := slices.ContainsFunc(entries, func(entry string) bool { return strings.Contains(block, entry) })
		if isListed && exemptLevel == 0 {
			exemptLevel = level
		}
		if !isListed && exemptLevel == 0 {
			kept = append(kept, block)
		}
	}
	return strings.Join(kept, "\n")
}

// runnableText returns the parts of a page whose commands can run on this machine.
func runnableText(t *testing.T, page string) string {
	return withoutExemptions(readPages(t, page)[page], exemptions[page])
}

func TestEveryExemptionCoversSomething(t *testing.T) {
	t.Parallel()
	for page, entries := range exemptions {
		for _, entry := range entries {
			if !strings.Contains(readPages(t, page)[page], entry) {
				t.Errorf("%s does not contain the exemption %q", page, entry)
			}
		}
	}
}

func TestExemptionsCoverOnlyTheirParts(t *testing.T) {
	t.Parallel()
	page := strings.ReplaceAll(`Run ~make a~ or ~X=1 ./b.sh up~ with ~--c~, and set ~d: 1~ in ~e.yaml~.

## Elsewhere

Run ~helm install~.

### Further

~~~console
# a comment

$ starling exempt
~~~

## Here

Run ~starling f~.

- ~kubectl drain~

~~~text
starling g
~~~
`, "~", "`")

	want := []string{"make a", "./b.sh up", "--c", "starling f", "starling g"}
	got := mentionedCommands(withoutExemptions(page, []string{"## Elsewhere", "kubectl"}))
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
