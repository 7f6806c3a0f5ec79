package httpapi

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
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

// bucketRoute is the path of a bucket itself.
const bucketRoute = "/v1/buckets/{bucket}"

// Buckets changes what the cluster knows of buckets.
type Buckets interface {
	// ChangeBuckets makes of what is known of buckets what change says, durably
	// here, and returns it; an error of change is returned as it is. change is
	// given what is known now, and must not modify it. It may be called several times.
	// Then every other member is told: pending are those that have not confirmed
	// within two seconds that they obey, and learn of it later.
	//
	// A change that starts a new incarnation can also fail with [bucket.ErrNoQuorum]
	// or [bucket.ErrNotEmpty], and then never takes effect, or with [bucket.ErrUnconfirmed].
	ChangeBuckets(ctx context.Context, change func(bucket.Registry) (bucket.Registry, error)) (known bucket.Registry, pending []ring.NodeID, err error)
	// AcceptLoss makes the keys that are in doubt available again, and counts their partitions.
	AcceptLoss(ctx context.Context) (partitions int, pending []ring.NodeID, err error)
}

// kindMode is a change of how a bucket's values merge.
var kindMode = kind{409, "conflicts-differ", "The bucket resolves conflicts in another way", false}

// modeError refuses a change of a declared bucket's mode.
type modeError struct{ from, to datatype.Mode }

func (e *modeError) Error() string {
	return fmt.Sprintf("api: conflicts=%s cannot become %s", e.from, e.to)
}

// compatible: what was written under one mode can be read under the other. Both
// keep the values as they came; all others merge them, each in its own form.
func compatible(a, b datatype.Mode) bool {
	plain := func(m datatype.Mode) bool { return m == datatype.Siblings || m == datatype.LWW }
	return a == b || plain(a) && plain(b)
}

func bucketDocument(r bucket.Record) client.Bucket {
	p := r.Properties
	b := client.Bucket{Name: r.Name, Declared: r.Declared, Incarnation: r.Incarnation, Properties: client.BucketProperties{
		Conflicts: p.Mode.String(), Consistency: client.Level(p.Level), R: int(p.R), W: int(p.W), TTL: p.TTL,
		MaxSiblings: int(p.MaxSiblings), MaxValueBytes: int64(p.MaxValueBytes), Sloppy: new(p.IsSloppy()),
	}}
	if p.Level == "" {
		b.Properties.Consistency = client.Level(defaultLevel)
	}
	return b
}

// getBucket answers for every name: a bucket that nobody declared has the
// defaults.
func (s *Server) getBucket(w http.ResponseWriter, r *http.Request) *problem {
	name, p := parseBucketPath(r.URL, "/v1/buckets/", "")
	if p != nil {
		return p
	}
	if err := s.opts.Guard.CheckBucket(&visitOf(r).Caller, name); err != nil {
		return refused(err)
	}
	if s.opts.Cluster.View() == nil {
		return s.notReady(opAdmin)
	}
	return answerFresh(w, bucketDocument(s.opts.Cluster.Map().Buckets.Find(name)))
}

// putBucket gives a bucket properties, all of them: those that are not named are
// the defaults.
func (s *Server) putBucket(w http.ResponseWriter, r *http.Request) *problem {
	name, p := s.bucketToChange(r)
	if p != nil {
		return p
	}
	properties, named, p := readProperties(w, r, int(s.opts.Cluster.Map().Settings.Replicas))
	if p != nil {
		return p
	}
	// A value for the key ".." that looks like properties must not change a bucket that is in use.
	if p := checkConfirm(r, name, "This request replaces all properties of a bucket that may be in use"); p != nil {
		if !named || r.URL.Query().Has("confirm") || !s.isHarmlessDeclaration(r.Context(), name, properties) {
			return p
		}
	}
	if was := s.opts.Cluster.Map().Buckets.Find(name); properties.Mode == datatype.Linearizable && !was.Declared {
		if p := s.mayBecomeLinearizable(r.Context(), was); p != nil {
			return p
		}
	}
	changed := false
	known, pending, p := s.changeBucket(r, name, func(g bucket.Registry) (bucket.Record, error) {
		was := g.Find(name)
		switch changed = false; {
		case was.Declared && !compatible(was.Properties.Mode, properties.Mode):
			return was, &modeError{was.Properties.Mode, properties.Mode}
		case was.Declared && was.Properties == properties:
			return was, nil
		}
		changed = true
		return g.Declare(name, properties, s.opts.Self), nil
	})
	if p != nil {
		return p
	}
	if changed { // applications may declare their buckets at every start
		s.opts.Logger.Info("api: bucket declared", "bucket", name, "from", r.RemoteAddr)
		s.actedOnBucket(r, "declared", name)
	}
	doc := bucketDocument(known)
	doc.Pending = pending
	return answerFresh(w, doc)
}

