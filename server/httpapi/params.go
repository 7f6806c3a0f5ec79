package httpapi

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"starling/coordinator"
	"starling/internal/words"
	"starling/store/datatype"
)

// Limits on the durations in a request.
const (
	minTimeout = time.Millisecond
	minTTL     = time.Millisecond
	maxTTL     = 10 * 365 * 24 * time.Hour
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
}

// label returns the request's consistency label for metrics. level is the effective consistency
// level, which is used unless the request specified explicit replica counts.
func (p *params) label(level coordinator.Level) int {
	switch {
	case p.hasCounts:
		return labelNumbers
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
	ops  opSet
	set  func(c *paramScope, p *params, value string) error
}

// paramScope holds the information needed to validate a request's parameters.
type paramScope struct {
	op op
	// replicas is the replication factor, N.
	replicas   int
	maxTimeout time.Duration
	// mode is the bucket's conflict mode.
	mode datatype.Mode
	// readsFirst is true for a DELETE without a context, which reads the key before writing the
	// tombstone.
	readsFirst bool
	// list receives the parameters of a request for a range of keys.
	list *listParams
}

var (
	getOps   = opSetOf(opGet, opHead)
	putOp    = opSetOf(opPut)
	ttlOps   = opSetOf(opPut, opAdd, opPatch)
	readOps  = getOps | opSetOf(opDelete, opPatch, opBatch, opDeletePrefix)
	writeOps = ttlOps | opSetOf(opDelete, opBatch, opDeletePrefix)
	// A listing accepts no parameters that concern fallbacks, because it does not use them.
	listOp   = opSetOf(opList)
	prefixOp = opSetOf(opDeletePrefix)
	feedOp   = opSetOf(opChanges)
	pagedOps = listOp | prefixOp
	typedOps = opSetOf(opBatch, opList, opChanges)
)

var paramSpecs = []paramSpec{
	{"prefix", pagedOps | feedOp, func(c *paramScope, _ *params, v string) error { return setKey(&c.list.prefix, v) }},
	{"after", pagedOps, func(c *paramScope, _ *params, v string) error { return setKey(&c.list.span.After, v) }},
	{"before", listOp, func(c *paramScope, _ *params, v string) error { return setKey(&c.list.span.Before, v) }},
	{"reverse", listOp, func(c *paramScope, _ *params, v string) error { return setBool(&c.list.span.Reverse, v) }},
	{"limit", listOp, setLimit},
	{"values", listOp, func(c *paramScope, _ *params, v string) error { return setBool(&c.list.values, v) }},
	{"confirm", prefixOp, func(*paramScope, *params, string) error { return nil }}, // See checkConfirm.
	{"dry_run", prefixOp, func(c *paramScope, _ *params, v string) error { return setBool(&c.list.dryRun, v) }},
	{"since", feedOp, func(c *paramScope, _ *params, v string) error { c.list.since = v; return nil }},
	{"typed", typedOps, func(_ *paramScope, p *params, v string) error { return setBool(&p.typed, v) }},

	{"consistency", readOps | writeOps | listOp, setConsistency},
	{"r", readOps | listOp, setReplicas(func(p *params) *int { return &p.consistency.R })},
	{"pr", readOps, setReplicas(func(p *params) *int { return &p.consistency.PR })},
	{"w", writeOps, setReplicas(func(p *params) *int { return &p.consistency.W })},
	{"pw", writeOps, setReplicas(func(p *params) *int { return &p.consistency.PW })},
	{"sloppy", readOps | writeOps, setSloppy},
	{"timeout", readOps | writeOps | listOp, setTimeout},
	{"ttl", ttlOps, setTTL},
	{"expires_at", putOp, setExpiresAt},
	{"wait", getOps, setWait},
	{"write_back", opSetOf(opBatch), setWriteBack},
	{"conflicts", readOps | writeOps, setConflicts},
}

// parseParams parses the query of q into q.params and list. list is nil unless the request is for a
// range of keys, and must otherwise hold the defaults.
func (s *Server) parseParams(q *keyRequest, list *listParams) *problem {
	maxTimeout := s.opts.MaxTimeout
	if q.op == opAdd {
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
		mode:       q.record.Properties.Mode,
		readsFirst: q.op == opDelete && !q.hasContext,
		list:       list,
	}

	seen := 0
	for pair := range strings.SplitSeq(q.r.URL.RawQuery, "&") {
		if pair == "" {
			continue
		}

		name, value, p := splitPair(pair)
		if p != nil {
			return p
		}

		if name == "previous" {
			return badParameter(name, "The parameter previous no longer exists, because lww buckets keep no "+
				"overwritten values. Use a siblings bucket to keep concurrent writes, or a backup for older values.")
		}

		i := slices.IndexFunc(paramSpecs, func(spec paramSpec) bool { return spec.name == name })
		if i < 0 || !scope.accepts(&paramSpecs[i]) {
			return badParameter(name,
				fmt.Sprintf("Unknown parameter %q: %s accepts %s.",
					name, scope.op.description(), scope.allowed()))
		}
		if seen&(1<<i) != 0 {
			return badParameter(name, fmt.Sprintf("The parameter %q appears more than once.", name))
		}

		seen |= 1 << i
		if err := paramSpecs[i].set(&scope, &q.params, value); err != nil {
			return badParameter(name, fmt.Sprintf("Invalid %s=%q: %s.", name, truncate(value), err))
		}
	}

	return nil
}

// splitPair splits name=value and percent-decodes both parts.
func splitPair(pair string) (name, value string, _ *problem) {
	name, value, _ = strings.Cut(pair, "=")
	if !strings.ContainsAny(pair, "%+;") {
		return truncate(name), value, nil
	}

	decodedName, err := url.QueryUnescape(name)
	if err != nil || strings.Contains(pair, ";") {
		return "", "", badParameter(truncate(name), fmt.Sprintf(
			"The query part %q is malformed. Parameters must be percent-encoded name=value pairs separated by &.",
			truncate(pair)))
	}

	value, err = url.QueryUnescape(value)
	if err != nil {
		return "", "", badParameter(truncate(decodedName),
			fmt.Sprintf("The value of %q is not percent-encoded correctly.", truncate(decodedName)))
	}
	return truncate(decodedName), value, nil
}

// truncate shortens client input that is quoted in a response.
func truncate(s string) string {
	if len(s) > 64 {
		return s[:64] + "…"
	}
	return s
}

func (c *paramScope) accepts(spec *paramSpec) bool {
	if (spec.name == "r" || spec.name == "pr") && c.op == opDelete && !c.readsFirst {
		return false
	}
	return spec.ops.has(c.op)
}

func (c *paramScope) allowed() string {
	var names []string
	for i := range paramSpecs {
		if c.accepts(&paramSpecs[i]) {
			names = append(names, paramSpecs[i].name)
		}
	}
	return strings.Join(names, ", ")
}

// description returns the operation's name for use in messages, such as "a GET".
func (o op) description() string {
	switch o {
	case opAdd:
		return "an increment"
	case opList:
		return "a listing"
	case opDeletePrefix:
		return "a delete by prefix"
	case opChanges:
		return "a change feed"
	}

	return "a " + strings.ToUpper(o.String())
}

func setConsistency(c *paramScope, p *params, value string) error {
	level, err := coordinator.ParseLevel(value)
	if err != nil {
		return fmt.Errorf("must be one, two, three, quorum, all or (for writes only) any")
	}
	if level == coordinator.LevelAny && !c.op.isWrite() {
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
	if value != "true" && value != "false" {
		return fmt.Errorf("must be true or false")
	}
	p.consistency.Strict = value == "false"
	p.consistency.Sloppy = value == "true"
	return nil
}

func setWriteBack(c *paramScope, p *params, value string) error {
	var parsed params
	err := setConsistency(c, &parsed, value)
	p.writeBack = parsed.consistency.Level
	return err
}

func setTimeout(c *paramScope, p *params, value string) error {
	d, err := words.ParseDuration(value)
	if err != nil || d < minTimeout || d > c.maxTimeout {
		return fmt.Errorf("must be a duration from %s to %s, such as 750ms",
			words.DurationLimit(minTimeout), words.DurationLimit(c.maxTimeout))
	}
	p.timeout = d
	return nil
}

func setTTL(_ *paramScope, p *params, value string) error {
	d, err := words.ParseDuration(value)
	if err != nil || d < minTTL || d > maxTTL {
		return fmt.Errorf("must be a duration from %s to %s, such as 1h or 30d",
			words.DurationLimit(minTTL), words.DurationLimit(maxTTL))
	}
	p.ttl = d
	return p.checkOneExpiry()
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
	return nil
}

// setConflicts checks that the parameter matches the bucket's mode. Clients use it to assert that
// the bucket is configured as they expect.
func setConflicts(c *paramScope, _ *params, value string) error {
	m, err := datatype.ParseMode(value)
	switch {
	case errors.Is(err, datatype.ErrRetiredMode):
		return err
	case err != nil:
		return fmt.Errorf("must match the bucket's mode, which is %s", c.mode)
	case m != c.mode:
		return fmt.Errorf("the bucket has conflicts=%s", c.mode)
	}
	return nil
}

// checkParams rejects query parameters that are not in known. It also rejects repeated parameters
// unless allowRepeats is true.
func checkParams(query string, known []string, allowRepeats bool) *problem {
	var seen []string
	for pair := range strings.SplitSeq(query, "&") {
		if pair == "" {
			continue
		}

		name, _, p := splitPair(pair)
		switch {
		case p != nil:
			return p
		case slices.Contains(seen, name):
			return badParameter(name, fmt.Sprintf("The parameter %q appears more than once.", name))
		case len(known) == 0:
			return badParameter(name, fmt.Sprintf("Unknown parameter %q: this resource accepts no parameters.", name))
		case !slices.Contains(known, name):
			return badParameter(name,
				fmt.Sprintf("Unknown parameter %q: this resource accepts %s.",
					name, strings.Join(known, ", ")))
		}

		if !allowRepeats {
			seen = append(seen, name)
		}
	}

	return nil
}
