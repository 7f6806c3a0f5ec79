package httpapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/http"
	"slices"
	"strings"
	"time"

	"starling/client"
	"starling/coordinator"
	"starling/gossip/state"
	"starling/internal/words"
	"starling/ring"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/datatype/crdt"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

// bucketRoute is the route of a bucket's properties.
const bucketRoute = "/v1/buckets/{bucket}"

// Buckets modifies the cluster's bucket registry.
type Buckets interface {
	// ChangeBuckets applies change to the current registry, persists the result on this node, and
	// returns it. change must not modify its argument and may be called several times. An error
	// from change is returned unwrapped. The new registry is then sent to every other member.
	// pending lists the members that did not confirm it within two seconds; they receive it later.
	//
	// A change that starts a new incarnation can also fail with [bucket.ErrNoQuorum] or
	// [bucket.ErrNotEmpty], in which case it never takes effect, or with [bucket.ErrUnconfirmed].
	ChangeBuckets(
		ctx context.Context, change func(bucket.Registry) (bucket.Registry, error),
	) (known bucket.Registry, pending []ring.NodeID, err error)
	// AcceptLoss accepts that the latest writes to some keys may be lost, and makes those keys
	// available again. It returns the number of affected partitions and the members that have not
	// confirmed the change.
	AcceptLoss(ctx context.Context) (partitions int, pending []ring.NodeID, err error)
}

// kindMode is the problem kind for an unsupported change of a bucket's conflict mode.
var kindMode = problemKind{409, "conflicts-differ", "The bucket has a different conflict mode", false}

// modeError reports an attempt to change a declared bucket to an incompatible mode.
type modeError struct{ from, to datatype.Mode }

func (e *modeError) Error() string {
	return fmt.Sprintf("cannot change conflicts=%s to %s", e.from, e.to)
}

// areCompatible reports whether data written in mode a can be read in mode b. The siblings and LWW
// modes both store values unchanged. Every other mode has its own format.
func areCompatible(a, b datatype.Mode) bool {
	plain := func(m datatype.Mode) bool { return m == datatype.Siblings || m == datatype.LWW }
	return a == b || plain(a) && plain(b)
}

func bucketDocument(r bucket.Record) client.Bucket {
	p := r.Properties
	b := client.Bucket{
		Name:        r.Name,
		Declared:    r.Declared,
		Incarnation: r.Incarnation,
		Properties: client.BucketProperties{
			Conflicts:     p.Mode.String(),
			Consistency:   client.Level(p.Level),
			R:             int(p.R),
			W:             int(p.W),
			TTL:           p.TTL,
			MaxSiblings:   int(p.MaxSiblings),
			MaxValueBytes: int64(p.MaxValueBytes),
			Sloppy:        new(p.IsSloppy()),
			Changes:       p.Changes,
		},
	}

	if p.MultiBatch {
		b.Properties.Multi = multiBatch
	}
	if p.Level == "" {
		b.Properties.Consistency = client.Level(defaultLevel)
	}
	return b
}

// getBucket returns a bucket's properties. It succeeds for any valid name, because an undeclared
// bucket has the default properties.
func (s *Server) getBucket(w http.ResponseWriter, r *http.Request) *problem {
	name, p := parseBucketPath(r.URL, "/v1/buckets/", "")
	if p != nil {
		return p
	}
	if err := s.opts.Guard.CheckBucket(&adminRequestOf(r).Caller, name); err != nil {
		return authProblem(err)
	}
	if s.opts.Cluster.View() == nil {
		return s.notReady(opAdmin)
	}

	return respondNoStore(w, bucketDocument(s.opts.Cluster.Map().Buckets.Find(name)))
}

