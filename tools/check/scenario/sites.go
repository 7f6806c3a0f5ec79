package scenario

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"starling/tools/fault"
)

// A Link adds a second site to a [Scenario], and links all buckets other than [Scratch] with it.
// Only whole nodes run it.
type Link struct {
	// From is when the link is added. If it is 0, the link exists before the clients start.
	From time.Duration
	// Journal is the property changes of the linked buckets. An outage that lasts longer expires
	// the cursors.
	Journal time.Duration
	Faults  []LinkFault
	// Site holds the nodes, settings, clients and faults of the second site. See
	// [Scenario.SecondSite].
	Site Scenario
}

// longJournal is a value of [Link.Journal] that outlasts every run.
const longJournal = time.Hour

// A LinkFault affects the traffic between the two sites for a period of time.
type LinkFault struct {
	At, For time.Duration
	Kind    LinkFaultKind
}

// LinkFaultKind is the effect of a [LinkFault].
type LinkFaultKind string

// The faults of a link.
const (
	LinkCut   LinkFaultKind = "cut"   // blocks both directions
	LinkMute  LinkFaultKind = "mute"  // blocks the traffic from the first site to the second
	LinkLossy LinkFaultKind = "lossy" // delays data and breaks connections
	LinkStall LinkFaultKind = "stall" // holds up single connections for several seconds, while others continue
	LinkPause LinkFaultKind = "pause" // an operator pauses the links at the second site
)

var linkFaultKinds = []LinkFaultKind{LinkCut, LinkMute, LinkLossy, LinkStall, LinkPause}

// String formats the fault as a line of a scenario file.
func (f LinkFault) String() string { return fmt.Sprintf("link at %v for %v %s", f.At, f.For, f.Kind) }

// SecondSite returns the complete scenario of the second site. Its clients run for as long as those
// of the first site, and use the same keys. s.Link must not be nil.
func (s Scenario) SecondSite() Scenario {
	second := s.Link.Site
	second.Seed = ^s.Seed
	second.For = s.For
	second.Keys = s.Keys
	second.MapTTL = s.MapTTL
	second.Delimiter = s.Delimiter
	second.SettleAt = s.SettleAt
	return second
}

// LinkedBuckets returns the sorted names of the buckets that the clients of either site use, except
// [Scratch].
func (s Scenario) LinkedBuckets() []string {
	buckets := slices.Concat(s.followableBuckets(), s.Link.Site.followableBuckets())
	if s.HasIndexes() {
		buckets = append(buckets, Documents)
	}

	slices.Sort(buckets)
	return slices.Compact(buckets)
}

func (s Scenario) validateLink() error {
	l, second := s.Link, s.SecondSite()
	for _, site := range []Scenario{s, second} {
		otherClients := site.Registers + site.Pipelines + site.Scripts + site.Shoppers + len(site.Batches)
		if site.Networks+otherClients+len(site.Declarations) > 0 || slices.Contains(site.Settings, hintsOnly) {
			return errors.New(
				"linked sites need anti-entropy and fixed addresses, and may have only plain clients, listers and readers")
		}
		if site.MayLoseOnlyCopy() {
			return errors.New("a linked site with a single node must not lose data")
		}
		if len(site.Readers) > 0 && l.Journal < longJournal {
			return fmt.Errorf(
				"readers require a journal of at least %v, because the oracle does not accept a trimmed "+
					"journal as the cause of a 410",
				longJournal)
		}
	}

	switch {
	case l.Journal < time.Second || l.From < 0:
		return errors.New(`linked sites require a line such as "link from 0s journal 1h"`)
	case l.Site.Delimiter != "" || l.Site.HasIndexes():
		return errors.New(`the delimiter and the documents apply to both sites, and must precede the line "site 2"`)
	case second.Link != nil || second.usesScratch():
		return fmt.Errorf("the second site must not have a link of its own, or use the bucket %s", Scratch)
	}

	for _, f := range l.Faults {
		if !slices.Contains(linkFaultKinds, f.Kind) || f.At < 0 || f.For < 0 {
			return fmt.Errorf("%v: the fault must be one of %v, and its times must not be negative",
				f, linkFaultKinds)
		}
	}

	if err := second.Validate(); err != nil {
		return fmt.Errorf("site 2: %w", err)
	}
	return nil
}