// isHarmlessDeclaration reports whether a bucket already has the given properties, or is undeclared
// and has no keys. It reports false if the keys cannot be listed.
func (s *Server) isHarmlessDeclaration(ctx context.Context, name string, properties bucket.Properties) bool {
	was := s.opts.Cluster.Map().Buckets.Find(name)
	switch {
	case was.Declared:
		// A change between incompatible modes is rejected later, with a more helpful error.
		return was.Properties == properties || !compatible(was.Properties.Mode, properties.Mode)
	case properties.Mode == datatype.Linearizable, s.opts.Lists == nil:
		return true // mayBecomeLinearizable checks that the bucket is empty.
	}
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	empty, err := coordinator.Empty(ctx, s.opts.Lists.List, was.StoredName(), coordinator.LevelQuorum)
	// Another client may have declared the same properties and written a key during the listing.
	now := s.opts.Cluster.Map().Buckets.Find(name)
	return err == nil && empty || now.Declared && now.Properties == properties
}

// dropBucket makes a bucket empty, with the defaults, and says who has not heard
// of it.
func (s *Server) dropBucket(w http.ResponseWriter, r *http.Request) *problem {
	name, p := s.bucketToChange(r)
	if p != nil {
		return p
	}
	if r.ContentLength != 0 {
		return badBody("Only a PUT has a body, and a DELETE came with one.")
	}
	known, pending, p := s.changeBucket(r, name, func(g bucket.Registry) (bucket.Record, error) { return g.Drop(name, s.opts.Self), nil })
	if p != nil {
		return p
	}
	s.opts.Logger.Info("api: bucket dropped", "bucket", name, "incarnation", known.Incarnation, "pending", pending, "from", r.RemoteAddr)
	s.actedOnBucket(r, "dropped", name)
	w.Header()["Cache-Control"] = noStore
	if len(pending) == 0 {
		w.WriteHeader(http.StatusNoContent)
		return nil
	}
	writeJSON(w, http.StatusOK, client.DroppedDocument{Pending: pending})
	return nil
}

// bucketToChange is the name of a bucket that may be changed.
func (s *Server) bucketToChange(r *http.Request) (string, *problem) {
	name, p := parseBucketPath(r.URL, "/v1/buckets/", "")
	switch {
	case p != nil:
		return "", p
	case crossOrigin.Check(r) != nil:
		return "", &problem{kind: &kindOrigin, detail: "A page of another origin must not change buckets. Nothing changed."}
	case s.opts.Cluster.View() == nil:
		return "", s.notReady(opAdmin)
	case s.opts.Buckets == nil:
		return "", notOffered()
	}
	return name, nil
}

// changeBucket makes a change of one bucket, and names the members that have not
// confirmed it in time. It does not end with its caller.
func (s *Server) changeBucket(r *http.Request, name string, change func(g bucket.Registry) (bucket.Record, error)) (known bucket.Record, pending []string, _ *problem) {
	done, p := s.diagnose()
	if p != nil {
		return known, nil, p
	}
	defer done()
	if _, err := s.opts.Awake(r.Context()); err != nil {
		return known, nil, s.problemOf(err, true, state.Map{})
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), 2*changeTimeout) // to probe, and to prepare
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
		return known, nil, &problem{kind: &kindMode, detail: fmt.Sprintf(
			"The bucket %s has conflicts=%s, and what was written to it cannot be read as %s: drop the bucket first, or take another. Nothing changed.",
			name, mode.from, mode.to)}
	case err != nil:
		return known, nil, s.changeProblem(err, "a GET of the bucket says so.")
	}
	return all.Find(name), nodeNames(s.opts.Cluster.Map(), missing), nil
}