// putBucket replaces all of a bucket's properties. Omitted properties are reset to their defaults.
func (s *Server) putBucket(w http.ResponseWriter, r *http.Request) *problem {
	name, p := s.bucketToChange(r)
	if p != nil {
		return p
	}

	properties, named, p := readProperties(w, r, int(s.opts.Cluster.Map().Settings.Replicas))
	if p != nil {
		return p
	}
	properties = s.opts.Cluster.Map().Buckets.Find(name).KeepingFeed(properties)

	// Require confirmation, because an HTTP client that normalizes paths turns a PUT of the key
	// ".." into a PUT of its bucket. If the value happened to be valid properties, it would
	// reconfigure a bucket that is in use.
	const reason = "This request replaces all properties of a bucket that may be in use " +
		"and resets the properties that it omits"
	if p := checkConfirm(r, name, reason); p != nil {
		if !named || r.URL.Query().Has("confirm") || !s.isHarmlessDeclaration(r.Context(), name, properties) {
			return p
		}
	}

	if old := s.opts.Cluster.Map().Buckets.Find(name); properties.Mode == datatype.Linearizable && !old.Declared {
		if p := s.checkCanBecomeLinearizable(r.Context(), old); p != nil {
			return p
		}
	}

	changed := false
	known, pending, p := s.changeBucket(r, name, func(g bucket.Registry) (bucket.Record, error) {
		old := g.Find(name)
		changed = false
		switch {
		case old.Declared && !areCompatible(old.Properties.Mode, properties.Mode):
			return old, &modeError{old.Properties.Mode, properties.Mode}
		case old.Declared && old.Properties == properties:
			return old, nil
		}

		changed = true
		return g.Declare(name, properties, s.opts.Self), nil
	})
	if p != nil {
		return p
	}

	// Applications may declare their buckets on every start, so log only real changes.
	if changed {
		s.opts.Logger.Info("declared bucket", "bucket", name, "from", r.RemoteAddr)
		s.recordBucketAction(r, "declared", name)
	}

	doc := bucketDocument(known)
	doc.Pending = pending
	return respondNoStore(w, doc)
}

// isHarmlessDeclaration reports whether a bucket already has the given properties, or is undeclared
// and has no keys. It reports false if the keys cannot be listed.
func (s *Server) isHarmlessDeclaration(ctx context.Context, name string, properties bucket.Properties) bool {
	old := s.opts.Cluster.Map().Buckets.Find(name)
	switch {
	case old.Declared:
		// A change between incompatible modes is rejected later, with a more helpful error.
		return old.Properties == properties || !areCompatible(old.Properties.Mode, properties.Mode)
	case properties.Mode == datatype.Linearizable:
		return true // checkCanBecomeLinearizable checks that the bucket is empty.
	}

	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()

	empty, err := coordinator.IsBucketEmpty(ctx, s.opts.Lists.List, old.StoredName(), coordinator.LevelQuorum)
	// Another client may have declared the same properties and written a key during the listing.
	current := s.opts.Cluster.Map().Buckets.Find(name)
	return err == nil && empty || current.Declared && current.Properties == properties
}

// dropBucket deletes all keys in a bucket and resets its properties. The response lists the members
// that have not confirmed the drop yet.
func (s *Server) dropBucket(w http.ResponseWriter, r *http.Request) *problem {
	name, p := s.bucketToChange(r)
	if p != nil {
		return p
	}
	if r.ContentLength != 0 {
		return badBody("A DELETE request must not have a body.")
	}

	known, pending, p := s.changeBucket(r, name, func(g bucket.Registry) (bucket.Record, error) {
		return g.Drop(name, s.opts.Self), nil
	})
	if p != nil {
		return p
	}

	s.opts.Logger.Info("dropped bucket",
		"bucket", name, "incarnation", known.Incarnation, "pending", pending, "from", r.RemoteAddr)
	s.recordBucketAction(r, "dropped", name)
	w.Header()["Cache-Control"] = noStore
	if len(pending) == 0 {
		w.WriteHeader(http.StatusNoContent)
		return nil
	}

	writeJSON(w, http.StatusOK, client.DroppedDocument{Pending: pending})
	return nil
}

