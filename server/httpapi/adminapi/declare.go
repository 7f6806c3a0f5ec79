package adminapi

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"
	"uuid"

	"starling/client"
	"starling/client/admin"
	"starling/coordinator"
	"starling/coordinator/listing"
	"starling/coordinator/route"
	"starling/ring"
	"starling/server/httpapi/gate"
	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/index"
	"starling/store/object"
	"starling/store/table"
)

// A declaration is a request to set the properties of a bucket.
type declaration struct {
	values map[string]json.RawMessage
	// keepsOthers is true for a PATCH. A PUT resets the properties that it does not name.
	keepsOthers bool
	replicas    uint32
	// tableID and nowMS identify the table that the declaration creates, if any.
	tableID string
	nowMS   int64
}

// applyTo returns the properties that the bucket old has after the declaration.
func (d *declaration) applyTo(old bucket.Record) (next bucket.Properties, _ *problem.Problem) {
	if d.keepsOthers {
		// The mode that a PATCH would keep is gone, and the default may not fit the backups.
		if old.RefusesWrites && d.values["conflicts"] == nil {
			return next, problem.KindDropped.New("The " + bucket.DroppedError(old.Name).Error() + ". Nothing changed.")
		}
		next = old.Properties
	} else if old.Properties.IsTable() {
		next = bucket.TableProperties(old.Properties.Table)
	}
	if p := cmp.Or(setProperties(&next, d.values, d.replicas), d.settleTable(old, &next)); p != nil {
		return next, p
	}

	if p := checkModeChange(old, next.Mode); p != nil {
		return next, p
	}
	return old.KeepingFeed(next), checkCombination(next)
}

// checkModeChange rejects any change to the mode of a declared bucket, except from siblings to lww.
func checkModeChange(old bucket.Record, to datatype.Mode) *problem.Problem {
	from := old.Properties.Mode
	reason := "its data cannot be read as " + to.String()

	switch {
	case !old.Declared, from == to, from == datatype.Siblings && to == datatype.LWW:
		return nil
	case from == datatype.LWW && to == datatype.Siblings:
		reason = "conflicts=siblings would reveal the values that have lost to concurrent writes"
	}

	return problem.KindMode.Newf(
		"The bucket %s has conflicts=%s, and %s. To change only other properties, use PATCH or "+
			`"starling bucket update". For a different mode, export the keys and import them into `+
			"another bucket, or drop the bucket if you do not need its keys. Nothing changed.",
		old.Name, from, reason)
}

// declareBucket handles a PUT or PATCH of a bucket.
func (api *API) declareBucket(w http.ResponseWriter, r *http.Request) *problem.Problem {
	name, p := api.bucketToChange(r)
	if p != nil {
		return p
	}

	cluster := api.node.Cluster.Map()
	d := declaration{keepsOthers: r.Method == http.MethodPatch, replicas: uint32(cluster.Settings.Replicas)}
	d.tableID, d.nowMS = uuid.New().String(), api.node.Now().UnixMilli()
	hint := "Valid properties: " + strings.Join(propertyNames(), ", ") + "."
	if d.values, p = wire.ReadObject(w, r, wire.MaxFieldsBytes+table.MaxDefinitionBytes, hint); p != nil {
		return p
	}
	if p := api.checkDeclaration(r, &d, cluster.Buckets.Find(name)); p != nil {
		return p
	}

	known, pending, changed, p := api.declareUntilItHolds(r, name, &d)
	if p != nil {
		return p
	}

	// Applications may declare their buckets on every start, so log only real changes.
	if changed {
		api.node.Logger.Info("declared bucket", "bucket", name, "from", r.RemoteAddr)
		api.recordBucketAction(r, "declared", name)
	}

	doc := bucketDocument(known)
	doc.Pending = pending
	return wire.RespondNoStore(w, doc)
}

// maxDeclarations limits how often a request declares its bucket. Of concurrent changes to the
// indexes, at least one holds in each round.
const maxDeclarations = 4 * index.MaxIndexes

