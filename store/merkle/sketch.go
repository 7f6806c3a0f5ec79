package merkle

// SketchLeaves is the maximum number of differing leaves that a pair of sketches can identify.
const SketchLeaves = 8

// Sketch is a salted summary of a tree's leaves. Comparing the sketches of two trees identifies the
// differing leaves, provided that there are few of them.
//
// Each leaf digest is treated as an element of the field of integers modulo prime. Element k of the
// sketch is the sum of digest × (i+1)^k over all non-empty leaves i. The difference between two
// sketches is therefore the Reed-Solomon syndrome of the differing leaves.
type Sketch [2 * SketchLeaves]uint32

// prime is the largest prime below 2^32. For field elements a, b and c, a*b + c fits in 64 bits.
const prime = 1<<32 - 5

// Sketch returns the tree's sketch for the given salt.
func (t *Tree) Sketch(salt uint64) (s Sketch) {
	var sums [len(s)]uint64 // cannot overflow: each sums at most Leaves terms below 2^32
	for i, leaf := range t.leaves {
		if leaf == (Node{}) {
			continue
		}
		term := uint64(leaf.Digest(salt)) % prime
		for k := range sums {
			sums[k] += term
			term = term * uint64(i+1) % prime
		}
	}

	for k := range s {
		s[k] = uint32(sums[k] % prime)
	}

	return s
}

// Diff returns, in ascending order, the indexes of the leaves in which two trees differ, given
// their sketches for the same salt. ok is false if more than [SketchLeaves] leaves differ. A
// differing leaf is missed with the probability of a [Digest] collision. Mistaking many differences
// for a few is far less likely.
func (s *Sketch) Diff(o *Sketch) (leaves []uint16, ok bool) {
	var syndrome [len(s)]uint64
	for k := range syndrome {
		syndrome[k] = subMod(uint64(s[k])%prime, uint64(o[k])%prime)
	}

	locator, n := findLocator(&syndrome)
	if n > SketchLeaves {
		return nil, false
	}

	for i := range uint16(Leaves) {
		if locator.eval(n, uint64(i+1)) == 0 {
			leaves = append(leaves, i)
		}
	}
	return leaves, len(leaves) == n
}

// polynomial holds the coefficients of a polynomial over the integers modulo prime.
type polynomial [2*SketchLeaves + 1]uint64

// eval returns the sum of c[j]·x^(n-j) for j from 0 to n.
func (p *polynomial) eval(n int, x uint64) (y uint64) {
	for _, a := range p[:n+1] {
		y = (y*x + a) % prime
	}
	return y
}

// findLocator returns the error locator polynomial c and its degree n, using the Berlekamp-Massey
// algorithm (Massey, "Shift-register synthesis and BCH decoding", 1969).
//
// c is the shortest linear recurrence that generates the syndrome: for every k >= n, the sum of
// c[j]·syndrome[k-j] for j from 0 to n is 0. If at most SketchLeaves leaves differ, n is their
// number, and the roots of c are their indexes plus one.
func findLocator(syndrome *[2 * SketchLeaves]uint64) (c polynomial, n int) {
	// prev is the value of c before n last changed, gap is the number of iterations since then, and
	// prevDiscrepancy is the discrepancy that caused that change.
	c[0] = 1
	prev := c
	gap := 1
	prevDiscrepancy := uint64(1)

	for k := range syndrome {
		var discrepancy uint64
		for j := range n + 1 {
			discrepancy = (discrepancy + c[j]*syndrome[k-j]) % prime
		}

		if discrepancy == 0 {
			gap++
			continue
		}

		saved := c
		factor := discrepancy * inverse(prevDiscrepancy) % prime
		for j := gap; j < len(c); j++ {
			c[j] = subMod(c[j], factor*prev[j-gap]%prime)
		}

		gap++
		if 2*n <= k {
			prev, prevDiscrepancy = saved, discrepancy
			n = k + 1 - n
			gap = 1
		}
	}

	return c, n
}

func subMod(a, b uint64) uint64 { return (a + prime - b) % prime }

// inverse returns the multiplicative inverse of a non-zero x, which is x^(prime-2) by Fermat's
// little theorem.
func inverse(x uint64) uint64 {
	y := uint64(1)
	for e := uint64(prime - 2); e > 0; e >>= 1 {
		if e&1 != 0 {
			y = y * x % prime
		}
		x = x * x % prime
	}
	return y
}