// bucketToChange checks that the request can modify a bucket, and returns the bucket's name.
func (s *Server) bucketToChange(r *http.Request) (string, *problem) {
	name, p := parseBucketPath(r.URL, "/v1/buckets/", "")
	switch {
	case p != nil:
		return "", p
	case s.opts.Cluster.View() == nil:
		return "", s.notReady(opAdmin)
	}
	return name, nil
}

// changeBucket applies change to one bucket. It returns the new record and the names of the members
// that did not confirm it in time. The change continues even if the client disconnects.
func (s *Server) changeBucket(
	r *http.Request, name string, change func(g bucket.Registry) (bucket.Record, error),
) (known bucket.Record, pending []string, _ *problem) {
	done, p := s.acquireFanOut()
	if p != nil {
		return known, nil, p
	}
	defer done()

	if _, err := s.opts.WaitAfterPause(r.Context()); err != nil {
		return known, nil, s.problemOf(err, true, state.Map{})
	}

	// The probe phase and the prepare phase each get one timeout.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), 2*changeTimeout)
	defer cancel()

	all, missing, err := s.opts.Buckets.ChangeBuckets(ctx, func(g bucket.Registry) (bucket.Registry, error) {
		is, err := change(g)
		if err != nil || is == g.Find(name) {
			return g, err
		}
		return g.With(is)
	})

	var mode *modeError
	switch {
	case errors.As(err, &mode):
		return known, nil, &problem{
			kind: &kindMode,
			detail: fmt.Sprintf(
				"The bucket %s has conflicts=%s, and its data cannot be read as %s. To change other properties, "+
					"specify conflicts=%[2]s as well. "+
					"Drop the bucket only if you need a different mode and can discard its keys. Nothing changed.",
				name, mode.from, mode.to),
		}
	case err != nil:
		return known, nil, s.changeProblem(err, "GET the bucket to check.")
	}

	return all.Find(name), nodeNames(s.opts.Cluster.Map(), missing), nil
}

// defaultLevel is the consistency level used when neither the request nor the bucket specifies one.
var defaultLevel = coordinator.LevelQuorum.String()

// propertyScope holds the cluster settings needed to validate bucket properties.
type propertyScope struct {
	replicas int // the replication factor, N
}

// propertySpec describes one JSON property of a bucket. set parses the value, or returns an error
// that describes the valid values. set is not called for null, which selects the default.
type propertySpec struct {
	name string
	set  func(c *propertyScope, p *bucket.Properties, value json.RawMessage) error
}

var propertySpecs = []propertySpec{
	{"conflicts", setMode},
	{"consistency", setBucketLevel},
	{
		"r",
		setCount(func(p *bucket.Properties) *uint32 { return &p.R }, func(c *propertyScope) uint64 {
			return uint64(c.replicas)
		}),
	},
	{
		"w",
		setCount(func(p *bucket.Properties) *uint32 { return &p.W }, func(c *propertyScope) uint64 {
			return uint64(c.replicas)
		}),
	},
	{"sloppy", setBucketSloppy},
	{"ttl", setBucketTTL},
	{
		"max_siblings",
		setCount(func(p *bucket.Properties) *uint32 { return &p.MaxSiblings }, func(*propertyScope) uint64 {
			return bucket.MaxSiblings
		}),
	},
	{"max_value_bytes", setMaxValueBytes},
	{"changes", setBucketChanges},
	{"multi", setBucketMulti},
}

// readProperties parses the body of a bucket declaration. An empty body is treated as an empty
// object. Unknown and duplicate properties are rejected. hasProperties reports whether the body
// contains at least one property.
func readProperties(
	w http.ResponseWriter, r *http.Request, replicas int,
) (p bucket.Properties, hasProperties bool, _ *problem) {
	hint := "Valid properties: " + strings.Join(propertyNames(), ", ") + "."
	values, problem := readObject(w, r, maxFieldsBytes, hint)
	if problem != nil {
		return p, false, problem
	}

	scope := &propertyScope{replicas: replicas}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if problem := scope.decode(&p, name, values[name]); problem != nil {
			return p, false, problem
		}
	}

	if p.Mode == datatype.Linearizable &&
		(p.Level != "" && p.Level != defaultLevel || p.R != 0 || p.W != 0 || p.MaxSiblings != 0 || p.IsSloppy()) {
		return p, false, badBody(
			"A linearizable bucket always uses a majority and stores one value per key. " +
				"Omit consistency, r, w, sloppy and max_siblings.")
	}
	if p.MultiBatch && p.Mode != datatype.Linearizable && p.Mode != datatype.Redis {
		return p, false, badBody(
			"The property multi applies only to Redis clients. Omit it, or set conflicts to linearizable or redis.")
	}

	return p, len(values) > 0, nil
}

