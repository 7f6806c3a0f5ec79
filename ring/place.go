package ring

import (
	"cmp"
	"container/heap"
	"encoding/binary"
	"math/bits"
	"slices"

	"github.com/cespare/xxhash/v2"
)

// placer computes the targets of every partition of one ring.
type placer struct {
	partitions int
	members    int
	width      int
	rows       []candidate // each partition's candidates, best first; see rankMembers
	zones      *zoneRules
	quotas     []quota
	targets    [][]uint16 // indexed by partition
	load       []int      // number of partitions, indexed by member
}

// place assigns width targets to every partition.
func place(partitions, width int, members []Member) *placer {
	p := newPlacer(partitions, width, members)
	if width > 0 {
		p.assignByScore()
		p.assignMissing()
		p.raiseToFloors()
	}
	return p
}

func newPlacer(partitions, width int, members []Member) *placer {
	zones := newZoneRules(members, width)
	quotas, rates := zones.quotas(partitions, width, members)
	p := &placer{
		partitions: partitions,
		members:    len(members),
		width:      width,
		rows:       rankMembers(partitions, members, rates),
		zones:      zones,
		quotas:     quotas,
		targets:    make([][]uint16, partitions),
		load:       make([]int, len(members)),
	}

	backing := make([]uint16, partitions*width)
	for i := range p.targets {
		p.targets[i] = backing[i*width : i*width : (i+1)*width]
	}

	return p
}

func (p *placer) row(partition int) []candidate {
	return p.rows[partition*p.members : (partition+1)*p.members]
}

// assignByScore assigns (partition, member) pairs in score order across the whole ring. It accepts
// a pair if the member is below its load bound, the partition needs another target and the zone
// rules allow it. Because both sides rank by the same score, the result is the unique stable
// matching: no partition and member would both prefer each other to their assignments.
func (p *placer) assignByScore() {
	q := make(scoreQueue, p.partitions)
	for i := range q {
		q[i] = cursor{candidate: p.row(i)[0], partition: i}
	}

	heap.Init(&q)
	for len(q) > 0 {
		c := &q[0]
		member := c.member
		if p.load[member] < p.quotas[member].ceiling && p.zones.allows(p.targets[c.partition], member) {
			p.add(c.partition, member)
		}

		c.at++
		if c.at == p.members || len(p.targets[c.partition]) == p.width {
			heap.Pop(&q)
			continue
		}

		c.candidate = p.row(c.partition)[c.at]
		heap.Fix(&q, 0)
	}
}

func (p *placer) add(partition int, member uint16) {
	p.targets[partition] = append(p.targets[partition], member)
	p.load[member]++
}

func (p *placer) remove(partition int, member uint16) {
	set := p.targets[partition]
	set[slices.Index(set, member)] = set[len(set)-1]
	p.targets[partition] = set[:len(set)-1]
	p.load[member]--
}

// cursor is the position that assignByScore has reached in one partition's ranking.
type cursor struct {
	candidate
	partition int
	at        int
}

// scoreQueue is a heap of cursors with the best candidate at the top.
type scoreQueue []cursor

func (q scoreQueue) Len() int      { return len(q) }
func (q scoreQueue) Swap(i, j int) { q[i], q[j] = q[j], q[i] }
func (q *scoreQueue) Push(x any)   { *q = append(*q, x.(cursor)) }

func (q scoreQueue) Less(i, j int) bool {
	if order := q[i].candidate.compare(q[j].candidate); order != 0 {
		return order < 0
	}
	return q[i].partition < q[j].partition
}

func (q *scoreQueue) Pop() any {
	last := (*q)[len(*q)-1]
	*q = (*q)[:len(*q)-1]
	return last
}

// shareBits is the number of fractional bits in the fixed-point representation of a fair share.
const shareBits = 28

