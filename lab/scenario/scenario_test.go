package scenario

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"starling/lab/fault"
)

func TestGeneratedScenariosAreValidAndCoverAllFeatures(t *testing.T) {
	var all strings.Builder
	for seed := uint64(1); seed <= 100; seed++ {
		text := Generate(seed).String()
		if s, err := Parse(text); err != nil || s.String() != text {
			t.Fatalf("%s\nreads as\n%v%v", text, s, err)
		}
		all.WriteString(text)
	}

	words := strings.Fields(all.String())
	for word := range strings.FieldsSeq(strings.NewReplacer("[", " ", "]", " ").Replace(fmt.Sprint(
		kinds, workloads, habits, delimiters, indexedModes, indexChangeKinds,
		[]string{"lister", "declare", "zones", "quota"},
	))) {
		if !slices.Contains(words, word) {
			t.Errorf("none of the first 100 seeds has %q", word)
		}
	}
}

func TestSmallClustersHaveEveryLoss(t *testing.T) {
	var single, others []fault.Kind
	for seed := uint64(1); seed <= 2000; seed++ {
		s := Generate(seed)
		for _, f := range s.Faults {
			switch {
			case s.MayLoseOnlyCopy():
				single = append(single, f.Kind)
			case s.hasSmallClusterLoss():
				others = append(others, f.Kind)
			}
		}
	}

	for _, kind := range losses {
		if slices.Contains(single, kind) != slices.Contains(reportedLosses, kind) || !slices.Contains(others, kind) {
			t.Errorf("%s occurs with one node: %v, and with two nodes: %v",
				kind, slices.Contains(single, kind), slices.Contains(others, kind))
		}
	}
}

func TestGeneratedSitesAreValidAndCoverAllFaults(t *testing.T) {
	var words []string
	for seed := uint64(1); seed <= 300; seed++ {
		text := GenerateSites(seed).String()
		if s, err := Parse(text); err != nil || s.String() != text {
			t.Fatalf("%s\nreads as\n%v%v", text, s, err)
		}
		words = append(words, strings.Fields(text)...)
	}

	for word := range strings.FieldsSeq(strings.NewReplacer("[", " ", "]", " ").Replace(fmt.Sprint(
		swarmKinds, linkFaultKinds, operationKinds, delimiters,
	))) {
		if !slices.Contains(words, word) {
			t.Errorf("none of the first 300 seeds has %q", word)
		}
	}

	s := Shrink(GenerateLink(1, 4), func(s Scenario) (Scenario, bool) { return s, true })
	if len(s.Link.Sites) > 1 || len(s.Link.Faults)+len(s.Link.Sites[0].Scenario.Faults) > 0 {
		t.Errorf("a scenario that always fails was shrunk to\n%v", s)
	}
}

func TestLinkErrors(t *testing.T) {
	const (
		head  = "nodes 1\nfor 1s\nkeys 1s\nlink journal 1h\n"
		two   = "\nsite 2 from 0s by 1\nnodes 1\n"
		three = two + "site 3 from 0s by 2\nnodes 1\n"
	)

	for lines, want := range map[string]string{
		"":                                      "2 to 4 sites",
		"site 3 from 0s by 1":                   "the number 2",
		"site 2 from 0s by 2\nnodes 1":          "an earlier site",
		"link at 0s for 1s cut 1 3" + two:       "two different sites from 1 to 2",
		"link at 0s for 1s destroy 2 1" + two:   "two must remain",
		"link at 0s for 1s destroy 1 2" + three: "must not be removed",
		"link at 0s for 1s evict 3 1" + three + "at 0s for 0s join": "only the faults",
	} {
		if _, err := Parse(head + lines); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got the error %v, want one with %q", lines, err, want)
		}
	}
}

// The search for mutants relies on this to find each at the same seed.
func TestDelimiterChangesNothingElse(t *testing.T) {
	for seed := uint64(1); seed <= 100; seed++ {
		got, want := Generate(seed).WithoutDelimiter(), generateSite(seed)
		want.generateSmallClusterLoss()
		want.generateDrill()
		want.generateZones()
		want.generateIndexing(indexedModes...)
		want.generateQuota()
		want.generateBackups()

		if got.String() != want.String() {
			t.Fatalf("got\n%vwant\n%v", got, want)
		}
	}
}

