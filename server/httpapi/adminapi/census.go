package adminapi

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"starling/client"
	"starling/client/admin"
	"starling/coordinator/admit"
	"starling/coordinator/census"
	"starling/coordinator/quota"
	"starling/server/httpapi/gate"
	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
	"starling/store/bucket"
)

// Census counts the keys in buckets. It is implemented by [census.Census].
type Census interface {
	// Count returns one page of per-bucket key counts. It must return when ctx is done.
	Count(ctx context.Context, req census.Request) (census.Page, error)
}

// Quotas knows how much of each quota is used. It is implemented by [quota.Tracker].
type Quotas interface {
	// UseOf returns the quota that applies to the bucket with the given stored name, if any.
	UseOf(stored string) (_ quota.Use, ok bool)
}

// getBuckets lists the buckets that have been declared or dropped. With the count parameter, it
// also lists all buckets that store data. Buckets in which the caller has no permissions are
// omitted. A count, and even the name of an undeclared bucket, reveals information about all keys
// in the bucket, so both require permission to list the whole bucket.
func (api *API) getBuckets(w http.ResponseWriter, r *http.Request) *problem.Problem {
	grants, err := api.node.Guard.Grants(&requestOf(r).Caller)
	if err != nil {
		return gate.AuthProblem(err)
	}
	if api.node.Cluster.View() == nil {
		return api.gate.NotReady(op.Admin)
	}

	query := r.URL.Query()
	after := query.Get("after")
	counted := query.Has("count")
	if after != "" && !wire.ValidBucket(after) {
		return badFormat("after", after, "a bucket name, normally the next field of the previous page")
	}

	var page census.Page
	if counted {
		var p *problem.Problem
		if page, p = api.count(r, grants.WholeBuckets(admin.RightList)); p != nil {
			return p
		}
	}

	known := api.node.Cluster.Map().Buckets
	doc := admin.BucketsDocument{Buckets: []client.Bucket{}, Next: page.Next}
	listed, isAdmin := map[string]bool{}, api.isAdmin(r)
	for _, count := range page.Buckets {
		b := bucketDocument(known.Find(count.Name))
		b.Usage = usageDocument(count, isAdmin)
		doc.Buckets = append(doc.Buckets, b)
		listed[b.Name] = true
	}

	for _, record := range known.Buckets() {
		b := bucketDocument(record)
		if listed[b.Name] || b.Name <= after || page.Next != "" && b.Name > page.Next || !grants.AllowsAny(b.Name) {
			continue
		}
		if counted && grants.Allows(admin.RightList, b.Name, "") {
			b.Usage = &client.BucketUsage{}
		}
		doc.Buckets = append(doc.Buckets, b)
	}

	for i := range doc.Buckets {
		doc.Buckets[i].Quota = api.quotaDocument(r, known.Find(doc.Buckets[i].Name))
	}

	slices.SortFunc(doc.Buckets, func(a, b client.Bucket) int { return strings.Compare(a.Name, b.Name) })
	return wire.RespondNoStore(w, doc)
}

// quotaDocument returns the use of the quota that applies to a bucket. It returns nil if there is
// no quota, or if the caller may not list the whole bucket.
func (api *API) quotaDocument(r *http.Request, record bucket.Record) *client.BucketQuota {
	use, ok := api.opts.Quotas.UseOf(record.StoredName())
	if !ok || record.RefusesWrites || !api.node.Guard.MayList(&requestOf(r).Caller, record.Name) {
		return nil
	}

	return &client.BucketQuota{
		MaxBytes:            use.MaxBytes,
		UsedBytes:           use.Bytes,
		IndexBytes:          use.EntryBytes,
		NeededBytes:         use.NeededBytes,
		BookkeepingBytes:    use.BookkeepingBytes,
		MaxBookkeepingBytes: use.MaxBookkeepingBytes,
		Shared:              use.Bucket == "",
		Counting:            use.IsCounting,
	}
}

// countBucket counts the keys in one bucket, if the caller has permission to list all of them.
func (api *API) countBucket(r *http.Request, name string) (*client.BucketUsage, *problem.Problem) {
	caller := &requestOf(r).Caller
	if err := api.node.Guard.Check(caller, admin.RightList, name, ""); err != nil {
		return nil, gate.AuthProblem(err)
	}

	page, p := api.count(r, []string{name})
	if p != nil || len(page.Buckets) == 0 {
		return &client.BucketUsage{}, p
	}
	return usageDocument(page.Buckets[0], api.isAdmin(r)), nil
}

// usageDocument converts a count. Like the busiest keys, the largest partition keys are only for
// admins.
func usageDocument(count census.BucketCount, isAdmin bool) *client.BucketUsage {
	usage := &client.BucketUsage{
		Keys:      count.Keys,
		Bytes:     count.Bytes,
		LiveBytes: count.LiveBytes,
		Estimated: count.Estimated,
	}
	if count.Largest == nil || !isAdmin {
		return usage
	}

	convert := func(counts []census.PartitionKeyCount) []client.PartitionKeyUsage {
		docs := make([]client.PartitionKeyUsage, len(counts))
		for i, c := range counts {
			name := wire.KeyName(count.Name, c.Prefix)
			docs[i] = client.PartitionKeyUsage{
				Key:         name.Key,
				KeyEncoding: name.KeyEncoding,
				Keys:        c.Keys,
				Bytes:       c.Bytes,
			}
		}
		return docs
	}

	usage.Largest = &client.LargestPartitionKeys{
		ByBytes: convert(count.Largest.ByBytes),
		ByKeys:  convert(count.Largest.ByKeys),
	}
	return usage
}

// count counts the keys in the buckets that match patterns; see [census.Request].
func (api *API) count(r *http.Request, patterns []string) (page census.Page, _ *problem.Problem) {
	query := r.URL.Query()
	countMode := query.Get("count")
	req := census.Request{
		Patterns: patterns,
		After:    query.Get("after"),
		Exact:    countMode == "exact",
	}
	switch {
	case countMode != "estimate" && countMode != "exact":
		return page, badFormat("count", countMode, "estimate or exact")
	case len(req.Patterns) == 0:
		return page, nil
	}

	ticket := api.node.Admission.Ticket(admit.Tenant{User: requestOf(r).Caller.User})
	defer ticket.Release()

	if err := ticket.Wait(r.Context(), admit.Work{Kind: admit.Census}, api.node.MaxTimeout); err != nil {
		return page, api.gate.AdmissionProblem(op.Admin, err)
	}

	ctx, cancel := context.WithTimeout(r.Context(), api.node.MaxTimeout-ticket.Waited)
	defer cancel()

	page, err := api.opts.Census.Count(ctx, req)
	if err != nil {
		return page, api.problemOf(err)
	}
	return page, nil
}
