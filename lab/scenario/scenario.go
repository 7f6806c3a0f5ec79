package scenario

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"starling/lab/fault"
	"starling/lab/oracle"
)

// MaxNodes is the maximum number of nodes in a run, including nodes that join.
const MaxNodes = fault.MaxNodes

// A Scenario is the plan of one run.
type Scenario struct {
	Seed  uint64
	Nodes int
	// For is how long the clients run. Keys is how long they use a key before moving to the next.
	// Rotating keys exposes lost writes that a later write to the same key would mask.
	For, Keys time.Duration
	// MapTTL, if not zero, is the TTL of all puts, patches and increments of every second map and
	// counter.
	MapTTL time.Duration
	// SettleAt, if not zero, replaces [DefaultSettleAt].
	SettleAt int
	// HistoryLimit, if not zero, shortens the history of linearizable keys to this many entries.
	HistoryLimit int
	// Skew is the clock offset that the Ahead and Behind faults apply.
	Skew     time.Duration
	Settings []string // name=value
	Clients  []Client
	// Registers is the number of additional clients that use a linearizable bucket. The simulator
	// in test/sim/cores does not run these clients.
	Registers int
	// Readers follow change feeds. The simulator in test/sim/cores does not run them either.
	Readers []Reader
	// Batches are clients that send HTTP batches, and Pipelines is the number of clients that send
	// Redis pipelines. As many use Redis sets. The simulator in test/sim/cores runs none of them.
	Batches   []Client
	Pipelines int
	// Scripts is the number of clients that send Redis scripts and transactions. As many send
	// conditional edits.
	Scripts int
	// Transactions is the number of clients that change and read several accounts at once.
	Transactions int
	// Shoppers is the number of clients that update carts through the Go client, and change the
	// TTLs of their buckets. The simulator in test/sim/cores does not run them.
	Shoppers int
	// Networks is the number of addresses of each machine, all of which its name resolves to. If it
	// is 0, the nodes use fixed addresses instead of names. The simulator in test/sim/cores ignores
	// it.
	Networks int
	// RoundTrips is empty, or holds the round trip between the zones 0 and 1, optionally followed
	// by those between 0 and 2 and between 1 and 2. The simulator in test/sim/cores ignores it.
	RoundTrips []time.Duration
	Faults     []Fault
	// Operations are the backups, restores and deletes by prefix.
	Operations []Operation
	// Backups is the number of backups that are taken during the faults, and must each hold one
	// instant. The simulator in test/sim/cores ignores it.
	Backups int
	// Delimiter, if not empty, is the partition delimiter of the clients' buckets at all sites. The
	// simulator in test/sim/cores ignores it, and runs neither Listers nor Declarations.
	Delimiter    string
	Listers      []Lister
	Declarations []Declaration
	// Quota, unless 0, is the max_bytes of the [Scenario.QuotaBuckets]. The simulator in
	// test/sim/cores ignores it.
	Quota int
	// Indexing describes a bucket with indexes. The simulator in test/sim/cores ignores it.
	Indexing Indexing
	// Drill is empty unless the run ends with a drill. The simulator in test/sim/cores ignores it.
	Drill Drill
	// Link is nil unless the scenario has several sites.
	Link *Link
}

// A Fault affects some nodes, numbered from 1, for a period of time.
type Fault struct {
	At, For time.Duration
	Kind    fault.Kind
	Nodes   []int
}

// notSimulated lists the faults that apply only to real processes.
var notSimulated = []fault.Kind{fault.Descriptors}

var (
	kinds = slices.DeleteFunc(fault.All(), func(k fault.Kind) bool { return slices.Contains(notSimulated, k) })
	// losslessKinds lists the faults that lose no data, not even data in memory.
	losslessKinds = kindsThatLose(fault.Nothing)
	// losses lists the faults that destroy data on disk.
	losses = kindsThatLose(fault.Disk)
	// reportedLosses lists the losses that a single node detects, and after which it still starts.
	reportedLosses = []fault.Kind{fault.Flip, fault.LoseLog, fault.CutLog}
)

