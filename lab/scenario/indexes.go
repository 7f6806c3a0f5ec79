package scenario

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"starling/lab/fault"
	"starling/lab/oracle"
)

// Documents is the bucket that [Indexing] describes.
const Documents = "documents"

// The indexes of the bucket [Documents]. An [IndexChange] adds and drops ByRank, and the others
// exist from the start.
var (
	ByGroup = oracle.Index{Name: "by_group", Fields: [2]oracle.Field{oracle.Group, oracle.Rank}}
	ByTag   = oracle.Index{Name: "by_tag", Fields: [2]oracle.Field{oracle.Tags, oracle.Rank}}
	ByLabel = oracle.Index{Name: "by_label", Fields: [2]oracle.Field{oracle.Tags, oracle.Labels}}
	ByRank  = oracle.Index{Name: "by_rank", Fields: [2]oracle.Field{oracle.Rank, oracle.Tags}}
)

// Indexing describes the bucket [Documents] and its clients. The zero value means that there is no
// such bucket. With linked sites, the queriers run at all sites, and all else at the first.
type Indexing struct {
	Mode oracle.Mode
	// Initial is the number of documents that are written when the run begins, and never change.
	Initial int
	Writers []Writer
	// Queriers holds the mean pause of each client that queries.
	Queriers []time.Duration
	Changes  []IndexChange
}

// A Writer changes, renews and deletes documents that no other client writes.
type Writer struct {
	Level oracle.Level
	Every time.Duration
}

// An IndexChange is a command that an operator sends once, and that a fault may make fail.
type IndexChange struct {
	At   time.Duration
	Kind IndexChangeKind
}

// IndexChangeKind is the effect of an [IndexChange].
type IndexChangeKind string

// The changes of indexes.
const (
	AddIndex   IndexChangeKind = "add"         // adds ByRank
	DropIndex  IndexChangeKind = "drop"        // drops ByRank
	DropBucket IndexChangeKind = "drop-bucket" // fills another bucket with indexes, and drops it
)

var (
	indexChangeKinds = []IndexChangeKind{AddIndex, DropIndex, DropBucket}
	indexedModes     = []oracle.Mode{oracle.SiblingsMode, oracle.LWWMode, oracle.MapMode, oracle.LinearizableMode}
)

// HasIndexes reports whether the scenario has the bucket [Documents].
func (s Scenario) HasIndexes() bool { return s.Indexing.Mode != "" }

// String formats x as lines of a scenario file.
func (x Indexing) String() string {
	if x.Mode == "" {
		return ""
	}

	var b strings.Builder
	fmt.Fprintf(&b, "documents %d %s\n", x.Initial, x.Mode)
	for _, w := range x.Writers {
		fmt.Fprintf(&b, "writer %s every %v\n", w.Level, w.Every)
	}
	for _, every := range x.Queriers {
		fmt.Fprintln(&b, "querier every", every)
	}
	for _, c := range x.Changes {
		fmt.Fprintf(&b, "index at %v %s\n", c.At, c.Kind)
	}
	return b.String()
}

func (s Scenario) validateIndexing() error {
	x := s.Indexing
	isInvalidWriter := func(w Writer) bool { return !s.Allows(w.Level) || w.Every <= 0 }
	isInvalidChange := func(c IndexChange) bool { return !slices.Contains(indexChangeKinds, c.Kind) || c.At < 0 }

	switch {
	case x.Mode == "" && len(x.Writers)+len(x.Queriers)+len(x.Changes) == 0:
		return nil
	case !slices.Contains(indexedModes, x.Mode):
		return fmt.Errorf(`indexes require a line such as "documents 20 map", with one of the modes %v`, indexedModes)
	case x.Mode == oracle.LinearizableMode && (s.Link != nil || s.Count(fault.Rollback) > 0):
		return errors.New("linearizable documents exclude a link and the fault rollback")
	case slices.ContainsFunc(x.Writers, isInvalidWriter):
		return fmt.Errorf("with these faults a writer needs one of the levels %v, and a positive pause", s.levels())
	case len(x.Queriers) > 0 && slices.Min(x.Queriers) <= 0:
		return errors.New("the pause of a querier must be positive")
	case slices.ContainsFunc(x.Changes, isInvalidChange):
		return fmt.Errorf("a change of an index must be one of %v, and its time must not be negative", indexChangeKinds)
	}

	return nil
}

