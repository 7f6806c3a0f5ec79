package scenario

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"time"

	"starling/lab/fault"
	"starling/lab/oracle"
)

const ms = time.Millisecond

// swarmKinds lists the faults that any scenario may draw from. generateMoves and generateReadErrors
// add the others.
var swarmKinds = slices.DeleteFunc(Kinds(), func(k fault.Kind) bool {
	return k == fault.Move || k == fault.BadReads || k == fault.BadSector
})

// Generate generates the scenario for a seed. It picks a few kinds of faults and uses only those,
// because using all kinds at once would let them mask each other (Groce et al., "Swarm Testing",
// 2012).
func Generate(seed uint64) Scenario {
	s := generateSite(seed)
	s.generateSmallClusterLoss()
	s.generateDelimiter()
	s.generateDrill()
	s.generateZones()
	s.generateIndexing(indexedModes...)
	s.generateQuota()
	s.generateBackups()
	return s
}

// generateSite generates the parts of a scenario in which linked sites may differ.
func generateSite(seed uint64) Scenario {
	rng := rand.New(rand.NewPCG(seed, 0))
	s := Scenario{
		Seed:  seed,
		Nodes: pick(rng, 1, 2, 3, 3, 3, 3, 4, 4, 4, 4, 5, 5, 5, 6),
		For:   15 * time.Second,
		Keys:  pick(rng, 300*ms, 300*ms, 1000*ms, 5000*ms),
		Skew:  pick(rng, 300*ms, 3*time.Second, time.Minute),
	}

	if rng.IntN(6) == 0 {
		s.Settings = []string{hintsOnly, "read_repair_enabled=false"}
	} else {
		s.Settings = []string{
			pick(rng, "antientropy_interval=1s", "antientropy_interval=2s", "antientropy_interval=10s"),
		}

		optionalSettings := []string{
			"read_repair_enabled=false",
			"hints_enabled=false",
			"hints_max_bytes=16KiB",
			"transfer_bytes_per_second=64KiB",
		}
		for _, setting := range optionalSettings {
			if rng.IntN(6) == 0 {
				s.Settings = append(s.Settings, setting)
			}
		}
	}

	// Sometimes use a larger cache, which enables the row cache. The smaller default exercises
	// frequent memtable flushes.
	if rng.IntN(3) == 0 {
		s.Settings = append(s.Settings, "cache_bytes=16MiB")
	}

	for want := 4 + rng.IntN(9); len(s.Faults) < want; {
		var swarm []fault.Kind
		for range 2 + rng.IntN(5) {
			swarm = append(swarm, pick(rng, append(
				slices.Clip(swarmKinds), fault.Crash, fault.Crash, fault.Split,
				fault.Join, fault.Leave, fault.Flip, fault.Flip, fault.Full,
			)...))
		}

		for try := 0; try < 2*want && len(s.Faults) < want; try++ {
			s.Faults = append(s.Faults, s.generateFault(rng, pick(rng, swarm...)))
			if s.Validate() != nil || s.hasSmallClusterLoss() || s.History().HintsOnly && s.LosesDiskData() {
				s.Faults = s.Faults[:len(s.Faults)-1]
			}
		}
	}

	slices.SortStableFunc(s.Faults, func(a, b Fault) int { return cmp.Compare(a.At, b.At) })
	s.generateClients(rng)
	s.generateLongSkew(rng)
	s.generateMapClients(rng)
	s.generateReaders(rng)
	s.generateBulk(rng)
	s.generateMoves(rng)
	s.generateMerging(rng)
	s.generateReadErrors(rng)
	s.Shoppers = pick(rng, 0, 3)
	return s
}