func (s Scenario) usesScratch() bool {
	return s.Count(fault.Drop) > 0 || slices.ContainsFunc(s.Clients, func(c Client) bool { return c.Bucket == Scratch })
}

// String formats the link and the second site as lines of a scenario file.
func (l *Link) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "link from %v journal %v\n", l.From, l.Journal)
	for _, f := range l.Faults {
		fmt.Fprintln(&b, f)
	}

	fmt.Fprintf(&b, "site 2\nnodes %d\n", l.Site.Nodes)
	l.Site.writeEvents(&b)
	return b.String()
}

// GenerateSites generates the scenario for a seed, with two linked sites. Each site has the clients
// and faults of an ordinary scenario, and the link has up to three faults of its own.
func GenerateSites(seed uint64) Scenario {
	rng := rand.New(rand.NewPCG(seed, 2))
	site := func(isSecond bool) Scenario {
		for {
			s := generateSite(rng.Uint64())
			if s.Nodes <= 4 && s.Networks == 0 && !s.History().HintsOnly && !(isSecond && s.usesScratch()) {
				s.Readers = nil
				s.Batches = nil
				s.Pipelines = 0
				s.Scripts = 0
				s.Shoppers = 0
				s.MapTTL = 0
				if rng.IntN(3) == 0 { // A purge needs all members of both sites, so many faults would prevent it.
					s.Faults = slices.DeleteFunc(s.Faults, func(f Fault) bool {
						return f.For > 2*time.Second
					})
				}
				return s
			}
		}
	}

	for {
		s, second := site(false), site(true)
		s.Seed = seed
		second.Seed, second.For, second.Keys = 0, 0, 0
		s.SettleAt, second.SettleAt = max(s.SettleAt, second.SettleAt), 0
		s.Link = &Link{Site: second, Journal: pick(rng, 5*time.Second, longJournal)}
		if rng.IntN(4) == 0 {
			s.Link.From = RandomDuration(rng, time.Second, s.For).Round(ms)
		}

		for range rng.IntN(4) {
			longest := pick(rng, 2*time.Second, 12*time.Second, 90*time.Second, 5*time.Minute)
			s.Link.Faults = append(s.Link.Faults, LinkFault{
				At:   RandomDuration(rng, 0, s.For).Round(ms),
				For:  RandomDuration(rng, longest/4, longest).Round(ms),
				Kind: pick(rng, append(slices.Clip(linkFaultKinds), LinkCut)...),
			})
		}

		slices.SortFunc(s.Link.Faults, func(a, b LinkFault) int { return cmp.Compare(a.At, b.At) })
		if s.Validate() == nil {
			s.generateLinkedFeatures(rng)
			s.generateOperations(rng, s.For)
			s.Link.Site.generateOperations(rng, s.For)
			s.generateDelimiter()
			s.generateIndexing(indexedModes...)
			return s
		}
	}
}

// generateLinkedFeatures gives the maps of half of the scenarios a TTL, and adds readers to both
// sites if the journals are kept for long enough.
func (s *Scenario) generateLinkedFeatures(rng *rand.Rand) {
	if (s.HasMaps() || s.Link.Site.HasMaps()) && rng.IntN(2) == 0 {
		s.MapTTL = pick(rng, 500*ms, 2*time.Second, 5*time.Second)
	}

	if s.Link.Journal >= longJournal {
		second := s.SecondSite()
		s.addReaders(rng)
		second.addReaders(rng)
		s.Link.Site.Readers = second.Readers
	}
}

// linkSimplifications returns variants of s, each with one part of its link or its second site
// removed.
func (s Scenario) linkSimplifications() (list []Scenario) {
	with := func(l Link) {
		c := s
		c.Link = &l
		list = append(list, c)
	}

	for i := range s.Link.Faults {
		l := *s.Link
		l.Faults = slices.Concat(l.Faults[:i], l.Faults[i+1:])
		with(l)
	}

	for _, site := range s.Link.Site.simplifications() {
		l := *s.Link
		l.Site = site
		if l.String() != s.Link.String() { // The second site has no duration of its own to shorten.
			with(l)
		}
	}

	return list
}