// quota describes how many partitions a member should hold.
type quota struct {
	// share is the fair share, rounded down, in fixed point with shareBits fractional bits.
	share   uint64
	ceiling int // maximum load
	floor   int // minimum load
}

// newQuota returns the quota of a member whose fair share is the fraction f of all partitions. The
// ceiling is 1.10 × share. If that leaves more than two partitions of slack, the ceiling is lowered
// by up to 7/16 of a partition, derived from the slot, so that the ceilings of different nodes drop
// at different cluster sizes rather than all at the same join.
func newQuota(partitions int, f fraction, slot NodeID) quota {
	hi, lo := bits.Mul64(f.num, uint64(partitions)<<shareBits)
	share, rest := bits.Div64(hi, lo, f.den)
	whole := int(share >> shareBits)
	up := whole
	if share&(1<<shareBits-1) != 0 || rest != 0 {
		up++
	}

	slack := share / 10
	dither := min((max(slack, 2<<shareBits)-2<<shareBits)/4, 7<<shareBits/16)
	slack -= scale(dither, xxhash.Sum64(slot[:])>>32, 1<<32)
	return quota{
		share:   share,
		ceiling: min(partitions, max(up, int((share+slack)>>shareBits))),
		floor:   min(whole, int((share*7/10+1<<shareBits-1)>>shareBits)),
	}
}

// rate returns the rate of the exponential score for a node that should be a target of the fraction
// f of all partitions. It is -log2(1-f) in negLog2's fixed-point format, which is nearly
// proportional to f in a large cluster.
func (f fraction) rate() uint64 {
	if f.num >= f.den {
		return maxLog
	}
	hi, lo := bits.Mul64(f.den-f.num, 1<<63)
	quotient, _ := bits.Div64(hi, lo, f.den)
	return negLog2(quotient << 1)
}

// fraction is a non-negative rational number. The numerator and denominator stay below 2^50,
// because they are sums of at most MaxMembers weights of at most MaxWeight, multiplied once.
type fraction struct{ num, den uint64 }

// recipient is a zone or member that receives a share from divide.
type recipient struct {
	weight             uint64
	minShare, maxShare uint64
}

// divide splits total among the recipients by weight, clamping each share to the range from
// minShare to maxShare. Any surplus or deficit caused by clamping is redistributed by weight among
// the other recipients. total must lie between the sum of all minimums and the sum of all maximums.
func divide(total fraction, recipients []recipient) []fraction {
	shares := make([]fraction, len(recipients))
	open := make([]int, len(recipients))
	for i := range open {
		open[i] = i
	}

	for len(open) > 0 {
		var weights, over, under uint64
		for _, i := range open {
			weights += recipients[i].weight
		}

		// Express shares and limits as multiples of 1/(total.den × weights).
		unit := total.den * weights
		for _, i := range open {
			share, p := total.num*recipients[i].weight, recipients[i]
			over += max(share, p.maxShare*unit) - p.maxShare*unit
			under += max(p.minShare*unit, share) - share
			shares[i] = fraction{share, unit}
		}

		if over == 0 && under == 0 {
			break
		}

		// Clamp the side (above the maximum or below the minimum) with the larger total violation.
		// Those recipients stay at their limits however the rest is redistributed.
		clampToMax := over >= under
		taken := uint64(0)
		open = slices.DeleteFunc(open, func(i int) bool {
			p, limit := recipients[i], recipients[i].minShare
			closed := total.num*p.weight <= limit*unit
			if clampToMax {
				limit = p.maxShare
				closed = total.num*p.weight >= limit*unit
			}
			if closed {
				shares[i] = fraction{limit, 1}
				taken += limit * total.den
			}

			return closed
		})
		total.num -= taken
	}

	return shares
}

// scale returns x × num/den, rounded down. The result must fit in 64 bits.
func scale(x, num, den uint64) uint64 {
	hi, lo := bits.Mul64(x, num)
	quotient, _ := bits.Div64(hi, lo, den)
	return quotient
}