// generateIndexing adds the bucket [Documents] to half of the scenarios, in one of the given modes.
func (s *Scenario) generateIndexing(modes ...oracle.Mode) {
	rng := rand.New(rand.NewPCG(s.Seed, 20))
	if rng.IntN(2) == 0 {
		return
	}

	s.Indexing = Indexing{
		Mode:     pick(rng, modes...),
		Initial:  pick(rng, 4, 12, 24),
		Writers:  []Writer{{oracle.Strict, 150 * ms}, {pick(rng, s.levels()...), 300 * ms}},
		Queriers: []time.Duration{400 * ms},
	}

	// A build takes almost no virtual time, so a fault interrupts it only if they begin together.
	for _, kind := range []IndexChangeKind{AddIndex, DropIndex, AddIndex, DropBucket}[:rng.IntN(5)] {
		at := RandomDuration(rng, 0, s.For)
		if len(s.Faults) > 0 && rng.IntN(2) == 0 {
			at = max(0, pick(rng, s.Faults...).At+RandomDuration(rng, -20*ms, 20*ms))
		}
		s.Indexing.Changes = append(s.Indexing.Changes, IndexChange{at.Round(ms), kind})
	}

	if s.validateIndexing() != nil {
		s.Indexing.Mode = pick(rng, oracle.SiblingsMode, oracle.LWWMode, oracle.MapMode)
	}
}

// maxTerm is the largest number in the indexed fields of a document. It is small, so that most
// queries have several pages, and many documents have equal terms.
const maxTerm = 5

func randomTerm(rng *rand.Rand) int { return 1 + rng.IntN(maxTerm) }

// randomTerms returns n distinct terms.
func randomTerms(rng *rand.Rand, n int) []int {
	terms := rng.Perm(maxTerm)[:n]
	for i := range terms {
		terms[i]++
	}
	return terms
}

// RandomDocument returns a document without an ID. It may lack a group, or have no tags or labels.
func RandomDocument(rng *rand.Rand) oracle.Document {
	labels := []oracle.Label{}
	for _, term := range randomTerms(rng, rng.IntN(3)) {
		labels = append(labels, oracle.NewLabel(term))
	}

	return oracle.Document{
		Labels: labels,
		Group:  rng.IntN(maxTerm + 1),
		Rank:   randomTerm(rng),
		Color:  randomTerm(rng),
		Tags:   randomTerms(rng, rng.IntN(4)),
	}
}

// RandomQuery returns a query of the given index.
func RandomQuery(rng *rand.Rand, index oracle.Index) oracle.Query {
	q := oracle.Query{
		Index:         index,
		Reverse:       rng.IntN(2) == 0,
		Limit:         pick(rng, 1, 2, 3, 5, 8, 100),
		AllowsPartial: rng.IntN(3) == 0,
	}

	for _, most := range []int{3, 1}[:pick(rng, 0, 1, 1, 1, 2)] {
		q.Equal = append(q.Equal, randomTerms(rng, 1+rng.IntN(most)))
	}

	add := func(conditions *[]oracle.Condition, field oracle.Field, operators ...string) {
		if rng.IntN(3) == 0 {
			c := oracle.Condition{Field: field, Operator: pick(rng, operators...), Value: randomTerm(rng)}
			*conditions = append(*conditions, c)
		}
	}

	if len(q.Equal) < len(index.Fields) && index.Fields[len(q.Equal)] == oracle.Labels {
		add(&q.Bounds, oracle.Labels, "prefix")
	}
	if len(q.Equal) < len(index.Fields) && q.Bounds == nil {
		add(&q.Bounds, index.Fields[len(q.Equal)], ">", ">=")
		add(&q.Bounds, index.Fields[len(q.Equal)], "<", "<=")
	}
	add(&q.Where, oracle.Color, "=", "!=", "<", ">=")
	if rng.IntN(6) == 0 {
		q.Where = append(q.Where, oracle.Condition{Field: oracle.Group, Operator: "exists", Value: rng.IntN(2)})
	}
	return q
}