// declareUntilItHolds applies d to a bucket, and reports whether that has changed the bucket.
//
// A merge keeps the mode and the set of indexes of only one of two concurrent declarations. A
// change ends with an exchange of cluster maps with all members, so the request that has lost
// learns of that. It applies its indexes again on top of the others, or reports the other mode.
func (api *API) declareUntilItHolds(
	r *http.Request, name string, d *declaration,
) (known bucket.Record, pending []string, changed bool, p *problem.Problem) {
	// The declaration is applied again, because another request may have changed the bucket since.
	declare := func(g bucket.Registry) (bucket.Record, *problem.Problem) {
		old := g.Find(name)
		next, p := d.applyTo(old)
		if old.Declared && old.Properties == next {
			return old, p
		}
		changed = true
		return g.Declare(name, next, api.node.Self), p
	}

	for round := range maxDeclarations {
		if known, pending, p = api.changeBucket(r, name, declare); p != nil {
			if round > 0 {
				p.Detail = strings.TrimSuffix(p.Detail, " Nothing changed.") + overtakenText
				p.MaybeApplied = new(true)
			}
			return known, nil, changed, p
		}

		merged := api.node.Cluster.Map().Buckets.Find(name)
		if merged.Incarnation != known.Incarnation { // The bucket was dropped afterwards.
			return known, pending, changed, nil
		}

		next, invalid := d.applyTo(merged)
		hasLostIndexes := d.values["indexes"] != nil && (invalid != nil || next.Indexes != merged.Properties.Indexes)
		hasLostMode := d.values["conflicts"] != nil && checkModeChange(known, merged.Properties.Mode) != nil
		if !hasLostIndexes && !hasLostMode {
			return known, pending, changed, nil
		}
	}

	p = problem.KindOverloaded.New("Other requests keep changing the same indexes." + overtakenText)
	p.MaybeApplied = new(true)
	return known, nil, changed, p
}

const overtakenText = " A concurrent request has replaced the mode or the indexes that this request had declared. " +
	"Its other properties may have been applied."

// checkDeclaration validates a declaration, and performs the checks that read the bucket's keys.
func (api *API) checkDeclaration(r *http.Request, d *declaration, old bucket.Record) *problem.Problem {
	next, p := d.applyTo(old)
	if p != nil {
		return p
	}

	// Require confirmation, because an HTTP client that normalizes paths turns a write to the key
	// ".." into a write to its bucket. If the value happened to be valid properties, it would
	// reconfigure a bucket that is in use.
	reason := "This request replaces all properties of a bucket that may be in use " +
		"and resets the properties that it omits"
	if d.keepsOthers {
		reason = "This request changes the properties of a bucket that may be in use"
	}
	if p := wire.CheckConfirm(r, old.Name, reason); p != nil {
		if len(d.values) == 0 || r.URL.Query().Has("confirm") {
			return p
		}

		switch isHarmless, err := api.isHarmlessDeclaration(r.Context(), old, next); {
		case err != nil:
			p = api.problemOf(err)
			p.Detail = fmt.Sprintf("The node could not list the bucket %s to check that it is unused. "+
				"Try again, or add ?confirm=%[1]s to skip this check. Nothing changed.", old.Name)
			return p
		case !isHarmless:
			return p
		}
	}

	switch {
	case old.Properties.NeedsNewIncarnation(next):
		return api.checkEmpty(r.Context(), old, next)
	case old.Declared:
	case next.Mode.Type().MergesValues():
		return api.checkNoExpiredSiblings(r.Context(), old, next.Mode)
	}
	return nil
}

// isHarmlessDeclaration reports whether a bucket already has the properties next, or is undeclared
// and has no keys. It returns an error if the keys cannot be listed.
func (api *API) isHarmlessDeclaration(ctx context.Context, old bucket.Record, next bucket.Properties) (bool, error) {
	switch {
	case old.Declared:
		return old.Properties == next, nil
	case old.Properties.NeedsNewIncarnation(next):
		return true, nil // checkEmpty rejects the declaration if the bucket has keys.
	}

	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()

	empty, err := listing.IsBucketEmpty(ctx, api.node.Lists.List, old.StoredName(), coordinator.LevelQuorum)

	// Another client may have declared the same properties and written a key during the listing.
	if current := api.node.Cluster.Map().Buckets.Find(old.Name); current.Declared && current.Properties == next {
		return true, nil
	}
	return empty, err
}

