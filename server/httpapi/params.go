package httpapi

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"starling/coordinator"
	"starling/internal/words"
	"starling/server/httpapi/internal/metrics"
	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
	"starling/store/datatype"
)

// Limits on the durations in a request.
const (
	minTimeout = time.Millisecond
	minTTL     = time.Millisecond
)

// params are the query parameters of a key request.
type params struct {
	consistency coordinator.Consistency
	timeout     time.Duration
	wait        time.Duration // how long a read waits for a change; 0 if it does not wait
	expiryRequest
	// typed is true if a listing or batch returns maps in their typed form.
	typed bool
	// writeBack is the level at which the gets of a batch write their results back. It is
	// LevelDefault if they do not.
	writeBack coordinator.Level
	// hasCounts is true if r, w, pr or pw was specified.
	hasCounts bool
	// requiresMode is true if the request is valid only for the mode that the bucket had on
	// arrival.
	requiresMode bool
}

// label returns the request's consistency label for metrics. level is the effective consistency
// level, which is used unless the request specified explicit replica counts.
func (p *params) label(level coordinator.Level) int {
	switch {
	case p.hasCounts:
		return metrics.LabelNumbers
	case level == coordinator.LevelDefault:
		return int(coordinator.LevelQuorum)
	default:
		return int(level)
	}
}

// paramSpec describes a query parameter and the operations that accept it. set parses the value, or
// returns an error that describes the valid values.
type paramSpec struct {
	name string
	ops  op.Set
	set  func(c *paramScope, p *params, value string) error
}

// paramScope holds the information needed to validate a request's parameters.
type paramScope struct {
	op op.Kind
	// replicas is the replication factor, N.
	replicas   int
	maxTimeout time.Duration
	// bucket is the bucket's name, and mode is its conflict mode.
	bucket string
	mode   datatype.Mode
	// readsFirst is true for a DELETE without a context, which reads the key before writing the
	// tombstone.
	readsFirst bool
	// list receives the parameters of a request for a range of keys.
	list *listParams
}

var (
	getOps   = op.SetOf(op.Get, op.Head)
	putOp    = op.SetOf(op.Put)
	editOps  = op.SetOf(op.Add, op.Patch)
	ttlOps   = putOp | editOps
	readOps  = getOps | op.SetOf(op.Delete, op.Patch, op.Batch, op.DeletePrefix)
	writeOps = ttlOps | op.SetOf(op.Delete, op.Batch, op.DeletePrefix)
	// A listing accepts no parameters that concern fallbacks, because it does not use them.
	listOp     = op.SetOf(op.List)
	scanOp     = op.SetOf(op.Scan)
	listOps    = listOp | scanOp
	prefixOp   = op.SetOf(op.DeletePrefix)
	feedOp     = op.SetOf(op.Changes)
	transactOp = op.SetOf(op.Transaction)
	spanOps    = listOp | prefixOp
	rangeOps   = listOps | prefixOp | feedOp
	typedOps   = op.SetOf(op.Batch, op.Changes, op.Query) | listOps
	// strictOps read all partitions, and only from their owners.
	strictOps = listOps | op.SetOf(op.Query, op.CountEntries)
)