// decode sets the property of p that has the given name.
func (c *propertyScope) decode(p *bucket.Properties, name string, value json.RawMessage) *problem {
	i := slices.IndexFunc(propertySpecs, func(s propertySpec) bool { return s.name == name })
	if i < 0 {
		return badBody(unknownPropertyText(truncate(name)))
	}
	if string(value) == "null" {
		return nil
	}
	if err := propertySpecs[i].set(c, p, value); err != nil {
		return badBody(fmt.Sprintf("The property %q cannot be %s: %s.", name, truncate(string(value)), err))
	}

	return nil
}

func unknownPropertyText(name string) string {
	text := fmt.Sprintf("Unknown property %q.", name)
	names := propertyNames()
	lower := strings.ToLower(name)
	if suggestion := words.Nearest(lower, names); words.IsMisspelling(lower, suggestion) {
		text += fmt.Sprintf(" Did you mean %q?", suggestion)
	}
	return text + " Valid properties: " + strings.Join(names, ", ") + "."
}

func propertyNames() []string {
	names := make([]string, len(propertySpecs))
	for i := range propertySpecs {
		names[i] = propertySpecs[i].name
	}
	return names
}

// errNotString is returned when a string property has a value of another JSON type.
var errNotString = errors.New("must be a string, or null for the default")

func setMode(_ *propertyScope, p *bucket.Properties, value json.RawMessage) error {
	var text string
	if json.Unmarshal(value, &text) != nil {
		return errNotString
	}

	mode, err := datatype.ParseMode(text)
	if err != nil {
		return errors.New("must be one of " + strings.Join(datatype.ModeNames(), ", "))
	}

	p.Mode = mode
	return nil
}

func setBucketLevel(c *propertyScope, p *bucket.Properties, value json.RawMessage) error {
	var text string
	if json.Unmarshal(value, &text) != nil {
		return errNotString
	}

	level, err := coordinator.ParseLevel(text)
	switch {
	case err != nil || level == coordinator.LevelAny:
		return errors.New("must be one, two, three, quorum or all (any can only be set per request)")
	case level == coordinator.LevelTwo && c.replicas < 2 || level == coordinator.LevelThree && c.replicas < 3:
		return fmt.Errorf("this cluster stores only %s of each key", words.Count(c.replicas, "replica"))
	}

	p.Level = text
	return nil
}

func setBucketSloppy(_ *propertyScope, p *bucket.Properties, value json.RawMessage) error {
	var sloppy bool
	if json.Unmarshal(value, &sloppy) != nil {
		return errors.New("must be true, false, or null for the default")
	}

	p.Sloppy = bucket.SloppyFalse
	if sloppy {
		p.Sloppy = bucket.SloppyTrue
	}
	return nil
}

// setCount returns a setter for an integer property that ranges from 1 to limit.
func setCount(
	field func(*bucket.Properties) *uint32, limit func(*propertyScope) uint64,
) func(*propertyScope, *bucket.Properties, json.RawMessage) error {
	return func(c *propertyScope, p *bucket.Properties, value json.RawMessage) error {
		n, err := parsePositiveInt(value, min(limit(c), math.MaxUint32))
		*field(p) = uint32(n)
		return err
	}
}

func setMaxValueBytes(_ *propertyScope, p *bucket.Properties, value json.RawMessage) (err error) {
	p.MaxValueBytes, err = parsePositiveInt(value, bucket.MaxValueBytes)
	return err
}