// checkEmpty rejects a declaration that needs a new incarnation if the bucket has keys. The commit
// repeats the check, but suspends the bucket's writes for it.
func (api *API) checkEmpty(ctx context.Context, old bucket.Record, next bucket.Properties) *problem.Problem {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()

	empty, err := listing.IsBucketEmpty(ctx, api.node.Lists.List, old.StoredName(), coordinator.LevelQuorum)
	current := api.node.Cluster.Map()
	switch r := current.Buckets.Find(old.Name); {
	case empty, r.Declared && r != old: // A concurrent request may have made the same declaration.
		return nil
	case errors.As(err, new(*route.QuorumError)):
		err = fmt.Errorf("%w: this declaration needs every member", bucket.ErrNoQuorum)
		return api.problemOf(err)
	case err != nil:
		return api.problemOf(err)
	}

	change := "become linearizable"
	switch from, to := old.Properties.PartitionDelimiter, next.PartitionDelimiter; {
	case next.IsTable():
		change = "become a table"
	case from != "" && to == "":
		change = fmt.Sprintf("change its partition_delimiter. To keep %q, name it or use PATCH. "+
			"Removing it needs a migration", from)
	case from != to:
		change = "change its partition_delimiter"
	}

	return problem.KindMode.Newf("The bucket %s has keys, and only an empty bucket can %s. "+
		"Export it and import the data into another bucket. "+
		"Drop it only if you do not need its keys. Nothing changed.",
		old.Name, change)
}

// siblingScanTimeout limits checkNoExpiredSiblings, which lists the whole bucket.
const siblingScanTimeout = 20 * time.Second

// checkNoExpiredSiblings rejects a merging mode for a bucket in which a key has both an expired and
// a live value. A merged value expires as a whole, so the expired part would be visible again.
func (api *API) checkNoExpiredSiblings(ctx context.Context, old bucket.Record, to datatype.Mode) *problem.Problem {
	ctx, cancel := context.WithTimeout(ctx, siblingScanTimeout)
	defer cancel()

	key, checked, err := api.findExpiredSibling(ctx, old.StoredName())

	var detail string
	switch current := api.node.Cluster.Map(); {
	case current.Buckets.Find(old.Name).Declared: // A concurrent request has declared the bucket.
		return nil
	case err != nil && (checked == 0 || ctx.Err() == nil):
		return api.problemOf(err)
	case err != nil:
		detail = fmt.Sprintf("The bucket %s is too large to check that conflicts=%s would reveal no expired value. "+
			"Export the keys and import them into another bucket.", old.Name, to)
	case key != "":
		detail = fmt.Sprintf("The key %q has an expired value beside a live one, and conflicts=%s would reveal it. "+
			"Read the key, write it back with its context, and try again.", problem.Truncate(key), to)
	default:
		return nil
	}

	return problem.KindMode.New(detail + " Nothing changed.")
}

// findExpiredSibling returns the first live key that still holds an expired value, or "" if there
// is none, and the number of keys that it has checked. Without a quorum, it reads single replicas.
func (api *API) findExpiredSibling(ctx context.Context, stored string) (key string, checked int, _ error) {
	isExpired := func(v object.Sibling) bool { return !v.Tombstone && v.Expired(api.node.Now().UnixMilli()) }
	req := listing.Request{Bucket: stored, Limit: listing.MaxLimit}
	req.Consistency.Level = coordinator.LevelQuorum

	for {
		page, err := api.node.Lists.List(ctx, req)
		if _, lacksQuorum := errors.AsType[*route.QuorumError](err); lacksQuorum {
			req.Consistency.Level = coordinator.LevelOne
			page, err = api.node.Lists.List(ctx, req)
		}

		for _, e := range page.Entries {
			if slices.ContainsFunc(e.Object.Siblings, isExpired) {
				return e.Ref.Key, checked, nil
			}
			checked++
		}

		if err != nil || !page.More {
			return "", checked, err
		}
		req.After = page.Next
	}
}

// bucketRoute is the route of a bucket's properties.
const bucketRoute = "/v1/buckets/{bucket}"

