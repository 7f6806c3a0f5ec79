package httpapi

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"starling/client"
	"starling/coordinator"
	"starling/server/auth/registry"
)

// Census counts the keys of buckets; [coordinator.Census] is one.
type Census interface {
	// Count must end when its context does.
	Count(ctx context.Context, req coordinator.CensusRequest) (coordinator.CensusPage, error)
}

// maxCounts bounds the counts that a node coordinates at once. They have places of their own, so
// that users cannot take those of operators' requests.
const maxCounts = 4

// getBuckets lists the buckets that were declared or dropped, and on request all that hold keys.
// It leaves out those in which the caller has no rights. A count tells of all keys of a bucket,
// and so does the mere name of an undeclared one: both need the right to list the whole bucket.
func (s *Server) getBuckets(w http.ResponseWriter, r *http.Request) *problem {
	grants, err := s.opts.Guard.Grants(&visitOf(r).Caller)
	if err != nil {
		return refused(err)
	}
	if s.opts.Cluster.View() == nil {
		return s.notReady(opAdmin)
	}
	query := r.URL.Query()
	after, counted := query.Get("after"), query.Has("count")
	if after != "" && !validBucket(after) {
		return badParameter("after", fmt.Sprintf("after=%q: give the next of the previous page, which is the name of a bucket.", clip(after)))
	}
	var page coordinator.CensusPage
	if counted {
		var p *problem
		if page, p = s.count(r, grants); p != nil {
			return p
		}
	}
	known := s.opts.Cluster.Map().Buckets
	doc := client.BucketsDocument{Buckets: []client.Bucket{}, Next: page.Next}
	listed := map[string]bool{}
	for _, count := range page.Buckets {
		b := bucketDocument(known.Find(count.Name))
		b.Usage = &client.BucketUsage{Keys: count.Keys, Bytes: count.Bytes, Estimated: count.Estimated}
		doc.Buckets, listed[b.Name] = append(doc.Buckets, b), true
	}
	for _, record := range known.Buckets() {
		b := bucketDocument(record)
		if listed[b.Name] || b.Name <= after || page.Next != "" && b.Name > page.Next || !grants.AllowAny(b.Name) {
			continue
		}
		if counted && grants.Allow(client.RightList, b.Name, "") {
			b.Usage = &client.BucketUsage{}
		}
		doc.Buckets = append(doc.Buckets, b)
	}
	slices.SortFunc(doc.Buckets, func(a, b client.Bucket) int { return strings.Compare(a.Name, b.Name) })
	return answerFresh(w, doc)
}

// count counts the buckets that the caller may list in full.
func (s *Server) count(r *http.Request, grants registry.Grants) (page coordinator.CensusPage, _ *problem) {
	query := r.URL.Query()
	how := query.Get("count")
	req := coordinator.CensusRequest{Patterns: grants.WholeBuckets(client.RightList), After: query.Get("after"), Exact: how == "exact"}
	switch {
	case how != "estimate" && how != "exact":
		return page, badParameter("count", fmt.Sprintf("count=%q: allowed are estimate and exact.", clip(how)))
	case s.opts.Census == nil:
		return page, notOffered()
	case len(req.Patterns) == 0:
		return page, nil
	}
	defer s.counts.Add(-1)
	if s.counts.Add(1) > maxCounts {
		s.metrics.refuse(refusedRequests)
		return page, refusal(&kindOverloaded, opAdmin, fmt.Sprintf("This node's limit of %d counts at once is reached.", maxCounts))
	}
	ctx, cancel := context.WithTimeout(r.Context(), s.opts.MaxTimeout)
	defer cancel()
	page, err := s.opts.Census.Count(ctx, req)
	if err != nil {
		return page, s.problemOf(err, false, s.opts.Cluster.Map())
	}
	return page, nil
}