func parsePositiveInt(value json.RawMessage, limit uint64) (n uint64, err error) {
	if json.Unmarshal(value, &n) != nil || n < 1 || n > limit {
		return 0, fmt.Errorf("must be an integer from 1 to %d, or null for the default", limit)
	}
	return n, nil
}

func setBucketTTL(_ *propertyScope, p *bucket.Properties, value json.RawMessage) error {
	var text string
	if json.Unmarshal(value, &text) != nil {
		return errNotString
	}

	d, err := words.ParseDuration(text)
	if err != nil || d < bucket.MinTTL || d > maxTTL {
		return fmt.Errorf("must be a duration from %s to %s, such as 1h or 30d, or null for no expiry",
			words.DurationLimit(bucket.MinTTL), words.DurationLimit(maxTTL))
	}

	p.TTL = d
	return nil
}

// multiBatch is the only value of the property multi.
const multiBatch = "batch"

func setBucketMulti(_ *propertyScope, p *bucket.Properties, value json.RawMessage) error {
	var mode string
	if json.Unmarshal(value, &mode) != nil || mode != multiBatch {
		return errors.New(`must be "batch", or null to refuse Redis transactions over several keys`)
	}
	p.MultiBatch = true
	return nil
}

func setBucketChanges(_ *propertyScope, p *bucket.Properties, value json.RawMessage) error {
	var text string
	_ = json.Unmarshal(value, &text) // A value of another type, such as true, gets the error below.
	d, err := words.ParseDuration(text)
	if err != nil || d < bucket.MinChanges || d > bucket.MaxChanges {
		return fmt.Errorf(
			`must be the time for which changes are kept, from %s to %s, such as "24h" or "7d", `+
				`or null for no change feed`,
			words.DurationLimit(bucket.MinChanges), words.DurationLimit(bucket.MaxChanges))
	}

	p.Changes = d
	return nil
}

// bucketInfo describes the bucket of a request. Clients refer to a bucket by name, but each
// incarnation of the bucket stores its objects under a different stored name. This package
// translates between the two.
type bucketInfo struct {
	// record is the bucket's entry in the cluster map, including its properties. stored is the
	// bucket's name in the store.
	record bucket.Record
	stored string
}

// resolveBucket looks up the request's bucket in the current cluster map. It reports whether the
// stored name has changed since the previous lookup.
func (s *Server) resolveBucket(q *keyRequest) (changed bool) {
	before := q.stored
	q.cluster = s.opts.Cluster.Map()
	q.record = q.cluster.Buckets.Find(q.bucket)
	q.stored = q.record.StoredName()
	return q.stored != before
}

// retryAfterDrop reports whether a request that failed with err should be retried because its
// bucket was dropped concurrently. If so, it points q at the bucket's new incarnation and decodes
// the client's context token again. A token issued for the new incarnation remains valid, and a
// token for the dropped one yields an empty context.
func (s *Server) retryAfterDrop(q *keyRequest, err error) bool {
	if !errors.Is(err, replica.ErrGone) || !s.resolveBucket(q) {
		return false
	}
	q.context, _ = q.openToken(q.key, q.token) // without a token, the context is nil
	return true
}

// view holds the values of a key that are returned to a client, after expiry and conflict
// resolution.
type view struct {
	datatype.View
	// dots identifies the versions in Live. A merged value has a single dot that represents all of
	// its parts.
	dots []version.Dot
}

// typedView is like view, but returns a map in its typed form if typed is true. In the other modes,
// typed has no effect.
func (s *Server) typedView(b *bucketInfo, o object.Object, typed bool) view {
	v := s.view(b, o)
	if typed && b.record.Properties.Mode == datatype.Map {
		v.View = datatype.ReadTypedMap(o, s.opts.Now().UnixMilli())
		v.dots = append(v.dots, version.Dot{Seq: 1}) // The two forms need different ETags.
	}
	return v
}