func TestParseErrors(t *testing.T) {
	for lines, want := range map[string]string{
		"crash n1":                                        `line 4: want "seed N"`,
		"at soon for 1s crash n1":                         `invalid duration "soon"`,
		"at 1s for 1s explode n1":                         "must be one of [cut",
		"at 1s for 1s cut n1":                             "must be 2",
		"at 1s for 1s cut n1 n1":                          "twice",
		"at 1s for 1s crash all":                          "a node such as n1",
		"skew 48h\nat 1s for 1s leave n1":                 "a minute or less",
		"operator at 1s prune":                            "the operation must be",
		"operator at 1s delete-prefix":                    "requires a prefix",
		"operator at 1s rewind":                           "an earlier backup",
		"operator at 1s backup":                           "a client of the bucket maps",
		"delimiter k":                                     "the delimiter must be",
		"lister a every 1s":                               "one that clients use",
		"declare at 1s n1 write one at 1s n4":             "range n1 to n3",
		"declare at 1s n1 write one at 1s n2":             `"delimiter /"`,
		"zones 1ms 2ms":                                   "one round trip for two zones",
		"zones 1s":                                        "from 0s to 100ms",
		"zones 1ms\ndrill join":                           "three round trips",
		"set replicas=2":                                  "cannot be set",
		"client own one a/b every 1s":                     "letters and digits",
		"at 1s for 1s crash n4":                           "range n1 to n3",
		"at 1s for 1s ahead n1":                           "skew",
		"nodes 1\nat 1s for 1s wipe n1":                   "a single node may lose data only",
		"client lazy one a every 1s":                      "the workload must be",
		"client own one maps every 1s":                    "in the bucket maps the workload",
		"client edit one a every 1s":                      "requires the bucket maps",
		"client count one a every 1s":                     "must be used together",
		"reader absent a from 1s":                         "one that clients use",
		"reader lazy a from 1s":                           "the habit must be",
		"reader absent a from 1s now":                     `neither "since=now"`,
		"at 1s for 1s wipe n1\nclient own one a every 1s": "the level must be one of [strict sloppy]",
	} {
		if _, err := Parse("nodes 3\nfor 1s\nkeys 1s\n" + lines); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v, want %q", lines, err, want)
		}
	}
}

func TestEveryFaultIsDocumented(t *testing.T) {
	page, err := os.ReadFile("../../docs/design/simulation.md")
	if err != nil {
		t.Fatal(err)
	}

	for _, kind := range Kinds() {
		if !regexp.MustCompile("(?m)^\\|[^|]*`" + string(kind) + "[ `]").Match(page) {
			t.Errorf("the table of faults in docs/design/simulation.md lacks %s", kind)
		}
	}
}

func TestShrinkRemovesIrrelevantParts(t *testing.T) {
	fails := func(s Scenario) (Scenario, bool) {
		return s, s.Count(fault.Split) > 0 &&
			slices.ContainsFunc(s.Clients, func(c Client) bool { return c.Workload == Own })
	}

	var generated Scenario
	for seed, failing := uint64(1), false; !failing; seed++ {
		generated, failing = fails(Generate(seed))
	}

	s := Shrink(generated, fails)
	_, ok := fails(s)
	if !ok || len(s.Faults) != 1 || len(s.Clients) != 1 || len(s.Settings) > 0 || s.For >= generated.For {
		t.Errorf("shrunk to\n%v", s)
	}
}

func TestShrinkKeepsOnlyTheDistanceThatMatters(t *testing.T) {
	s, err := Parse("nodes 6\nfor 1s\nkeys 1s\nzones 2ms 30ms 80ms")
	if err != nil {
		t.Fatal(err)
	}

	got := fmt.Sprint(s.RoundTrip(1, 4), s.RoundTrip(3, 1), s.RoundTrip(2, 6), s.RoundTrip(4, 5))
	if want := "0s 2ms 30ms 80ms"; got != want {
		t.Errorf("the round trips are %s, want %s", got, want)
	}

	s = Shrink(s, func(s Scenario) (Scenario, bool) { return s, s.RoundTrip(2, 3) > 0 })
	if !strings.Contains(s.String(), "zones 0s 30ms 0s\n") {
		t.Errorf("shrunk to\n%v", s)
	}
}