// defaultLevel is the consistency of requests that name none, in a bucket without
// one.
var defaultLevel = coordinator.LevelQuorum.String()

// propertyScope is what the bounds of properties depend on.
type propertyScope struct {
	replicas int // N
}

// propertySpec is one property of the JSON of a bucket. set is not called for
// null, which is the default. Its error says what is allowed.
type propertySpec struct {
	name string
	set  func(c *propertyScope, p *bucket.Properties, value json.RawMessage) error
}

var propertySpecs = []propertySpec{
	{"conflicts", setMode},
	{"consistency", setBucketLevel},
	{"r", setCount(func(p *bucket.Properties) *uint32 { return &p.R }, func(c *propertyScope) uint64 { return uint64(c.replicas) })},
	{"w", setCount(func(p *bucket.Properties) *uint32 { return &p.W }, func(c *propertyScope) uint64 { return uint64(c.replicas) })},
	{"sloppy", setBucketSloppy},
	{"ttl", setBucketTTL},
	{"max_siblings", setCount(func(p *bucket.Properties) *uint32 { return &p.MaxSiblings }, func(*propertyScope) uint64 { return bucket.MaxSiblings })},
	{"max_value_bytes", setMaxValueBytes},
}

// readProperties reads the body that declares a bucket; no body is an object
// without any property. What is misspelt or repeated is refused. named reports whether the body
// names at least one property.
func readProperties(w http.ResponseWriter, r *http.Request, replicas int) (p bucket.Properties, named bool, _ *problem) {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxFieldsBytes))
	var over *http.MaxBytesError
	switch {
	case errors.As(err, &over):
		return p, false, badBody(fmt.Sprintf("The body has more than %d bytes.", maxFieldsBytes))
	case err != nil:
		return p, false, badBody(fmt.Sprintf("The body ended or stalled after %s, before it was whole.", words.Count(len(body), "byte")))
	case len(body) == 0:
		return p, false, nil
	}
	d := json.NewDecoder(bytes.NewReader(body))
	scope, given := &propertyScope{replicas: replicas}, make([]bool, len(propertySpecs))
	if t, err := d.Token(); err != nil || t != json.Delim('{') {
		return p, false, noProperties()
	}
	for d.More() {
		if problem := scope.read(d, &p, given); problem != nil {
			return p, false, problem
		}
	}
	if _, err := d.Token(); err != nil { // the closing brace
		return p, false, noProperties()
	}
	if _, err := d.Token(); err != io.EOF {
		return p, false, noProperties()
	}
	if p.Mode == datatype.Linearizable && (p.Level != "" && p.Level != defaultLevel || p.R != 0 || p.W != 0 || p.MaxSiblings != 0 || p.IsSloppy()) {
		return p, false, badBody("A linearizable bucket always takes a majority and keeps one value: leave out consistency, r, w, sloppy and max_siblings.")
	}
	return p, slices.Contains(given, true), nil
}

// read reads one property and its value.
func (c *propertyScope) read(d *json.Decoder, p *bucket.Properties, given []bool) *problem {
	t, err := d.Token()
	if err != nil {
		return noProperties()
	}
	name, _ := t.(string) // names are strings, or there is an error
	i := slices.IndexFunc(propertySpecs, func(s propertySpec) bool { return s.name == name })
	switch {
	case i < 0:
		return badBody(noProperty(clip(name)))
	case given[i]:
		return badBody(fmt.Sprintf("The property %q is given twice.", name))
	}
	given[i] = true
	var value json.RawMessage
	if err := d.Decode(&value); err != nil {
		return noProperties()
	}
	if string(value) == "null" {
		return nil
	}
	if err := propertySpecs[i].set(c, p, value); err != nil {
		return badBody(fmt.Sprintf("%q is %s: %s.", name, clip(string(value)), err))
	}
	return nil
}