func kindsThatLose(loss fault.Loss) []fault.Kind {
	return slices.DeleteFunc(Kinds(), func(k fault.Kind) bool { return k.Spec().Loses != loss })
}

// Kinds returns the faults that a scenario may contain. The simulator must implement all of them.
func Kinds() []fault.Kind { return slices.Clone(kinds) }

// Links returns the (sender, receiver) pairs that a network fault affects. It returns nil for other
// faults.
func (f Fault) Links() [][2]int { return f.Kind.Links(f.Nodes) }

// Count returns the number of faults of the given kinds.
func (s Scenario) Count(kinds ...fault.Kind) (n int) {
	for _, f := range s.Faults {
		if slices.Contains(kinds, f.Kind) {
			n++
		}
	}
	return n
}

// LosesDiskData reports whether any fault destroys data on disk.
func (s Scenario) LosesDiskData() bool { return s.Count(losses...) > 0 }

// MayLoseOnlyCopy reports whether a fault may destroy data on disk while the cluster has a single
// member. Starling then promises only to report the loss, and to fail the affected reads.
func (s Scenario) MayLoseOnlyCopy() bool {
	return s.LosesDiskData() && s.Nodes-s.Count(fault.Leave) < 2
}

// remainingNodes returns the number of initial nodes that are members until the end.
func (s Scenario) remainingNodes() int { return s.Nodes - s.Count(fault.Leave, fault.Remove) }

const hintsOnly = "antientropy_enabled=false"

const (
	// toleratedSkew is the maximum error that one faulty clock can cause in a node's time while a
	// majority of the nodes have correct clocks.
	toleratedSkew = 2 * time.Second
	// longSkew is the largest clock skew allowed in a scenario in which correct clocks are not in
	// the majority.
	longSkew = time.Minute
	// maxNetworks is the largest value of Scenario.Networks.
	maxNetworks = 8
)

// outvotesWrongClock reports whether at most one node ever has a wrong clock, and at least two
// other nodes remain members.
func (s Scenario) outvotesWrongClock() bool {
	wrong := map[int]bool{}
	for _, f := range s.Faults {
		if (f.Kind == fault.Ahead || f.Kind == fault.Behind) && len(f.Nodes) > 0 {
			wrong[f.Nodes[0]] = true
		}
	}
	return len(wrong) <= 1 && s.remainingNodes() >= 3
}

// CorrectedSkew returns how far each clock fault may shift a node's time after the other members
// have corrected it. test/sim/cores applies it directly, because it does not model clock
// comparison.
func (s Scenario) CorrectedSkew() time.Duration {
	if s.Skew > longSkew {
		return toleratedSkew / time.Duration(max(1, s.Count(fault.Ahead, fault.Behind)))
	}
	return s.Skew
}

// MaxClockLead returns how far ahead a node's corrected time can be if all clock faults overlap.
func (s Scenario) MaxClockLead() time.Duration {
	return s.CorrectedSkew() * time.Duration(s.Count(fault.Ahead))
}

// History returns an empty history configured for this scenario.
func (s Scenario) History() *oracle.History {
	var skew time.Duration
	var nodes [oracle.MaxSites]int
	for i, site := range s.Sites() {
		skew += site.CorrectedSkew() * time.Duration(site.Count(fault.Ahead, fault.Behind))
		nodes[i] = site.Nodes
	}

	return &oracle.History{
		Timeout:      Timeout,
		TombstoneAge: TombstoneAge,
		Skew:         skew,
		HintsOnly:    slices.Contains(s.Settings, hintsOnly),
		SettleAt:     cmp.Or(s.SettleAt, DefaultSettleAt),
		Nodes:        nodes,
	}
}

// levels returns the consistency levels at which Starling guarantees that a write survives the
// scenario's faults.
func (s Scenario) levels() []oracle.Level {
	switch {
	// A hint is addressed to a node that was an owner when it was written. Without anti-entropy, a
	// later owner may never receive the write.
	case slices.Contains(s.Settings, hintsOnly) && s.Count(fault.Join, fault.Leave) > 0:
		return []oracle.Level{oracle.Strict}
	case s.LosesDiskData():
		return []oracle.Level{oracle.Strict, oracle.Sloppy}
	default:
		return []oracle.Level{oracle.Strict, oracle.Sloppy, oracle.One}
	}
}