// logBits is the number of fractional bits in the result of negLog2.
const logBits = 40

// maxLog is the value of negLog2(0), whose true value is infinite.
const maxLog = 64 << logBits

// negLog2 returns -log2(x/2^64), rounded to logBits fractional bits, or maxLog if x is 0. It
// squares the mantissa once per result bit and uses only integer arithmetic, so the result is
// identical on every platform.
func negLog2(x uint64) uint64 {
	if x == 0 {
		return maxLog
	}

	zeros := bits.LeadingZeros64(x)
	mantissa := x << zeros // 1 <= mantissa/2^63 < 2
	var fraction uint64
	for range logBits {
		mantissa, _ = bits.Mul64(mantissa, mantissa) // 1 <= mantissa/2^62 < 4
		bit := mantissa >> 63
		mantissa <<= 1 - bit
		fraction = fraction<<1 | bit
	}

	return uint64(zeros+1)<<logBits - fraction
}

// rankPartitions orders all partitions by the hash of (slot, partition). For each partition p, it
// stores the rank (0 to Q-1) in ranks[p] and the low 32 bits of the hash in ties[p]. The result
// depends only on the slot and Q.
func rankPartitions(slot NodeID, ranks []uint16, ties []uint32, scratch []uint64) {
	var pair [len(slot) + 4]byte
	copy(pair[:], slot[:])
	for p := range ranks {
		binary.BigEndian.PutUint32(pair[len(slot):], uint32(p))
		h := xxhash.Sum64(pair[:])
		ties[p] = uint32(h)
		scratch[p] = h&^0xffff | uint64(p) // p < MaxPartitions = 2^16
	}

	slices.Sort(scratch)
	for rank, hashed := range scratch {
		ranks[hashed&0xffff] = uint16(rank)
	}
}

// candidate is a member's entry in the ranking of one partition.
type candidate struct {
	score  uint64 // lower is better
	tie    uint32 // breaks ties between equal scores
	member uint16
}

func (c candidate) compare(b candidate) int {
	if c.score != b.score {
		return cmp.Compare(c.score, b.score)
	}
	if c.tie != b.tie {
		return cmp.Compare(c.tie, b.tie)
	}
	return cmp.Compare(c.member, b.member)
}

// rankMembers sorts all members for each partition, best first. It uses the exponential score
// -log(1-u)/rate of weighted rendezvous hashing, where u is the partition's position in the
// member's own ranking of partitions. The result has Q rows of len(members) candidates.
func rankMembers(partitions int, members []Member, rates []uint64) []candidate {
	n := len(members)
	rows := make([]candidate, partitions*n)
	logs := make([]uint64, partitions) // by rank
	for r := range logs {
		// Use the midpoint of the rank's interval: 1-u = 1 - (2r+1)/2Q, as a fraction of 2^64.
		logs[r] = negLog2(uint64(2*(partitions-r)-1) << (64 - bits.Len(uint(partitions))))
	}

	ranks := make([]uint16, partitions)
	ties := make([]uint32, partitions)
	scratch := make([]uint64, partitions)
	for i, m := range members {
		rankPartitions(m.slot(), ranks, ties, scratch)
		for p, r := range ranks {
			// logs <= 2^45 and rates >= 2^16, so the quotient fits.
			score, _ := bits.Div64(logs[r]>>32, logs[r]<<32, rates[i])
			rows[p*n+i] = candidate{score: score, tie: ties[p], member: uint16(i)}
		}
	}

	for p := range partitions {
		slices.SortFunc(rows[p*n:(p+1)*n], candidate.compare)
	}

	return rows
}

// assignMissing adds targets to the partitions that assignByScore left with too few because all
// eligible members had reached their load bounds.
func (p *placer) assignMissing() {
	for partition := range p.partitions {
		for len(p.targets[partition]) < p.width {
			if !p.augment(partition) {
				p.overload(partition)
			}
		}
	}
}