func noProperty(name string) string {
	text, names := fmt.Sprintf("There is no property %q.", name), propertyNames()
	lower := strings.ToLower(name)
	if likely := words.Nearest(lower, names); words.IsMisspelling(lower, likely) {
		text += fmt.Sprintf(" Did you mean %q?", likely)
	}
	return text + " Allowed are " + strings.Join(names, ", ") + "."
}

func noProperties() *problem {
	return badBody("The body must be one JSON object with properties among " + strings.Join(propertyNames(), ", ") + ", or empty.")
}

func propertyNames() []string {
	names := make([]string, len(propertySpecs))
	for i := range propertySpecs {
		names[i] = propertySpecs[i].name
	}
	return names
}

// errText is the error of a property that is a text.
var errText = errors.New("it must be a string, or null for the default")

func setMode(_ *propertyScope, p *bucket.Properties, value json.RawMessage) error {
	var text string
	if json.Unmarshal(value, &text) != nil {
		return errText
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
		return errText
	}
	level, err := coordinator.ParseLevel(text)
	switch {
	case err != nil || level == coordinator.LevelAny:
		return errors.New("allowed are one, two, three, quorum and all; any is for single requests")
	case level == coordinator.LevelTwo && c.replicas < 2 || level == coordinator.LevelThree && c.replicas < 3:
		return fmt.Errorf("this cluster keeps no more than %s of a key", words.Count(c.replicas, "replica"))
	}
	p.Level = text
	return nil
}

func setBucketSloppy(_ *propertyScope, p *bucket.Properties, value json.RawMessage) error {
	var sloppy bool
	if json.Unmarshal(value, &sloppy) != nil {
		return errors.New("it must be true, false, or null for the default")
	}
	p.Sloppy = bucket.SloppyFalse
	if sloppy {
		p.Sloppy = bucket.SloppyTrue
	}
	return nil
}

// setCount sets a number from 1 to a bound.
func setCount(field func(*bucket.Properties) *uint32, most func(*propertyScope) uint64) func(*propertyScope, *bucket.Properties, json.RawMessage) error {
	return func(c *propertyScope, p *bucket.Properties, value json.RawMessage) error {
		n, err := wholeNumber(value, min(most(c), math.MaxUint32))
		*field(p) = uint32(n)
		return err
	}
}

func setMaxValueBytes(_ *propertyScope, p *bucket.Properties, value json.RawMessage) (err error) {
	p.MaxValueBytes, err = wholeNumber(value, bucket.MaxValueBytes)
	return err
}

func wholeNumber(value json.RawMessage, most uint64) (n uint64, err error) {
	if json.Unmarshal(value, &n) != nil || n < 1 || n > most {
		return 0, fmt.Errorf("a whole number from 1 to %d, or null for the default", most)
	}
	return n, nil
}

func setBucketTTL(_ *propertyScope, p *bucket.Properties, value json.RawMessage) error {
	var text string
	if json.Unmarshal(value, &text) != nil {
		return errText
	}
	d, err := time.ParseDuration(text)
	if err != nil || d < bucket.MinTTL || d > maxTTL {
		return fmt.Errorf("a duration from %s to %s, such as 1h, or null for none", client.FormatDuration(bucket.MinTTL), client.FormatDuration(maxTTL))
	}
	p.TTL = d
	return nil
}

// inBucket is what a request knows of its bucket. Callers name a bucket; the
// objects of each incarnation of it are stored under a name of its own, which
// this package alone looks up.
type inBucket struct {
	// record is what the cluster map has of the bucket, its properties among
	// that; stored is the name in the store.
	record bucket.Record
	stored string
}