var paramSpecs = []paramSpec{
	{"prefix", rangeOps, func(c *paramScope, _ *params, v string) error { return setKey(&c.list.prefix, v) }},
	{"after", spanOps, func(c *paramScope, _ *params, v string) error { return c.setBound(&c.list.span.After, v) }},
	{"before", spanOps, func(c *paramScope, _ *params, v string) error { return c.setBound(&c.list.span.Before, v) }},
	{"reverse", listOp, func(c *paramScope, _ *params, v string) error { return setBool(&c.list.span.Reverse, v) }},
	{"segment", scanOp, setSegment},
	{"segments", scanOp, setSegments},
	{"cursor", listOps | prefixOp, setCursor},
	{"limit", listOps, setLimit},
	{"values", listOps, setValues},
	{"fields", listOps, func(c *paramScope, _ *params, v string) error { return c.list.setFields([]byte(v)) }},
	{"where", listOps, func(c *paramScope, _ *params, v string) error { return c.list.setWhere([]byte(v)) }},
	{"partial", listOps, func(c *paramScope, _ *params, v string) error { return setBool(&c.list.allowsPartial, v) }},
	{"confirm", prefixOp, func(*paramScope, *params, string) error { return nil }}, // See wire.CheckConfirm.
	{"dry_run", prefixOp, func(c *paramScope, _ *params, v string) error { return setBool(&c.list.dryRun, v) }},
	{"since", feedOp, func(c *paramScope, _ *params, v string) error { c.list.since = v; return nil }},
	{"typed", typedOps, func(_ *paramScope, p *params, v string) error { return setBool(&p.typed, v) }},

	{"consistency", readOps | writeOps | strictOps, setConsistency},
	{"r", readOps | strictOps, setReplicas(func(p *params) *int { return &p.consistency.R })},
	{"pr", readOps, setReplicas(func(p *params) *int { return &p.consistency.PR })},
	{"w", writeOps, setReplicas(func(p *params) *int { return &p.consistency.W })},
	{"pw", writeOps, setReplicas(func(p *params) *int { return &p.consistency.PW })},
	{"sloppy", readOps | writeOps, setSloppy},
	{"timeout", readOps | writeOps | strictOps | transactOp, setTimeout},
	{"ttl", ttlOps, setTTL},
	{"initial_ttl", editOps, setInitialTTL},
	{"expires_at", putOp, setExpiresAt},
	{"wait", getOps, setWait},
	{"write_back", op.SetOf(op.Batch), setWriteBack},
	{"conflicts", readOps | writeOps | strictOps | feedOp | transactOp, setConflicts},
}

// parseParams parses the query of q into q.params and list. list is nil unless the request is for a
// range of keys, and must otherwise hold the defaults.
func (s *Server) parseParams(q *keyRequest, list *listParams) *problem.Problem {
	maxTimeout := s.opts.MaxTimeout
	if q.op == op.Add {
		maxTimeout = min(maxTimeout, maxAddTimeout)
	}

	q.params.timeout = min(s.opts.DefaultTimeout, maxTimeout)
	if q.r.URL.RawQuery == "" {
		return nil
	}

	scope := paramScope{
		op:         q.op,
		replicas:   int(q.cluster.Settings.Replicas),
		maxTimeout: maxTimeout,
		bucket:     q.bucket.Name,
		mode:       q.bucket.Mode,
		readsFirst: q.op == op.Delete && !q.hasContext,
		list:       list,
	}

	seen := 0
	for pair := range strings.SplitSeq(q.r.URL.RawQuery, "&") {
		if pair == "" {
			continue
		}

		name, value, p := wire.SplitPair(pair)
		if p != nil {
			return p
		}

		i := slices.IndexFunc(paramSpecs, func(spec paramSpec) bool { return spec.name == name })
		if i < 0 || !scope.accepts(&paramSpecs[i]) {
			return problem.BadParameter(name,
				fmt.Sprintf("Unknown parameter %q: %s accepts %s.",
					name, scope.op.Description(), scope.allowed()))
		}
		if seen&(1<<i) != 0 {
			return problem.BadParameter(name, fmt.Sprintf("The parameter %q appears more than once.", name))
		}

		seen |= 1 << i
		if err := paramSpecs[i].set(&scope, &q.params, value); err != nil {
			return problem.BadParameter(name, fmt.Sprintf("Invalid %s=%q: %s.", name, problem.Truncate(value), err))
		}
	}

	return nil
}

func (s *paramScope) accepts(spec *paramSpec) bool {
	if (spec.name == "r" || spec.name == "pr") && s.op == op.Delete && !s.readsFirst {
		return false
	}
	return spec.ops.Has(s.op)
}

func (s *paramScope) allowed() string {
	var names []string
	for i := range paramSpecs {
		if s.accepts(&paramSpecs[i]) {
			names = append(names, paramSpecs[i].name)
		}
	}
	return strings.Join(names, ", ")
}

func setConsistency(c *paramScope, p *params, value string) error {
	level, err := coordinator.ParseLevel(value)
	if err != nil {
		return fmt.Errorf("must be one, two, three, quorum, all or (for writes only) any")
	}
	if level == coordinator.LevelAny && !c.op.IsWrite() {
		return fmt.Errorf("any applies only to writes; a read must use one, two, three, quorum or all")
	}
	if (level == coordinator.LevelTwo && c.replicas < 2) || (level == coordinator.LevelThree && c.replicas < 3) {
		return fmt.Errorf("this cluster stores only %s of each key", words.Count(c.replicas, "replica"))
	}

	p.consistency.Level = level
	return nil
}

