package httpapi

import (
	"context"
	"errors"
	"net/http"
	"strings"

	"starling/client"
	"starling/coordinator"
	"starling/gossip/state"
	"starling/ring"
	"starling/server/link"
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

func bucketDocument(r bucket.Record) client.Bucket {
	p := r.Properties
	b := client.Bucket{
		Name:          r.Name,
		Declared:      r.Declared,
		RefusesWrites: r.RefusesWrites,
		Incarnation:   r.Incarnation,
		PeerCluster:   link.PeerCluster(r),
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

			PartitionDelimiter: p.PartitionDelimiter,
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

// dropBucket deletes all keys in a bucket and resets its properties. The response lists the members
// that have not confirmed the drop yet.
func (s *Server) dropBucket(w http.ResponseWriter, r *http.Request) *problem {
	name, p := s.bucketToChange(r)
	if p != nil {
		return p
	}

	record := s.opts.Cluster.Map().Buckets.Find(name)
	if p := checkConfirm(r, name, "This request cannot be undone"+ifLinked(record, "ends the link with")); p != nil {
		return p
	}
	if r.ContentLength != 0 {
		return badBody("A DELETE request must not have a body.")
	}

	known, pending, p := s.changeBucket(r, name, func(g bucket.Registry) (bucket.Record, *problem) {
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

var errChangeRefused = errors.New("httpapi: the change of the bucket was refused")

// changeBucket applies change to one bucket. It returns the new record and the names of the members
// that did not confirm it in time. The change continues even if the client disconnects.
func (s *Server) changeBucket(
	r *http.Request, name string, change func(g bucket.Registry) (bucket.Record, *problem),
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

	var refusal *problem
	all, missing, err := s.opts.Buckets.ChangeBuckets(ctx, func(g bucket.Registry) (bucket.Registry, error) {
		var next bucket.Record
		switch next, refusal = change(g); {
		case refusal != nil:
			return g, errChangeRefused
		case next == g.Find(name):
			return g, nil
		}
		return g.With(next)
	})

	switch {
	case errors.Is(err, errChangeRefused):
		return known, nil, refusal
	case err != nil:
		return known, nil, s.changeProblem(err, "GET the bucket to check.")
	}

	return all.Find(name), nodeNames(s.opts.Cluster.Map(), missing), nil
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

// kindDropped does not have the status 409, after which clients repeat a read-modify-write.
var kindDropped = &problemKind{422, "bucket-dropped", "The bucket was dropped", false}

// checkWritable rejects the operation o if it is a write, and the bucket refuses writes after a
// drop. It must precede the checks that depend on the bucket's mode, whose advice would mislead.
func (b *bucketInfo) checkWritable(o op) *problem {
	if err := b.record.CheckWritable(); err != nil && o.isWrite() {
		return kindDropped.new("The " + err.Error() + ". Nothing was written.")
	}
	return nil
}

// interruptedByDrop converts [bucket.ErrDropped] for a write that began before the drop. A reader,
// a backup or a linked site may have received that write.
func interruptedByDrop(err error) *problem {
	return &problem{
		kind:         kindDropped,
		detail:       "The " + err.Error() + ". The write may have been applied just before the drop.",
		maybeApplied: new(true),
	}
}

// retryAfterDrop reports whether a request that failed with err should be retried because its
// bucket was dropped concurrently. If so, it points q at the bucket's new incarnation and decodes
// the client's context token again. A token issued for the new incarnation remains valid, and a
// token for the dropped one yields an empty context.
func (s *Server) retryAfterDrop(q *keyRequest, err error) bool {
	if !errors.Is(err, replica.ErrGone) || !s.resolveBucket(q) {
		return false
	}
	q.openedToken, _ = q.openToken(q.op, q.key, q.token) // without a token, the context is nil
	return true
}

// view holds the values of a key that are returned to a client, after expiry and conflict
// resolution.
type view struct {
	datatype.View
	// dots identifies the versions in Live. A merged value has a single dot that represents all of
	// its parts.
	dots []version.Dot
	// basis is sent with the context. It may be nil.
	basis *object.Basis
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
		return view{View: datatype.View{Live: o.Siblings, Context: o.Vector}, dots: dotsOf(o.Siblings)}
	}

	m := b.record.Properties.Mode
	nowMS := s.opts.Now().UnixMilli()
	v := view{View: datatype.Read(m, o, nowMS)}
	v.dots = dotsOf(v.Live)
	if m == datatype.Siblings {
		v.basis = o.Basis(v.Context)
	}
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
		return kindInvalidValue.newf(
			"The value is not valid for a bucket with conflicts=%s: %s. Nothing was written.",
			m, reason)
	}

	return nil
}

// consistency returns the consistency settings of the request, using the bucket's defaults for
// those that the request does not specify.
func (q *keyRequest) consistency() coordinator.Consistency {
	return q.params.consistency.WithBucketDefaults(q.record.Properties)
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
	return int(min(int64(s.opts.MaxObjectBytes)*3/2, s.opts.Admission.MaxBytes()))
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