// step is one link in an augmenting path: member moves from partition to the partition of the step
// at index prev.
type step struct {
	partition int
	member    uint16
	prev      int
}

// augment gives partition one more target without exceeding any load bound, and reports whether it
// succeeded. It searches for a shortest augmenting path: a fully loaded member moves here from
// another partition, a second member fills that vacancy, and so on, until a member with spare
// capacity fills the last vacancy.
func (p *placer) augment(partition int) bool {
	steps := []step{{partition: partition, prev: -1}}
	visited := make([]bool, p.members)
	for at := 0; at < len(steps); at++ {
		set := p.remainingTargets(steps[at])
		for _, c := range p.row(steps[at].partition) {
			if visited[c.member] || !p.zones.allows(set, c.member) {
				continue
			}
			if p.load[c.member] < p.quotas[c.member].ceiling {
				p.applyPath(steps, at, c.member)
				return true
			}

			visited[c.member] = true
			for other := range p.partitions {
				if slices.Contains(p.targets[other], c.member) && !pathContains(steps, at, other) {
					steps = append(steps, step{partition: other, member: c.member, prev: at})
				}
			}
		}
	}

	return false
}

// pathContains reports whether the path that ends at steps[at] includes partition.
func pathContains(steps []step, at, partition int) bool {
	for ; at >= 0; at = steps[at].prev {
		if steps[at].partition == partition {
			return true
		}
	}
	return false
}

// remainingTargets returns the targets of the step's partition without the member that the step
// moves away.
func (p *placer) remainingTargets(s step) []uint16 {
	set := slices.Clone(p.targets[s.partition])
	if s.prev >= 0 {
		set = slices.DeleteFunc(set, func(member uint16) bool { return member == s.member })
	}
	return set
}

// applyPath performs the moves of the path that ends at steps[at], with member filling the last
// vacancy.
func (p *placer) applyPath(steps []step, at int, member uint16) {
	for at >= 0 {
		s := steps[at]
		if s.prev >= 0 {
			p.remove(s.partition, s.member)
		}
		p.add(s.partition, member)
		member, at = s.member, s.prev
	}
}

// overload gives partition the best-ranked member that the zone rules allow, even if that exceeds
// the member's load bound. A path that respects all bounds always exists, but augment tries each
// member only once and could miss it.
func (p *placer) overload(partition int) {
	for _, c := range p.row(partition) {
		if p.zones.allows(p.targets[partition], c.member) {
			p.add(partition, c.member)
			return
		}
	}

	// This is unreachable, because a set of too few targets can always be extended. See zoneRules.
	panic("ring: no eligible member for a partition that needs another target")
}

// raiseToFloors moves partitions to members whose load is below their floor. It takes them from
// members above their fair share if possible, and otherwise from any member above its floor.
func (p *placer) raiseToFloors() {
	aboveShare := func(q quota) int { return int(q.share>>shareBits) + 1 }
	aboveFloor := func(q quota) int { return q.floor + 1 }

	for member := range p.quotas {
		for _, minDonorLoad := range []func(quota) int{aboveShare, aboveFloor} {
			for p.load[member] < p.quotas[member].floor && p.takeOverPartition(uint16(member), minDonorLoad) {
			}
		}
	}
}

// takeOverPartition moves one partition to member. It picks the member's best-ranked partition that
// has a replaceable target with a load of at least minDonorLoad. If several targets qualify, it
// replaces the worst-ranked one. It reports whether it found such a partition.
func (p *placer) takeOverPartition(member uint16, minDonorLoad func(quota) int) bool {
	var best candidate
	partition := -1
	donor := uint16(0)
	for at := range p.partitions {
		row := p.row(at)
		position := slices.IndexFunc(row, func(c candidate) bool { return c.member == member })
		if partition >= 0 && row[position].compare(best) > 0 || slices.Contains(p.targets[at], member) {
			continue
		}

		if from, ok := p.findDonor(at, member, minDonorLoad); ok {
			best = row[position]
			partition = at
			donor = from
		}
	}

	if partition < 0 {
		return false
	}

	p.remove(partition, donor)
	p.add(partition, member)
	return true
}

