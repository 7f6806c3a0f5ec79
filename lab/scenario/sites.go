package scenario

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"starling/lab/fault"
	"starling/lab/oracle"
)

// A Link adds further sites to a [Scenario], and links all buckets other than [Scratch] with them.
// Sites are numbered from 1, and the scenario itself is site 1. Only whole nodes run a Link.
type Link struct {
	// Journal is the property changes of the linked buckets. An outage that lasts longer expires
	// the cursors.
	Journal time.Duration
	Faults  []LinkFault
	// Sites holds site 2 and the sites that follow it.
	Sites []Site
}

// longJournal is a value of [Link.Journal] that outlasts every run.
const longJournal = time.Hour

// A Site is a cluster that accepts an invitation to a [Link].
type Site struct {
	// From is the earliest time at which the site is invited. If it is 0, and the inviter is linked
	// from the start, the site is linked before the clients start. From the third site on, a site
	// must be empty when it joins, so its clients and its operator wait until then.
	From time.Duration
	// Inviter is the number of an earlier site.
	Inviter int
	// Scenario holds the site's own nodes, settings, clients and faults. See [Scenario.Sites].
	Scenario Scenario
}

// A LinkFault affects two sites for a period of time.
type LinkFault struct {
	At, For time.Duration
	Kind    LinkFaultKind
	// A and B are the numbers of the sites.
	A, B int
}

// LinkFaultKind is the effect of a [LinkFault].
type LinkFaultKind string

// The faults of a link.
const (
	LinkCut   LinkFaultKind = "cut"   // blocks both directions
	LinkMute  LinkFaultKind = "mute"  // blocks the traffic from A to B
	LinkLossy LinkFaultKind = "lossy" // delays data and breaks connections
	LinkStall LinkFaultKind = "stall" // holds up single connections for several seconds, while others continue
	LinkPause LinkFaultKind = "pause" // an operator at B pauses the links with A

	// LinkDestroy makes A unreachable for good. When the fault ends, an operator at B removes A.
	LinkDestroy LinkFaultKind = "destroy"
	// LinkEvict is like LinkDestroy, but A stays reachable, and keeps offering its old data.
	LinkEvict LinkFaultKind = "evict"
)

var (
	pathFaultKinds = []LinkFaultKind{LinkCut, LinkMute, LinkLossy, LinkStall, LinkPause}
	removalKinds   = []LinkFaultKind{LinkDestroy, LinkEvict}
	linkFaultKinds = slices.Concat(pathFaultKinds, removalKinds)

	// removedSiteKinds lists the faults that a site may have if it is removed. The run does not
	// wait for such a site to heal, so they must leave no work behind.
	removedSiteKinds = []fault.Kind{
		fault.Cut, fault.Mute, fault.Split, fault.Deaf, fault.Lossy, fault.Slow,
		fault.Crash, fault.Restart, fault.Pause, fault.Ahead, fault.Behind,
	}
)

// IsRemoval reports whether the fault removes site A from the link.
func (f LinkFault) IsRemoval() bool { return slices.Contains(removalKinds, f.Kind) }

// String formats the fault as a line of a scenario file.
func (f LinkFault) String() string {
	return fmt.Sprintf("link at %v for %v %s %d %d", f.At, f.For, f.Kind, f.A, f.B)
}

// Sites returns the complete scenario of each site, starting with s itself. The clients of all
// sites run until the same time, and use the same keys.
func (s Scenario) Sites() []Scenario {
	sites := []Scenario{s}
	if s.Link == nil {
		return sites
	}

	for i, other := range s.Link.Sites {
		site := other.Scenario
		site.Seed = ^s.Seed - uint64(i)<<32
		site.For = s.For
		site.Keys = s.Keys
		site.MapTTL = s.MapTTL
		site.Delimiter = s.Delimiter
		site.SettleAt = s.SettleAt
		sites = append(sites, site)
	}
	return sites
}

// ChangeSites calls change for s, and for the [Site.Scenario] of each other site. It does not
// affect earlier copies of s, unless change modifies the elements of a slice.
func (s *Scenario) ChangeSites(change func(site *Scenario)) {
	change(s)
	if s.Link == nil {
		return
	}

	s.Link = s.Link.clone()
	for i := range s.Link.Sites {
		change(&s.Link.Sites[i].Scenario)
	}
}

func (l *Link) clone() *Link {
	return &Link{Journal: l.Journal, Faults: slices.Clone(l.Faults), Sites: slices.Clone(l.Sites)}
}

// LinkedBuckets returns the sorted names of the buckets that the clients of any site use, except
// [Scratch].
func (s Scenario) LinkedBuckets() (buckets []string) {
	for _, site := range s.Sites() {
		buckets = append(buckets, site.followableBuckets()...)
	}
	if s.HasIndexes() {
		buckets = append(buckets, Documents)
	}

	slices.Sort(buckets)
	return slices.Compact(buckets)
}