// Allows reports whether writes at the given level must survive the scenario's faults.
func (s Scenario) Allows(level oracle.Level) bool { return slices.Contains(s.levels(), level) }

// Validate rejects a scenario that cannot be run, or that exceeds Starling's guarantees.
func (s Scenario) Validate() error {
	staying := s.remainingNodes()
	switch {
	case s.For <= 0 || s.Keys <= 0:
		return errors.New(`"for" and "keys" must be positive`)
	case staying < 1 || s.Nodes+s.Count(fault.Join) > MaxNodes:
		return fmt.Errorf("there must be 1 to %d nodes at all times", MaxNodes)
	case s.Networks > maxNetworks || s.Networks > 0 && s.Nodes < 2:
		return fmt.Errorf(`"networks" must be at most %d, and requires two nodes`, maxNetworks)
	case s.Count(fault.Move) > 0 && (s.Networks == 0 || s.Count(fault.Wipe) > 0):
		// A wiped node may keep its name only at the address of its predecessor.
		return errors.New(`the fault move requires a line such as "networks 1", and excludes the fault wipe`)
	case s.Count(losses...) > 1:
		return fmt.Errorf("a quorum survives at most one of the faults %v", losses)
	case s.MayLoseOnlyCopy() && (s.Count(reportedLosses...) == 0 || s.Shoppers > 0):
		// A shopper stays with its node, and so would write to the unrecorded end of the log.
		return fmt.Errorf("a single node may lose data only to the faults %v, and without shoppers", reportedLosses)
	case s.Count(fault.BadReads) > 0 && s.LosesDiskData():
		return fmt.Errorf("the fault badreads excludes the faults %v, which may destroy the only readable copy", losses)
	case s.Count(fault.Restore) > 0 && staying < 2:
		return errors.New("detecting an outdated data directory requires a second node")
	case s.Count(fault.Ahead, fault.Behind) > 0 && s.Skew <= 0:
		return errors.New(`a clock fault requires a line such as "skew 5s"`)
	case s.Skew > longSkew && !s.outvotesWrongClock():
		return errors.New(
			"the skew must be a minute or less, unless only one node has a wrong clock and three nodes remain")
	case slices.ContainsFunc(s.Settings, func(x string) bool { return strings.HasPrefix(x, "replicas=") }):
		return errors.New("replicas cannot be set: the oracle assumes three")
	case slices.Contains(s.Settings, hintsOnly) &&
		s.Count(losslessKinds...) < len(s.Faults) && s.Count(fault.Flip) < len(s.Faults):
		return fmt.Errorf("without anti-entropy, the only faults allowed are %v, or only flips", losslessKinds)
	}

	if err := validateEach(s.Faults, s.validateFault); err != nil {
		return err
	}

	for i, o := range s.Operations {
		if err := s.validateOperation(i); err != nil {
			return fmt.Errorf("%v: %w", o, err)
		}
	}

	if err := validateEach(s.Readers, s.validateReader); err != nil {
		return err
	}

	for _, c := range s.Batches {
		if c.Workload == Session || c.Bucket == Maps || c.Bucket == Scratch {
			return fmt.Errorf("%v: a batch cannot use the workload %s, or the buckets %s and %s",
				c, Session, Maps, Scratch)
		}
	}

	for _, c := range slices.Concat(s.Clients, s.Batches) {
		switch {
		case !slices.Contains(workloads, c.Workload):
			return fmt.Errorf("%v: the workload must be one of %v", c, workloads)
		case !slices.Contains(s.levels(), c.Level):
			return fmt.Errorf("%v: with these faults the level must be one of %v", c, s.levels())
		case c.Workload != Audit && c.Workload != Reset && (c.Workload == Count) != (c.Bucket == Counters):
			return fmt.Errorf("%v: the workload %s and the bucket %s must be used together",
				c, Count, Counters)
		case c.Workload == Reset && c.Bucket != Counters:
			return fmt.Errorf("%v: the workload %s requires the bucket %s", c, Reset, Counters)
		case c.Bucket == Maps && !slices.Contains(mapWorkloads, c.Workload):
			return fmt.Errorf("%v: in the bucket %s the workload must be one of %v", c, Maps, mapWorkloads)
		case c.Bucket != Maps && (c.Workload == Edit || c.Workload == Trim):
			return fmt.Errorf("%v: the workload %s requires the bucket %s", c, c.Workload, Maps)
		case strings.Trim(c.Bucket, "abcdefghijklmnopqrstuvwxyz0123456789") != "":
			return fmt.Errorf("%v: the bucket name must consist of lower-case letters and digits", c)
		case c.Every <= 0:
			return fmt.Errorf("%v: the pause must be positive", c)
		}
	}

	if err := cmp.Or(s.validateDelimiter(), s.validateDrill(), s.validateZones(), s.validateIndexing()); err != nil {
		return err
	}
	if s.Link != nil {
		return s.validateLink()
	}
	return nil
}