func setReplicas(field func(*params) *int) func(*paramScope, *params, string) error {
	return func(c *paramScope, p *params, value string) error {
		if len(value) != 1 || value[0] < '1' || int(value[0]-'0') > c.replicas {
			return fmt.Errorf("must be an integer from 1 to %d, the number of replicas", c.replicas)
		}
		*field(p) = int(value[0] - '0')
		p.hasCounts = true
		return nil
	}
}

func setSloppy(_ *paramScope, p *params, value string) error {
	p.consistency.Strict = value == "false"
	return setBool(&p.consistency.Sloppy, value)
}

func setWriteBack(c *paramScope, p *params, value string) error {
	var parsed params
	err := setConsistency(c, &parsed, value)
	p.writeBack = parsed.consistency.Level
	return err
}

func setTimeout(c *paramScope, p *params, value string) error {
	return setDuration(&p.timeout, value, minTimeout, c.maxTimeout, "750ms")
}

// setDuration parses a duration within limits. example ends the text of the error.
func setDuration(field *time.Duration, value string, lowest, highest time.Duration, example string) error {
	d, err := words.ParseDuration(value)
	if err != nil || d < lowest || d > highest {
		return fmt.Errorf("must be a duration from %s to %s, such as %s",
			words.DurationLimit(lowest), words.DurationLimit(highest), example)
	}
	*field = d
	return nil
}

func setTTL(_ *paramScope, p *params, value string) error { return p.setLifetime(&p.ttl, value) }

func setInitialTTL(c *paramScope, p *params, value string) error {
	if c.mode != datatype.Linearizable {
		return fmt.Errorf("it requires a bucket with conflicts=linearizable, but this bucket has conflicts=%s, "+
			"in which no node can tell whether a write creates the key; use a linearizable bucket, "+
			"or use ttl and put the time window into the key's name", c.mode)
	}
	return p.setLifetime(&p.initialTTL, value)
}

// setLifetime parses a TTL into field, which is a field of p.
func (p *params) setLifetime(field *time.Duration, value string) error {
	return cmp.Or(setDuration(field, value, minTTL, wire.MaxTTL, "1h or 30d"), p.checkOneExpiry())
}

// setExpiresAt parses the expires_at parameter. It accepts times in the past, because a client that
// updates a value and preserves its expiry time may send the write just after the value has
// expired.
func setExpiresAt(_ *paramScope, p *params, value string) error {
	t, err := time.Parse(time.RFC3339, value)
	if err != nil || t.UnixMilli() <= 0 {
		return errors.New("must be an RFC 3339 timestamp after 1970, such as 2030-01-31T12:00:00Z")
	}
	p.expiresMS = t.UnixMilli()
	return p.checkOneExpiry()
}

func (p *params) checkOneExpiry() error {
	if p.ttl != 0 && p.expiresMS != 0 {
		return errors.New("ttl and expires_at cannot be used together")
	}
	if p.initialTTL != 0 && p.expiresMS != 0 {
		return errors.New("initial_ttl and expires_at cannot be used together")
	}
	if p.ttl != 0 && p.initialTTL != 0 {
		return errors.New("ttl and initial_ttl cannot be used together; " +
			"send ttl to renew the expiry with every write, or initial_ttl to set it only for a new key")
	}
	return nil
}

// setConflicts checks that the parameter matches the bucket's mode. Clients use it to assert that
// the bucket is configured as they expect.
func setConflicts(c *paramScope, p *params, value string) error {
	p.requiresMode = true

	m, err := datatype.ParseMode(value)
	switch {
	case err != nil:
		return fmt.Errorf("must match the bucket's mode, which is %s", c.mode)
	case m != c.mode:
		return fmt.Errorf("the bucket has conflicts=%s, and nothing was read or written; "+
			"if the bucket is new, declare it with \"starling bucket create %s --conflicts %s\"", c.mode, c.bucket, m)
	}
	return nil
}