// findDonor returns the worst-ranked target of partition that member can replace.
func (p *placer) findDonor(partition int, member uint16, minDonorLoad func(quota) int) (uint16, bool) {
	row := p.row(partition)
	for at := len(row) - 1; at >= 0; at-- {
		target := row[at].member
		if !slices.Contains(p.targets[partition], target) || p.load[target] < minDonorLoad(p.quotas[target]) {
			continue
		}
		if p.zones.allows(p.remainingTargets(step{partition: partition, member: target}), member) {
			return target, true
		}
	}

	return 0, false
}

// zoneRules holds the rules for spreading a partition's replicas over the zones of the non-draining
// members. A zone holds at most maxPerZone replicas, and at most maxFullZones zones hold that many.
// The replicas therefore lie in min(N, zones) distinct zones. If there are fewer than N zones,
// their replica counts differ by at most one, unless a zone has too few members.
//
// While a member has no zone, the layout is incomplete, and spreading over the zones named so far
// would overload their members. All members then count as one zone, so that shares depend only on
// weights, and each named zone gets a limit instead; see limitNamedZones.
//
// The member sets that satisfy these rules are the independent sets of a matroid. Any such set with
// fewer than N members can be extended, and choosing members greedily by score yields the best set.
type zoneRules struct {
	zone         []int // zone index of each member, or -1 if the member is draining
	sizes        []int // number of members in each zone
	maxPerZone   int
	maxFullZones int
	limits       []*zoneLimit // indexed by member; nil if no limit applies to the member
}

// zoneLimit is shared by the members of a named zone in an incomplete layout.
type zoneLimit struct {
	replicas int // the maximum number of replicas of one partition
}

func newZoneRules(members []Member, width int) *zoneRules {
	z := &zoneRules{zone: make([]int, len(members)), maxFullZones: width}
	z.limits = make([]*zoneLimit, len(members))
	isIncomplete := slices.ContainsFunc(members, func(m Member) bool { return m.Zone == "" && !m.Draining })
	if isIncomplete {
		z.limitNamedZones(members, width)
	}

	numbers := map[string]int{}
	for i, m := range members {
		if m.Draining {
			z.zone[i] = -1
			continue
		}

		if isIncomplete {
			m.Zone = ""
		}

		number, known := numbers[m.Zone]
		if !known {
			number = len(z.sizes)
			numbers[m.Zone] = number
			z.sizes = append(z.sizes, 0)
		}

		z.zone[i] = number
		z.sizes[number]++
	}

	// In each round, every zone with an unused member takes one more replica. Stop at the round
	// that places the last replica.
	for {
		z.maxPerZone++
		capacity := 0
		for _, size := range z.sizes {
			if size >= z.maxPerZone {
				capacity++
			}
		}

		if capacity >= z.maxFullZones {
			return z
		}
		z.maxFullZones -= capacity
	}
}

// limitNamedZones limits each named zone to the sum of its members' shares by weight, rounded up to
// whole replicas. This is the lowest limit that moves no load to other members.
func (z *zoneRules) limitNamedZones(members []Member, width int) {
	var placed []int
	var recipients []recipient
	for i, m := range members {
		if !m.Draining {
			placed = append(placed, i)
			recipients = append(recipients, recipient{weight: uint64(m.Weight), maxShare: 1})
		}
	}

	// Rounding each share down keeps a sum of exactly one replica from being rounded up to two.
	const oneReplica = 1 << 48
	sums := map[string]uint64{}
	limits := map[string]*zoneLimit{}
	for at, share := range divide(fraction{uint64(width), 1}, recipients) {
		i := placed[at]
		name := members[i].Zone
		if name == "" {
			continue
		}

		if limits[name] == nil {
			limits[name] = &zoneLimit{}
		}
		sums[name] += scale(oneReplica, share.num, share.den)
		limits[name].replicas = int((sums[name] + oneReplica - 1) / oneReplica)
		z.limits[i] = limits[name]
	}
}