// validateEach returns the first error for the lines of a scenario, together with that line.
func validateEach[T fmt.Stringer](lines []T, validate func(T) error) error {
	for _, line := range lines {
		if err := validate(line); err != nil {
			return fmt.Errorf("%v: %w", line, err)
		}
	}
	return nil
}

func (s Scenario) validateFault(f Fault) error {
	last := s.Nodes + s.Count(fault.Join)
	if f.Kind == fault.Leave || f.Kind == fault.Restore || slices.Contains(losses, f.Kind) {
		// Exclude joining nodes, which the other nodes may not have discovered yet.
		last = s.Nodes
	}

	switch want := f.Kind.Spec().Nodes; {
	case !slices.Contains(kinds, f.Kind):
		return fmt.Errorf("the fault must be one of %v", kinds)
	case f.At < 0 || f.For < 0:
		return errors.New("start time and duration must not be negative")
	case len(slices.Compact(slices.Sorted(slices.Values(f.Nodes)))) < len(f.Nodes):
		return errors.New("a node is listed twice")
	case want.Min == want.Max && len(f.Nodes) != want.Min:
		return fmt.Errorf("the number of nodes must be %d", want.Min)
	case len(f.Nodes) < want.Min || len(f.Nodes) > want.Max:
		return fmt.Errorf("the number of nodes must be from %d to %d", want.Min, want.Max)
	case slices.ContainsFunc(f.Nodes, func(n int) bool { return n < 1 || n > last }):
		return fmt.Errorf("nodes must be in the range n1 to n%d", last)
	}

	return nil
}

// String formats the fault as a line of a scenario file.
func (f Fault) String() string {
	text := fmt.Sprintf("at %v for %v %s", f.At, f.For, f.Kind)
	for _, n := range f.Nodes {
		text += fmt.Sprint(" n", n)
	}
	return text
}

// String formats the scenario in the syntax that [Parse] accepts.
func (s Scenario) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "seed %d\nnodes %d\nfor %v\nkeys %v\n", s.Seed, s.Nodes, s.For, s.Keys)
	writeIfSet(&b, "ttl", s.MapTTL)
	writeIfSet(&b, "settle", s.SettleAt)
	writeIfSet(&b, "history", s.HistoryLimit)
	writeIfSet(&b, "networks", s.Networks)
	writeIfSet(&b, "delimiter", s.Delimiter)
	writeIfSet(&b, "quota", s.Quota)
	writeIfSet(&b, "drill", s.Drill)

	s.writeEvents(&b)
	if s.Link != nil {
		b.WriteString(s.Link.String())
	}
	return b.String()
}