// GenerateRegisters generates the scenario for a seed, with ten clients of a linearizable bucket.
// These clients only detect problems that occur while they run, so the faults are shorter and more
// varied than in [Generate]. Rollbacks are excluded, because linearizability survives them only
// while the other owners are reachable.
func GenerateRegisters(seed uint64) Scenario {
	rng := rand.New(rand.NewPCG(seed, 1))
	s := Scenario{
		Seed:         seed,
		Nodes:        pick(rng, 2, 3, 3, 3, 4, 4, 4, 5),
		For:          10 * time.Second,
		Registers:    10,
		Scripts:      3,
		Transactions: 5,
		Keys:         pick(rng, 200*ms, 500*ms, 1000*ms),
		Skew:         pick(rng, 300*ms, 3*time.Second, time.Minute),
		Settings: []string{
			pick(rng, "antientropy_interval=1s", "antientropy_interval=2s", "antientropy_interval=10s"),
		},
	}

	choices := slices.Concat(swarmKinds, []fault.Kind{
		fault.Crash, fault.Crash, fault.Split, fault.Split, fault.Join, fault.Join, fault.Leave, fault.Replace,
	})

	for want := 6 + rng.IntN(7); len(s.Faults) < want; {
		f := s.generateFault(rng, pick(rng, choices...))
		f.For = min(f.For, 4*time.Second)
		s.Faults = append(s.Faults, f)
		if s.Validate() != nil || s.hasSmallClusterLoss() || f.Kind == fault.Drop || f.Kind == fault.Rollback {
			s.Faults = s.Faults[:len(s.Faults)-1]
		}
	}

	if rng.IntN(2) == 0 && !s.HasBallast() {
		s.Settings = append(s.Settings, "durability=interval")
	}

	slices.SortStableFunc(s.Faults, func(a, b Fault) int { return cmp.Compare(a.At, b.At) })
	s.generateLongSkew(rng)
	s.generateReaders(rng)
	s.generateDelimiter()
	s.generateZones()
	s.generateIndexing(oracle.LinearizableMode)
	s.HistoryLimit = pick(rng, 0, 0, 1, 4) // Few keys receive enough writes to forget one otherwise.
	return s
}

// generateMoves gives the machines of one scenario in eight names and addresses that change.
func (s *Scenario) generateMoves(rng *rand.Rand) {
	if rng.IntN(8) > 0 {
		return
	}

	moving := *s
	moving.Networks = 1 + rng.IntN(2)
	moving.Faults = slices.Clone(s.Faults)
	for range 1 + rng.IntN(2) {
		moving.Faults = append(moving.Faults, moving.generateFault(rng, fault.Move))
	}

	slices.SortStableFunc(moving.Faults, func(a, b Fault) int { return cmp.Compare(a.At, b.At) })
	if moving.Validate() == nil {
		*s = moving
	}
}

// generateReadErrors adds a passing or a lasting read error to most of the scenarios that allow
// it. A scenario may lose data only once, so a lasting error may take the place of a lost log.
func (s *Scenario) generateReadErrors(rng *rand.Rand) {
	if rng.IntN(3) == 0 {
		return
	}

	isLogLoss := func(f Fault) bool { return f.Kind == fault.LoseLog || f.Kind == fault.CutLog }
	if i := slices.IndexFunc(s.Faults, isLogLoss); i >= 0 && rng.IntN(2) == 0 {
		s.Faults[i].Kind = fault.BadSector
		return
	}

	f := s.generateFault(rng, pick(rng, fault.BadReads, fault.BadSector))
	if f.Kind == fault.BadReads {
		f.For += pick(rng, 0, 15*time.Second) // A node starts a repair only if the error lasts.
	}

	failing := *s
	failing.Faults = append(slices.Clone(s.Faults), f)
	slices.SortStableFunc(failing.Faults, func(a, b Fault) int { return cmp.Compare(a.At, b.At) })
	if failing.Validate() == nil && !failing.hasSmallClusterLoss() {
		*s = failing
	}
}

// hasSmallClusterLoss reports whether a fault destroys data on disk, and fewer than three nodes
// remain. Only generateSmallClusterLoss generates such scenarios.
func (s Scenario) hasSmallClusterLoss() bool { return s.LosesDiskData() && s.remainingNodes() < 3 }