// view returns the values of o to send to a client. It omits expired values and resolves siblings
// according to the bucket's conflict mode.
func (s *Server) view(b *bucketInfo, o object.Object) view {
	if b.isLinearizable() { // The key's owners have already checked for expiry.
		return view{datatype.View{Live: o.Siblings, Context: o.Vector}, dotsOf(o.Siblings)}
	}

	m := b.record.Properties.Mode
	nowMS := s.opts.Now().UnixMilli()
	v := view{View: datatype.Read(m, o, nowMS)}
	v.dots = dotsOf(v.Live)
	return v
}

// storesValuesVerbatim reports whether a read returns a value exactly as it was written. If not,
// the response to a put has no ETag, because the ETag would describe a merged value that the client
// has not seen.
func (b *bucketInfo) storesValuesVerbatim() bool {
	return !b.record.Properties.Mode.Type().MergesValues()
}

// checkValue rejects a value that is not valid for the bucket's mode.
func (b *bucketInfo) checkValue(value []byte) *problem {
	m := b.record.Properties.Mode
	if err := m.Type().Check(value); err != nil {
		// The prefix only repeats the title.
		reason := strings.TrimPrefix(errorText(err), errorText(datatype.ErrModeMismatch)+": ")
		return &problem{
			kind: &kindInvalidValue,
			detail: fmt.Sprintf(
				"The value is not valid for a bucket with conflicts=%s: %s. Nothing was written.",
				m, reason),
		}
	}

	return nil
}

// consistency returns the consistency settings of the request, using the bucket's defaults for
// those that the request does not specify.
func (q *keyRequest) consistency() coordinator.Consistency {
	return q.params.consistency.WithBucketDefaults(q.record.Properties)
}

// expiresMS returns the expiry time of a value written now, in Unix milliseconds, or 0 if the value
// never expires. A ttl of 0 selects the bucket's default. It fails if the node cannot determine the
// current time.
func (s *Server) expiresMS(ctx context.Context, q *keyRequest, ttl time.Duration) (int64, error) {
	if ttl == 0 {
		ttl = q.record.Properties.TTL
	}
	if ttl == 0 {
		return 0, nil
	}

	start, err := s.opts.TTLStart(ctx)
	return start.Add(ttl).UnixMilli(), err
}

// valueLimit returns the maximum value size in bytes, which is the smaller of the node's limit and
// the bucket's limit.
func (s *Server) valueLimit(q *keyRequest) int {
	limit := s.opts.MaxValueBytes
	if bucketLimit := q.record.Properties.MaxValueBytes; bucketLimit > 0 && bucketLimit < uint64(limit) {
		limit = int(bucketLimit)
	}
	return limit
}

// bodyLimit returns the maximum body size of a put in bytes. This is valueLimit, except for a set
// or hash in a bucket with conflicts=redis. Redis clients can grow those up to the object size
// limit, and it must be possible to import them again after an export. Their limit includes room
// for base64, and the key's owner enforces the exact limit on the stored object. The same applies
// to the typed form of a map.
func (s *Server) bodyLimit(q *keyRequest, contentType string) int {
	mode := q.record.Properties.Mode
	if (mode != datatype.Redis || !crdt.IsDocument(contentType)) &&
		(mode != datatype.Map || !datatype.IsTypedMap(contentType)) {
		return s.valueLimit(q)
	}
	return int(min(int64(s.opts.MaxObjectBytes)*3/2, s.opts.MaxInflightBytes))
}

// checkValueSize rejects a value that exceeds bodyLimit, or a hash with a field that exceeds
// valueLimit.
func (s *Server) checkValueSize(q *keyRequest, sib *object.Sibling) *problem {
	limit := s.valueLimit(q)
	if len(sib.Value) <= limit {
		return nil
	}

	if maxBody := s.bodyLimit(q, sib.ContentType); len(sib.Value) > maxBody {
		return tooLarge(maxBody)
	}
	if crdt.MaxValueSize(sib.ContentType, sib.Value) > limit {
		return tooLarge(limit)
	}
	return nil
}
