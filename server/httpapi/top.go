package httpapi

import (
	"math"
	"net/http"
	"slices"
	"strings"
	"time"

	"starling/client"
	"starling/coordinator/admit"
	"starling/server/health/top"
	"starling/server/health/traffic"
)

const defaultTopRows = 10

// recordUsage attributes a finished request to its user, bucket and key.
func (s *Server) recordUsage(q *keyRequest, elapsed time.Duration) {
	if q.bucket == "" || q.isRecorded {
		return
	}

	tenant, key := admit.Tenant{User: q.caller.User}, q.key
	if q.isAuthorized {
		tenant.Bucket = q.bucket
	}
	if q.op == opDeletePrefix {
		key = "" // q.key holds the prefix.
	}
	if q.isEvicted { // The request held capacity that others needed.
		elapsed += q.receiving
	}

	s.opts.Top.Record(top.Request{
		Tenant:   tenant,
		Write:    q.op.isWrite(),
		Listing:  q.ticket.Kind() == admit.Listing,
		Failed:   q.status >= http.StatusInternalServerError,
		BytesIn:  q.bytesIn,
		BytesOut: q.bytesOut,
		Duration: elapsed - q.sending, // A slow reader puts no load on the cluster.
	}, []byte(key))
}

// recordUsage records the operations of a batch in place of the request that carried them.
func (b *batch) recordUsage(results []client.ResultDocument) {
	q := b.q
	q.isRecorded = true
	elapsed := time.Since(q.start) - q.receiving

	for i := range b.ops {
		o, tenant := &b.ops[i], q.ticket.Tenant
		if o.problem != nil && o.problem.audited { // Access was denied.
			tenant.Bucket = ""
		}

		b.s.opts.Top.Record(top.Request{
			Tenant:   tenant,
			Write:    o.op.isWrite(),
			Failed:   results[i].Status >= http.StatusInternalServerError,
			BytesIn:  o.bytesIn,
			BytesOut: o.bytesOut,
			Duration: elapsed,
		}, []byte(o.key))
	}
}

func (s *Server) getTop(w http.ResponseWriter, r *http.Request) *problem {
	limit, p := intParam(r.URL.Query().Get("limit"), "limit", defaultTopRows, 1, client.MaxTopRows)
	if p != nil {
		return p
	}

	// Concurrent requests share one poll of the members, so they need no slot for a fan-out.
	result := s.opts.Top.Gather(r.Context())
	names, isAdmin := s.bucketNamesFor(r), s.isAdmin(r)

	rows := func(ranking int, setName func(row *client.TopRow, name string)) []client.TopRow {
		all := result.Rankings[ranking].Rows
		docs := make([]client.TopRow, min(len(all), limit))
		for i := range docs {
			docs[i] = topRow(&all[i].Stats, result.Total.Load)
			setName(&docs[i], all[i].Name)
		}
		return docs
	}

	doc := client.Top{
		Seconds:   int(result.Span / time.Second),
		Missing:   []string{},
		Total:     topRow(&result.Total, result.Total.Load),
		KeyMargin: result.Rankings[top.Keys].MaxError,
	}

	doc.Users = rows(top.Users, func(row *client.TopRow, name string) { row.User = name })
	doc.Buckets = rows(top.Buckets, func(row *client.TopRow, name string) {
		row.Bucket = names.redact(name)
		if s.opts.Guard.Certs() != nil {
			row.Alias = names.aliasOf(name)
		}
	})
	doc.Keys = rows(top.Keys, func(row *client.TopRow, name string) {
		bucket, key, _ := strings.Cut(name, "/")
		row.Bucket = names.redact(bucket)
		if isAdmin {
			encoded := keyName(bucket, key)
			row.Key, row.KeyEncoding = encoded.Key, encoded.KeyEncoding
		}
	})

	for _, id := range result.Missing {
		doc.Missing = append(doc.Missing, nodeName(s.opts.Cluster.Map(), id))
	}
	slices.Sort(doc.Missing)

	return respondNoStore(w, doc)
}

func topRow(s *top.Stats, totalLoad uint64) client.TopRow {
	return client.TopRow{
		LoadPercent: math.Round(1000*float64(s.Load)/float64(max(totalLoad, 1))) / 10,
		Requests:    s.Requests(),
		Writes:      s.Counts[traffic.Writes],
		Errors:      s.Counts[traffic.Failed],
		Slow:        s.Slow,
		BytesIn:     s.BytesIn,
		BytesOut:    s.BytesOut,
		P50MS:       float64(s.Quantile(0.5).Microseconds()) / 1000,
		P99MS:       float64(s.Quantile(0.99).Microseconds()) / 1000,
	}
}