// writeEvents formats the zones, settings, clients and faults of one site.
func (s Scenario) writeEvents(b *strings.Builder) {
	if len(s.RoundTrips) > 0 {
		fmt.Fprintln(b, "zones", strings.Trim(fmt.Sprint(s.RoundTrips), "[]"))
	}
	if s.Count(fault.Ahead, fault.Behind) > 0 {
		fmt.Fprintln(b, "skew", s.Skew)
	}

	for _, setting := range s.Settings {
		fmt.Fprintln(b, "set", setting)
	}

	writeEach(b, s.Clients)
	for _, c := range s.Batches {
		fmt.Fprintln(b, "batch"+strings.TrimPrefix(c.String(), "client"))
	}

	writeIfSet(b, "pipelines", s.Pipelines)
	writeIfSet(b, "scripts", s.Scripts)
	writeIfSet(b, "transactions", s.Transactions)
	writeIfSet(b, "shoppers", s.Shoppers)
	writeIfSet(b, "registers", s.Registers)
	writeIfSet(b, "backups", s.Backups)

	writeEach(b, s.Readers)
	writeEach(b, s.Listers)
	writeEach(b, s.Declarations)
	b.WriteString(s.Indexing.String())
	writeEach(b, s.Operations)
	writeEach(b, s.Faults)
}

// writeIfSet writes a line with a name and a value, unless the value is the default.
func writeIfSet[T cmp.Ordered](b *strings.Builder, name string, value T) {
	if value > *new(T) {
		fmt.Fprintln(b, name, value)
	}
}

// writeEach writes a line for each element of a list.
func writeEach[T fmt.Stringer](b *strings.Builder, list []T) {
	for _, element := range list {
		fmt.Fprintln(b, element)
	}
}

// Parse reads and validates a scenario; the package comment has an example.
func Parse(text string) (s Scenario, err error) {
	for i, line := range strings.Split(text, "\n") {
		line, _, _ = strings.Cut(line, "#")
		words := strings.Fields(line)
		if len(words) == 0 {
			continue
		}

		site := &s
		if s.Link != nil && len(s.Link.Sites) > 0 && words[0] != "site" {
			site = &s.Link.Sites[len(s.Link.Sites)-1].Scenario
		}
		if err := site.parseLine(words); err != nil {
			return s, fmt.Errorf("line %d: %w", i+1, err)
		}
	}

	return s, s.Validate()
}

