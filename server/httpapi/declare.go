package httpapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"starling/coordinator"
	"starling/coordinator/listing"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/object"
)

// kindMode is the problem kind for an unsupported change of a bucket's conflict mode or partition
// delimiter.
var kindMode = &problemKind{409, "conflicts-differ", "The bucket has a different conflict mode or delimiter", false}

// A declaration is a request to set the properties of a bucket.
type declaration struct {
	values map[string]json.RawMessage
	// keepsOthers is true for a PATCH. A PUT resets the properties that it does not name.
	keepsOthers bool
	replicas    uint32
}

// applyTo returns the properties that the bucket old has after the declaration.
func (d *declaration) applyTo(old bucket.Record) (next bucket.Properties, _ *problem) {
	if d.keepsOthers {
		// The mode that a PATCH would keep is gone, and the default may not fit the backups.
		if err := old.CheckWritable(); err != nil && d.values["conflicts"] == nil {
			return next, kindDropped.new("The " + err.Error() + ". Nothing changed.")
		}
		next = old.Properties
	}
	if p := setProperties(&next, d.values, d.replicas); p != nil {
		return next, p
	}

	if p := checkModeChange(old, next.Mode); p != nil {
		return next, p
	}
	return old.KeepingFeed(next), checkCombination(next)
}

// checkModeChange rejects any change to the mode of a declared bucket, except from siblings to lww.
func checkModeChange(old bucket.Record, to datatype.Mode) *problem {
	from := old.Properties.Mode
	reason := "its data cannot be read as " + to.String()

	switch {
	case !old.Declared, from == to, from == datatype.Siblings && to == datatype.LWW:
		return nil
	case from == datatype.LWW && to == datatype.Siblings:
		reason = "conflicts=siblings would reveal the values that have lost to concurrent writes"
	}

	return kindMode.newf(
		"The bucket %s has conflicts=%s, and %s. To change only other properties, use PATCH or "+
			`"starling bucket update". For a different mode, export the keys and import them into `+
			"another bucket. Nothing changed.",
		old.Name, from, reason)
}