// allows reports whether member i may be added to set, the current targets of a partition.
func (z *zoneRules) allows(set []uint16, i uint16) bool {
	zone := z.zone[i]
	if zone < 0 {
		return false
	}

	sameZone, sameLimit := 0, 0
	for _, member := range set {
		if member == i {
			return false
		}
		if z.zone[member] == zone {
			sameZone++
		}
		if z.limits[member] == z.limits[i] {
			sameLimit++
		}
	}

	if limit := z.limits[i]; limit != nil && sameLimit >= limit.replicas {
		return false
	}
	return sameZone+1 < z.maxPerZone || sameZone+1 == z.maxPerZone && z.fullZones(set) < z.maxFullZones
}

// fullZones returns the number of zones that have maxPerZone members in set.
func (z *zoneRules) fullZones(set []uint16) int {
	full := 0
	for at, member := range set {
		sameZone := 1
		for _, earlier := range set[:at] {
			if z.zone[earlier] == z.zone[member] {
				sameZone++
			}
		}
		if sameZone == z.maxPerZone {
			full++
		}
	}

	return full
}

// quotas returns each member's quota and score rate. The fair shares divide the min(N, nodes)
// replicas of every partition by weight, subject to the zone rules and to at most one replica of a
// partition per member.
func (z *zoneRules) quotas(partitions, width int, members []Member) ([]quota, []uint64) {
	quotas := make([]quota, len(members))
	rates := make([]uint64, len(members))
	var weights uint64
	for zone, share := range divide(fraction{uint64(width), 1}, z.zoneRecipients(members)) {
		zoneMembers := z.membersOf(zone)
		recipients := make([]recipient, len(zoneMembers))
		for at, i := range zoneMembers {
			recipients[at] = recipient{weight: uint64(members[i].Weight), maxShare: 1}
			weights += recipients[at].weight
		}

		for at, f := range divide(share, recipients) {
			i := zoneMembers[at]
			quotas[i] = newQuota(partitions, f, members[i].slot())
			rates[i] = f.rate()
		}
	}

	z.setDrainingRates(rates, weights, members)
	return quotas, rates
}

// zoneRecipients returns each zone's weight and its minimum and maximum number of replicas of a
// partition.
func (z *zoneRules) zoneRecipients(members []Member) []recipient {
	recipients := make([]recipient, len(z.sizes))
	for zone, size := range z.sizes {
		recipients[zone].minShare = uint64(min(size, z.maxPerZone-1))
		recipients[zone].maxShare = uint64(min(size, z.maxPerZone))
	}

	for i, zone := range z.zone {
		if zone >= 0 {
			recipients[zone].weight += uint64(members[i].Weight)
		}
	}
	return recipients
}

// membersOf returns the indexes of the members in zone.
func (z *zoneRules) membersOf(zone int) []int {
	members := make([]int, 0, z.sizes[zone])
	for i, of := range z.zone {
		if of == zone {
			members = append(members, i)
		}
	}
	return members
}

// setDrainingRates sets the score rate of each draining member in proportion to its weight, using
// the average rate per unit of weight of the other members.
func (z *zoneRules) setDrainingRates(rates []uint64, weights uint64, members []Member) {
	var sum uint64
	for _, rate := range rates {
		sum += rate
	}

	if sum == 0 {
		sum, weights = maxLog, MaxWeight
	}

	for i, zone := range z.zone {
		if zone < 0 {
			rates[i] = scale(sum, uint64(members[i].Weight), weights)
		}
	}
}