// generateSmallClusterLoss adds a loss to most of the scenarios in which fewer than three nodes
// remain, if they allow it. The others keep their clients at level one.
func (s *Scenario) generateSmallClusterLoss() {
	rng := rand.New(rand.NewPCG(s.Seed, 9))
	if rng.IntN(4) == 0 || s.History().HintsOnly {
		return
	}

	choices := losses
	if s.Nodes-s.Count(fault.Leave) < 2 {
		choices = reportedLosses
	}

	losing := *s
	losing.Faults = append(slices.Clone(s.Faults), s.generateFault(rng, pick(rng, choices...)))
	slices.SortStableFunc(losing.Faults, func(a, b Fault) int { return cmp.Compare(a.At, b.At) })
	if losing.MayLoseOnlyCopy() {
		losing.Shoppers = 0
	}

	losing.Clients, losing.Batches = withoutLevelOne(s.Clients), withoutLevelOne(s.Batches)
	if losing.hasSmallClusterLoss() && losing.Validate() == nil {
		*s = losing
	}
}

// withoutLevelOne returns a copy of clients in which those at level one are strict.
func withoutLevelOne(clients []Client) []Client {
	clients = slices.Clone(clients)
	for i, c := range clients {
		if c.Level == oracle.One {
			clients[i].Level = oracle.Strict
		}
	}
	return clients
}

// generateLongSkew makes the wrong clock jump by weeks, in most of the scenarios that allow it.
func (s *Scenario) generateLongSkew(rng *rand.Rand) {
	if s.Count(fault.Ahead, fault.Behind) > 0 && s.outvotesWrongClock() && rng.IntN(3) > 0 {
		s.Skew = time.Duration(2+rng.IntN(7)) * 7 * 24 * time.Hour
	}
}

// HasBallast reports whether the run writes large filler values in addition to the clients' data. A
// run with a linearizable bucket needs them only if it injects bit flips.
func (s Scenario) HasBallast() bool { return s.Registers == 0 || s.Count(fault.Flip) > 0 }

func (s *Scenario) generateFault(rng *rand.Rand, kind fault.Kind) Fault {
	longest := pick(rng, 300*ms, 2*time.Second, 2*time.Second, 5*time.Second,
		5*time.Second, 12*time.Second, 90*time.Second)
	f := Fault{
		Kind: kind,
		At:   RandomDuration(rng, 0, s.For-time.Second),
		For:  RandomDuration(rng, longest/4, longest),
	}
	if len(s.Faults) > 0 && rng.IntN(3) == 0 { // Overlap this fault with the start or end of another one.
		other := pick(rng, s.Faults...)
		f.At = other.At + pick(rng, 0, min(other.For, s.For)) + RandomDuration(rng, 0, pick(rng, 10*ms, 500*ms))
	}

	f.At, f.For = f.At.Round(ms), f.For.Round(ms)
	nodes := rng.Perm(s.Nodes + s.Count(fault.Join))
	n := kind.Spec().Nodes.Min
	if kind.Spec().Nodes.Max > n {
		n = pick(rng, 1, 1, 2, 1+rng.IntN(len(nodes)))
	}
	if kind == fault.Rot || kind == fault.BadReads && rng.IntN(2) == 0 {
		nodes = rng.Perm(s.Nodes)
		n = s.Nodes
	}

	for _, i := range nodes[:min(n, len(nodes))] {
		f.Nodes = append(f.Nodes, i+1)
	}

	i := slices.IndexFunc(s.Faults, func(o Fault) bool { return o.Kind == fault.Split })
	if kind == fault.Drop && i >= 0 {
		// Dropping a bucket is most likely to expose bugs during a network partition.
		split := s.Faults[i]
		f.At = (split.At + min(split.For, max(0, s.For-split.At))/4).Round(ms)
		if nodes[0]%2 == 0 {
			f.Nodes = split.Nodes[:1:1]
		}
	}

	return f
}