// Buckets modifies the cluster's bucket registry.
type Buckets interface {
	// ChangeBuckets applies change to the current registry, persists the result on this node, and
	// returns it. change must not modify its argument and may be called several times. An error
	// from change is returned unwrapped. The new registry is then sent to every other member.
	// pending lists the members that did not confirm it within two seconds; they receive it later.
	//
	// A change that starts a new incarnation, declares a bucket or changes indexes can fail
	// with [bucket.ErrNoQuorum] or [bucket.ErrNotEmpty], in which case it never takes effect, or
	// with [bucket.ErrUnconfirmed].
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
		LinkedSites:   r.Link.PeerNames(),
		Properties: client.BucketProperties{
			Conflicts:     p.Mode.String(),
			Consistency:   client.Level(p.Level),
			R:             int(p.R),
			W:             int(p.W),
			TTL:           p.TTL,
			MaxSiblings:   int(p.MaxSiblings),
			MaxValueBytes: int64(p.MaxValueBytes),
			MaxBytes:      int64(p.MaxBytes),
			Sloppy:        new(p.IsSloppy()),
			Changes:       p.Changes,

			PartitionDelimiter: p.PartitionDelimiter,
			Indexes:            indexPointers(p.Indexes),
		},
	}

	if p.IsTable() {
		b.Properties.Table = json.RawMessage(p.Table)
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
func (api *API) getBucket(w http.ResponseWriter, r *http.Request) *problem.Problem {
	name, p := wire.ParseBucketPath(r.URL, "/v1/buckets/", "")
	if p != nil {
		return p
	}
	if err := api.node.Guard.CheckBucket(&requestOf(r).Caller, name); err != nil {
		return gate.AuthProblem(err)
	}
	if api.node.Cluster.View() == nil {
		return api.gate.NotReady(op.Admin)
	}

	record := api.node.Cluster.Map().Buckets.Find(name)
	doc := bucketDocument(record)
	doc.Quota = api.quotaDocument(r, record)

	if r.URL.Query().Has("count") {
		if doc.Usage, p = api.countBucket(r, name); p != nil {
			return p
		}
	}
	return wire.RespondNoStore(w, doc)
}

// dropBucket deletes all keys in a bucket and resets its properties. The response lists the members
// that have not confirmed the drop yet.
func (api *API) dropBucket(w http.ResponseWriter, r *http.Request) *problem.Problem {
	name, p := api.bucketToChange(r)
	if p != nil {
		return p
	}

	record := api.node.Cluster.Map().Buckets.Find(name)
	reason := "This request cannot be undone" + wire.IfLinked(record, "ends the link with")
	if p := wire.CheckConfirm(r, name, reason); p != nil {
		return p
	}
	if r.ContentLength != 0 {
		return problem.BadBody("A DELETE request must not have a body.")
	}

	known, pending, p := api.changeBucket(r, name, func(g bucket.Registry) (bucket.Record, *problem.Problem) {
		return g.Drop(name, api.node.Self), nil
	})
	if p != nil {
		return p
	}

	api.node.Logger.Info("dropped bucket",
		"bucket", name, "incarnation", known.Incarnation, "pending", pending, "from", r.RemoteAddr)
	api.recordBucketAction(r, "dropped", name)
	w.Header()["Cache-Control"] = wire.NoStore
	if len(pending) == 0 {
		w.WriteHeader(http.StatusNoContent)
		return nil
	}

	wire.WriteJSON(w, http.StatusOK, admin.DroppedDocument{Pending: pending})
	return nil
}

// bucketToChange checks that the request can modify a bucket, and returns the bucket's name.
func (api *API) bucketToChange(r *http.Request) (string, *problem.Problem) {
	name, p := wire.ParseBucketPath(r.URL, "/v1/buckets/", "")
	if p != nil {
		return "", p
	}
	return name, api.checkReady()
}

var errChangeRefused = errors.New("httpapi: the change of the bucket was refused")

// changeBucket applies change to one bucket. It returns the new record and the names of the members
// that did not confirm it in time. The change continues even if the client disconnects.
func (api *API) changeBucket(
	r *http.Request, name string, change func(g bucket.Registry) (bucket.Record, *problem.Problem),
) (known bucket.Record, pending []string, _ *problem.Problem) {
	done, p := api.acquireFanOut()
	if p != nil {
		return known, nil, p
	}
	defer done()

	if _, err := api.opts.WaitAfterPause(r.Context()); err != nil {
		return known, nil, api.gate.ProblemOf(err, true)
	}

	// The probe phase and the prepare phase each get one timeout.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), 2*changeTimeout)
	defer cancel()

	var refusal *problem.Problem
	all, missing, err := api.opts.Buckets.ChangeBuckets(ctx, func(g bucket.Registry) (bucket.Registry, error) {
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
		return known, nil, api.changeProblem(err, "GET the bucket to check.")
	}

	return all.Find(name), nodeNames(api.node.Cluster.Map(), missing), nil
}