// lookUp finds the request's bucket in the cluster map as it is now, and reports
// whether the stored name is another than before.
func (s *Server) lookUp(q *keyRequest) (changed bool) {
	before := q.stored
	q.cluster = s.opts.Cluster.Map()
	q.record = q.cluster.Buckets.Find(q.bucket)
	q.stored = q.record.StoredName()
	return q.stored != before
}

// moved reports whether a request that failed with err is to be carried out once
// more, because its bucket was dropped and goes on under another name. The caller's
// context is opened again: it is empty if it belongs to the dropped incarnation, but it
// may come from a node that already knew the new one.
func (s *Server) moved(q *keyRequest, err error) bool {
	if !errors.Is(err, replica.ErrGone) || !s.lookUp(q) {
		return false
	}
	q.context, _ = q.openToken(q.key, q.token) // without a token, the context is nil
	return true
}

// view is what a reader of a key sees.
type view struct {
	datatype.View
	// made are the versions of Live: that of a merged value stands for all its parts.
	made []version.Dot
}

// view is that of a key in the bucket, now.
func (s *Server) view(b *inBucket, o object.Object) view {
	if b.linearizable() { // its owners have decided whether it has expired
		return view{datatype.View{Live: o.Siblings}, dotsOf(o.Siblings)}
	}
	m, nowMS := b.record.Properties.Mode, s.opts.Now().UnixMilli()
	v := view{View: datatype.Read(m, o, nowMS)}
	v.made = dotsOf(v.Live)
	return v
}

// keeps reports whether a value that was put is read as it was written. If not,
// the answer to the put has no ETag: the writer does not have what that is of.
func (b *inBucket) keeps() bool { return !b.record.Properties.Mode.Type().MergesValues() }

// unfit refuses a value that does not fit the bucket's mode.
func (b *inBucket) unfit(value []byte) *problem {
	m := b.record.Properties.Mode
	if err := m.Type().Check(value); err != nil {
		why := strings.TrimPrefix(plainText(err), plainText(datatype.ErrUnfit)+": ") // which is the title
		return &problem{kind: &kindUnfit, detail: fmt.Sprintf("The bucket has conflicts=%s: %s. Nothing was written.", m, why)}
	}
	return nil
}

// consistency is what the request asks for, and where it names no level and no
// number, what its bucket has.
func (q *keyRequest) consistency() coordinator.Consistency {
	return q.params.consistency.In(q.record.Properties)
}

// expiresMS returns when a value that is written now expires, in Unix milliseconds, or 0 if it never
// does. A ttl of 0 selects the bucket's default. It fails if the node does not know the time.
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

// valueLimit is the most bytes that a value may have: the node's bound, or the
// bucket's where that is less.
func (s *Server) valueLimit(q *keyRequest) int {
	limit := s.opts.MaxValueBytes
	if own := q.record.Properties.MaxValueBytes; own > 0 && own < uint64(limit) {
		limit = int(own)
	}
	return limit
}

// bodyLimit is the most bytes that a put may bring. It is valueLimit but for a set or hash of mode
// redis: Redis clients can grow that to the size of an object, and its export must fit back in.
// Here it has room for base64; the owner holds what is stored to the exact bound.
func (s *Server) bodyLimit(q *keyRequest, contentType string) int {
	if q.record.Properties.Mode != datatype.Redis || !crdt.IsDocument(contentType) {
		return s.valueLimit(q)
	}
	return int(min(int64(s.opts.MaxObjectBytes)*3/2, s.opts.MaxInflightBytes))
}

// oversized refuses a value beyond bodyLimit, or a hash with a field beyond valueLimit.
func (s *Server) oversized(q *keyRequest, sib *object.Sibling) *problem {
	limit := s.valueLimit(q)
	if len(sib.Value) <= limit {
		return nil
	}
	if most := s.bodyLimit(q, sib.ContentType); len(sib.Value) > most {
		return tooLarge(most)
	}
	if crdt.Longest(sib.ContentType, sib.Value) > limit {
		return tooLarge(limit)
	}
	return nil
}