// declareBucket handles a PUT or PATCH of a bucket.
func (s *Server) declareBucket(w http.ResponseWriter, r *http.Request) *problem {
	name, p := s.bucketToChange(r)
	if p != nil {
		return p
	}

	cluster := s.opts.Cluster.Map()
	d := declaration{keepsOthers: r.Method == http.MethodPatch, replicas: uint32(cluster.Settings.Replicas)}
	hint := "Valid properties: " + strings.Join(propertyNames(), ", ") + "."
	if d.values, p = readObject(w, r, maxFieldsBytes, hint); p != nil {
		return p
	}
	if p := s.checkDeclaration(r, &d, cluster.Buckets.Find(name)); p != nil {
		return p
	}

	// The declaration is applied again, because another request may have changed the bucket since.
	changed := false
	known, pending, p := s.changeBucket(r, name, func(g bucket.Registry) (bucket.Record, *problem) {
		old := g.Find(name)
		next, p := d.applyTo(old)
		if changed = !old.Declared || old.Properties != next; !changed {
			return old, p
		}
		return g.Declare(name, next, s.opts.Self), p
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

// checkDeclaration validates a declaration, and performs the checks that read the bucket's keys.
func (s *Server) checkDeclaration(r *http.Request, d *declaration, old bucket.Record) *problem {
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
	if p := checkConfirm(r, old.Name, reason); p != nil {
		if len(d.values) == 0 || r.URL.Query().Has("confirm") {
			return p
		}

		switch isHarmless, err := s.isHarmlessDeclaration(r.Context(), old, next); {
		case err != nil:
			p = s.problemOf(err, false, s.opts.Cluster.Map())
			p.detail = fmt.Sprintf("The node could not list the bucket %s to check that it is unused. "+
				"Try again, or add ?confirm=%[1]s to skip this check. Nothing changed.", old.Name)
			return p
		case !isHarmless:
			return p
		}
	}

	switch {
	case old.Properties.NeedsNewIncarnation(next):
		return s.checkEmpty(r.Context(), old, next)
	case old.Declared:
	case next.Mode.Type().MergesValues():
		return s.checkNoExpiredSiblings(r.Context(), old, next.Mode)
	}
	return nil
}

// isHarmlessDeclaration reports whether a bucket already has the properties next, or is undeclared
// and has no keys. It returns an error if the keys cannot be listed.
func (s *Server) isHarmlessDeclaration(ctx context.Context, old bucket.Record, next bucket.Properties) (bool, error) {
	switch {
	case old.Declared:
		return old.Properties == next, nil
	case old.Properties.NeedsNewIncarnation(next):
		return true, nil // checkEmpty rejects the declaration if the bucket has keys.
	}

	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()

	empty, err := listing.IsBucketEmpty(ctx, s.opts.Lists.List, old.StoredName(), coordinator.LevelQuorum)

	// Another client may have declared the same properties and written a key during the listing.
	if current := s.opts.Cluster.Map().Buckets.Find(old.Name); current.Declared && current.Properties == next {
		return true, nil
	}
	return empty, err
}

// checkEmpty rejects a declaration that needs a new incarnation if the bucket has keys. The commit
// repeats the check, but suspends the bucket's writes for it.
func (s *Server) checkEmpty(ctx context.Context, old bucket.Record, next bucket.Properties) *problem {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()

	empty, err := listing.IsBucketEmpty(ctx, s.opts.Lists.List, old.StoredName(), coordinator.LevelQuorum)
	current := s.opts.Cluster.Map()
	switch r := current.Buckets.Find(old.Name); {
	case empty, r.Declared && r != old: // A concurrent request may have made the same declaration.
		return nil
	case errors.As(err, new(*coordinator.QuorumError)):
		err = fmt.Errorf("%w: this declaration needs every member", bucket.ErrNoQuorum)
		return s.problemOf(err, false, current)
	case err != nil:
		return s.problemOf(err, false, current)
	}

	change := "become linearizable"
	switch from, to := old.Properties.PartitionDelimiter, next.PartitionDelimiter; {
	case from != "" && to == "":
		change = fmt.Sprintf("change its partition_delimiter. To keep %q, name it or use PATCH. "+
			"Removing it needs a migration", from)
	case from != to:
		change = "change its partition_delimiter"
	}

	return kindMode.newf("The bucket %s has keys, and only an empty bucket can %s. "+
		"Export it and import the data into another bucket. "+
		"Drop it only if you do not need its keys. Nothing changed.",
		old.Name, change)
}

// siblingScanTimeout limits checkNoExpiredSiblings, which lists the whole bucket.
const siblingScanTimeout = 20 * time.Second

// checkNoExpiredSiblings rejects a merging mode for a bucket in which a key has both an expired and
// a live value. A merged value expires as a whole, so the expired part would be visible again.
func (s *Server) checkNoExpiredSiblings(ctx context.Context, old bucket.Record, to datatype.Mode) *problem {
	ctx, cancel := context.WithTimeout(ctx, siblingScanTimeout)
	defer cancel()

	key, checked, err := s.findExpiredSibling(ctx, old.StoredName())

	var detail string
	switch current := s.opts.Cluster.Map(); {
	case current.Buckets.Find(old.Name).Declared: // A concurrent request has declared the bucket.
		return nil
	case err != nil && (checked == 0 || ctx.Err() == nil):
		return s.problemOf(err, false, current)
	case err != nil:
		detail = fmt.Sprintf("The bucket %s is too large to check that conflicts=%s would reveal no expired value. "+
			"Export the keys and import them into another bucket.", old.Name, to)
	case key != "":
		detail = fmt.Sprintf("The key %q has an expired value beside a live one, and conflicts=%s would reveal it. "+
			"Read the key, write it back with its context, and try again.", truncate(key), to)
	default:
		return nil
	}

	return kindMode.new(detail + " Nothing changed.")
}

// findExpiredSibling returns the first live key that still holds an expired value, or "" if there
// is none, and the number of keys that it has checked. Without a quorum, it reads single replicas.
func (s *Server) findExpiredSibling(ctx context.Context, stored string) (key string, checked int, _ error) {
	isExpired := func(v object.Sibling) bool { return !v.Tombstone && v.Expired(s.opts.Now().UnixMilli()) }
	req := listing.Request{Bucket: stored, Limit: listing.MaxLimit}
	req.Consistency.Level = coordinator.LevelQuorum

	for {
		page, err := s.opts.Lists.List(ctx, req)
		if _, lacksQuorum := errors.AsType[*coordinator.QuorumError](err); lacksQuorum {
			req.Consistency.Level = coordinator.LevelOne
			page, err = s.opts.Lists.List(ctx, req)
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