func (s *Scenario) generateClients(rng *rand.Rand) {
	levels := s.levels()
	add := func(bucket string, workloads ...Workload) {
		level := pick(rng, append(levels, levels[0])...)
		for _, h := range workloads {
			s.Clients = append(s.Clients, Client{h, level, bucket, pick(rng, 60*ms, 120*ms, 250*ms)})
		}
	}

	some := func() Workload { return pick(rng, Own, Careful, Careful, Session, Expire, Sweep, Plain) }
	add("a", Own, Own, pick(rng, Session, Careful), Audit)
	add("b", pick(rng, Own, Plain), some(), some(), Audit)

	switch {
	case s.Count(fault.Drop) > 0:
		add(Scratch, Own, some(), Audit)
	case rng.IntN(3) == 0:
		add(Counters, Count, Count, Audit)
	default:
		add("c", Own, Sweep, Audit)
	}
}

func pick[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

// Shrink simplifies a failing scenario for as long as it keeps failing. The fails function may try
// other seeds, and returns the scenario with the seed that failed.
func Shrink(s Scenario, fails func(Scenario) (Scenario, bool)) Scenario {
	// No candidate is tried twice: after a successful simplification, the search continues from the
	// same position in the list.
	for next := 0; ; {
		candidates := s.simplifications()
		if next >= len(candidates) {
			return s
		}
		if c := candidates[next]; c.Validate() == nil {
			if failing, ok := fails(c); ok {
				s = failing
				continue
			}
		}
		next++
	}
}

// simplifications returns variants of s, each with one part removed or reduced.
func (s Scenario) simplifications() (list []Scenario) {
	s.RoundTrips = slices.Clone(s.RoundTrips)
	add := func() {
		c := s
		c.RoundTrips = slices.Clone(s.RoundTrips)
		c.Readers = slices.DeleteFunc(slices.Clone(c.Readers), func(r Reader) bool {
			return !slices.Contains(c.followableBuckets(), r.Bucket)
		})
		c.Listers = slices.DeleteFunc(slices.Clone(c.Listers), func(l Lister) bool {
			return !slices.Contains(c.listableBuckets(), l.Bucket)
		})

		if !c.HasMaps() {
			c.Operations = nil
		}
		list = append(list, c)
	}

	withoutEach(&s.Operations, add)
	for i, first := range s.Clients {
		if i == 0 || s.Clients[i-1].Bucket != first.Bucket {
			sharesBucket := func(c Client) bool { return c.Bucket == first.Bucket }
			with(&s.Clients, slices.DeleteFunc(slices.Clone(s.Clients), sharesBucket), add)
		}
	}

	withoutEach(&s.Faults, add)
	withoutEach(&s.Clients, add)
	withoutEach(&s.Readers, add)
	withoutEach(&s.Batches, add)
	withoutEach(&s.Listers, add)
	withoutEach(&s.Declarations, add)

	if s.HasIndexes() {
		with(&s.Indexing, Indexing{}, add)
	}
	withoutEach(&s.Indexing.Writers, add)
	withoutEach(&s.Indexing.Changes, add)

	if len(s.RoundTrips) > 0 {
		with(&s.RoundTrips, nil, add)
	}
	for i := range s.RoundTrips {
		without(&s.RoundTrips[i], add)
	}

	without(&s.Delimiter, add)
	without(&s.Quota, add)
	without(&s.Backups, add)
	without(&s.MapTTL, add)
	without(&s.Scripts, add)
	without(&s.Transactions, add)
	without(&s.Shoppers, add)
	without(&s.Pipelines, add)
	withoutEach(&s.Settings, add)

	with(&s.For, (s.For * 2 / 3).Truncate(time.Second), add)
	with(&s.Nodes, s.Nodes-1, add)
	if s.Link != nil {
		list = append(list, s.linkSimplifications()...)
	}
	return list
}

// with calls do while a field has the given value, and then restores the field.
func with[T any](field *T, value T, do func()) {
	old := *field
	*field = value
	do()
	*field = old
}

// without calls do while a field is zero, unless it is zero already.
func without[T comparable](field *T, do func()) {
	if zero := *new(T); *field != zero {
		with(field, zero, do)
	}
}

// withoutEach calls do for each element of a list, while the list lacks that element.
func withoutEach[T any](list *[]T, do func()) {
	for i := range *list {
		with(list, slices.Concat((*list)[:i], (*list)[i+1:]), do)
	}
}