func (s *Scenario) parseLine(w []string) (err error) {
	duration := func(word string) time.Duration {
		d, bad := time.ParseDuration(word)
		err = errors.Join(err, bad)
		return d
	}

	number := func(word string) int {
		n, bad := strconv.ParseUint(word, 10, 31)
		if bad != nil {
			err = errors.Join(err, fmt.Errorf("%q is neither a number nor a node such as n1", word))
		}
		return int(n)
	}

	node := func(name string) int { return number(strings.TrimPrefix(name, "n")) }

	counts := map[string]*int{
		"nodes":        &s.Nodes,
		"networks":     &s.Networks,
		"registers":    &s.Registers,
		"settle":       &s.SettleAt,
		"history":      &s.HistoryLimit,
		"pipelines":    &s.Pipelines,
		"scripts":      &s.Scripts,
		"transactions": &s.Transactions,
		"shoppers":     &s.Shoppers,
		"quota":        &s.Quota,
		"backups":      &s.Backups,
	}
	durations := map[string]*time.Duration{"for": &s.For, "keys": &s.Keys, "ttl": &s.MapTTL, "skew": &s.Skew}

	switch n := len(w); {
	case counts[w[0]] != nil && n == 2:
		*counts[w[0]] = number(w[1])
	case durations[w[0]] != nil && n == 2:
		*durations[w[0]] = duration(w[1])
	case w[0] == "seed" && n == 2:
		s.Seed, err = strconv.ParseUint(w[1], 10, 64)
	case w[0] == "zones" && n >= 2:
		s.RoundTrips = nil
		for _, word := range w[1:] {
			s.RoundTrips = append(s.RoundTrips, duration(word))
		}
	case w[0] == "set" && n == 2 && strings.Contains(w[1], "="):
		s.Settings = append(s.Settings, w[1])
	case w[0] == "client" && n == 6 && w[4] == "every":
		s.Clients = append(s.Clients, Client{Workload(w[1]), oracle.Level(w[2]), w[3], duration(w[5])})
	case w[0] == "batch" && n == 6 && w[4] == "every":
		s.Batches = append(s.Batches, Client{Workload(w[1]), oracle.Level(w[2]), w[3], duration(w[5])})
	case w[0] == "reader" && n >= 5 && w[3] == "from":
		r := Reader{Habit: Habit(w[1]), Bucket: w[2], From: duration(w[4])}
		err = errors.Join(err, r.parseOptions(w[5:]))
		s.Readers = append(s.Readers, r)
	case w[0] == "delimiter" && n == 2:
		s.Delimiter = w[1]
	case w[0] == "drill" && n == 2:
		s.Drill = Drill(w[1])
	case w[0] == "lister" && n == 4 && w[2] == "every":
		s.Listers = append(s.Listers, Lister{w[1], duration(w[3])})
	case w[0] == "declare" && n == 9 && w[1] == "at" && w[4] == "write" && w[6] == "at":
		d := Declaration{duration(w[2]), node(w[3]), duration(w[7]), node(w[8]), oracle.Level(w[5])}
		s.Declarations = append(s.Declarations, d)
	case w[0] == "documents" && n == 3:
		s.Indexing.Initial, s.Indexing.Mode = number(w[1]), oracle.Mode(w[2])
	case w[0] == "writer" && n == 4 && w[2] == "every":
		s.Indexing.Writers = append(s.Indexing.Writers, Writer{oracle.Level(w[1]), duration(w[3])})
	case w[0] == "querier" && n == 3 && w[1] == "every":
		s.Indexing.Queriers = append(s.Indexing.Queriers, duration(w[2]))
	case w[0] == "index" && n == 4 && w[1] == "at":
		s.Indexing.Changes = append(s.Indexing.Changes, IndexChange{duration(w[2]), IndexChangeKind(w[3])})
	case w[0] == "operator" && (n == 4 || n == 5) && w[1] == "at":
		s.Operations = append(s.Operations, Operation{duration(w[2]), oracle.Kind(w[3]), strings.Join(w[4:], "")})
	case w[0] == "link" && n == 3 && w[1] == "journal":
		s.Link = &Link{Journal: duration(w[2])}
	case w[0] == "link" && n == 8 && w[1] == "at" && w[3] == "for" && s.Link != nil:
		f := LinkFault{duration(w[2]), duration(w[4]), LinkFaultKind(w[5]), number(w[6]), number(w[7])}
		s.Link.Faults = append(s.Link.Faults, f)
	case w[0] == "site" && n == 6 && w[2] == "from" && w[4] == "by" && s.Link != nil:
		if next := len(s.Link.Sites) + 2; number(w[1]) != next {
			return fmt.Errorf("the next site must have the number %d", next)
		}
		s.Link.Sites = append(s.Link.Sites, Site{From: duration(w[3]), Inviter: number(w[5])})
	case w[0] == "at" && n >= 5 && w[2] == "for":
		f := Fault{At: duration(w[1]), For: duration(w[3]), Kind: fault.Kind(w[4])}
		for _, name := range w[5:] {
			f.Nodes = append(f.Nodes, node(name))
		}
		s.Faults = append(s.Faults, f)
	default:
		return errors.New(
			`want "seed N", "nodes N", "networks N", "registers N", "pipelines N", "for TIME", "keys TIME", ` +
				`"scripts N", "transactions N", "shoppers N", "ttl TIME", "settle N", "skew TIME", ` +
				`"set NAME=VALUE", "drill KIND", ` +
				`"zones TIME…", "client WORKLOAD LEVEL BUCKET every TIME", "batch WORKLOAD LEVEL BUCKET every TIME", ` +
				`"delimiter TEXT", "lister BUCKET every TIME", "declare at TIME NODE write LEVEL at TIME NODE", ` +
				`"documents N MODE", "writer LEVEL every TIME", "querier every TIME", "index at TIME CHANGE", ` +
				`"quota BYTES", "reader HABIT BUCKET from TIME", "operator at TIME OPERATION", ` +
				`"at TIME for TIME FAULT NODE…", ` +
				`or "link journal TIME" followed by "link at TIME for TIME FAULT SITE SITE" ` +
				`and "site N from TIME by SITE"`)
	}

	return err
}