func (s Scenario) validateLink() error {
	l, sites := s.Link, s.Sites()
	switch {
	case l.Journal < time.Second:
		return errors.New(`linked sites require a line such as "link journal 1h"`)
	case len(sites) < 2 || len(sites) > oracle.MaxSites:
		return fmt.Errorf("a link must have 2 to %d sites", oracle.MaxSites)
	}

	for i, site := range sites {
		err := l.validateSite(site)
		if i > 0 {
			err = cmp.Or(err, l.Sites[i-1].validate(i+1), site.Validate())
		}
		if err != nil {
			return fmt.Errorf("site %d: %w", i+1, err)
		}
	}

	return validateEach(l.Faults, l.validateFault)
}

// validateSite applies the rules that hold for all sites, including the first.
func (l *Link) validateSite(site Scenario) error {
	otherClients := site.Backups + site.Registers + site.Pipelines + site.Scripts + site.Transactions + site.Shoppers +
		len(site.Batches)
	switch {
	case site.Networks+otherClients+len(site.Declarations) > 0 || slices.Contains(site.Settings, hintsOnly):
		return errors.New(
			"linked sites need anti-entropy and fixed addresses, and may have only plain clients, listers and readers")
	case site.MayLoseOnlyCopy():
		return errors.New("a linked site with a single node must not lose data")
	case len(site.Readers) > 0 && l.Journal < longJournal:
		return fmt.Errorf(
			"readers require a journal of at least %v, because the oracle does not accept a trimmed "+
				"journal as the cause of a 410",
			longJournal)
	}
	return nil
}

// validate applies the rules for the site with the given number, which is not the first.
func (s Site) validate(number int) error {
	switch own := s.Scenario; {
	case s.From < 0 || s.Inviter < 1 || s.Inviter >= number:
		return errors.New("the inviter must be an earlier site, and the time must not be negative")
	case own.Delimiter != "" || own.HasIndexes() || own.Link != nil:
		return errors.New(`the delimiter, the documents and the link apply to all sites, and must precede "site 2"`)
	case own.usesScratch():
		return fmt.Errorf("only the first site may use the bucket %s", Scratch)
	}
	return nil
}

func (l *Link) validateFault(f LinkFault) error {
	count := 1 + len(l.Sites)
	switch {
	case !slices.Contains(linkFaultKinds, f.Kind) || f.At < 0 || f.For < 0:
		return fmt.Errorf("the fault must be one of %v, and its times must not be negative", linkFaultKinds)
	case f.A == f.B || min(f.A, f.B) < 1 || max(f.A, f.B) > count:
		return fmt.Errorf("the fault requires two different sites from 1 to %d", count)
	case !f.IsRemoval():
		return nil
	case count < 3 || len(slices.DeleteFunc(slices.Clone(l.Faults), LinkFault.IsRemoval)) < len(l.Faults)-1:
		return errors.New("only one site may be removed, and two must remain")
	case f.A == 1:
		return errors.New("the first site must not be removed")
	}

	removed := l.Sites[f.A-2].Scenario
	if len(removed.Readers)+len(removed.Operations) > 0 || removed.Count(removedSiteKinds...) < len(removed.Faults) {
		return fmt.Errorf("the removed site may have no readers, no operator, and only the faults %v", removedSiteKinds)
	}
	return nil
}

func (s Scenario) usesScratch() bool {
	return s.Count(fault.Drop) > 0 || slices.ContainsFunc(s.Clients, func(c Client) bool { return c.Bucket == Scratch })
}

// String formats the link and the other sites as lines of a scenario file.
func (l *Link) String() string {
	var b strings.Builder
	fmt.Fprintln(&b, "link journal", l.Journal)
	writeEach(&b, l.Faults)

	for i, site := range l.Sites {
		fmt.Fprintf(&b, "site %d from %v by %d\nnodes %d\n", i+2, site.From, site.Inviter, site.Scenario.Nodes)
		site.Scenario.writeEvents(&b)
	}
	return b.String()
}

// linkSimplifications returns variants of s, each with one part of its link or of another site
// removed.
func (s Scenario) linkSimplifications() (list []Scenario) {
	with := func(change func(*Link)) {
		c := s
		c.Link = s.Link.clone()
		change(c.Link)
		if c.Link.String() != s.Link.String() { // For example, a site has no duration of its own.
			list = append(list, c)
		}
	}

	for i := range s.Link.Sites {
		with(func(l *Link) { l.deleteSite(i + 2) })
	}

	for i := range s.Link.Faults {
		with(func(l *Link) { l.Faults = slices.Delete(l.Faults, i, i+1) })
	}

	for i, site := range s.Link.Sites {
		with(func(l *Link) { l.Sites[i].From = 0 })
		for _, simpler := range site.Scenario.simplifications() {
			with(func(l *Link) { l.Sites[i].Scenario = simpler })
		}
	}

	return list
}

// deleteSite deletes a site other than the first, with the faults that name it, and renumbers the
// later sites. The first site takes over its invitations.
func (l *Link) deleteSite(number int) {
	renumber := func(n *int) {
		switch {
		case *n == number:
			*n = 1
		case *n > number:
			*n--
		}
	}

	l.Sites = slices.Delete(l.Sites, number-2, number-1)
	for i := range l.Sites {
		renumber(&l.Sites[i].Inviter)
	}

	l.Faults = slices.DeleteFunc(l.Faults, func(f LinkFault) bool { return f.A == number || f.B == number })
	for i := range l.Faults {
		renumber(&l.Faults[i].A)
		renumber(&l.Faults[i].B)
	}
}
