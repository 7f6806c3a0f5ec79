package adminapi

import (
	"math"
	"net/http"
	"slices"
	"strings"
	"time"

	"starling/client/admin"
	"starling/server/health/top"
	"starling/server/health/traffic"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
)

const defaultTopRows = 10

func (api *API) getTop(w http.ResponseWriter, r *http.Request) *problem.Problem {
	limit, p := intParam(r.URL.Query().Get("limit"), "limit", defaultTopRows, 1, admin.MaxTopRows)
	if p != nil {
		return p
	}

	// Concurrent requests share one poll of the members, so they need no slot for a fan-out.
	result := api.node.Top.Gather(r.Context())
	names, isAdmin := api.bucketNamesFor(r), api.isAdmin(r)

	rows := func(ranking int, setName func(row *admin.TopRow, name string)) []admin.TopRow {
		all := result.Rankings[ranking].Rows
		docs := make([]admin.TopRow, min(len(all), limit))
		for i := range docs {
			docs[i] = topRow(&all[i].Stats, result.Total.Load)
			setName(&docs[i], all[i].Name)
		}
		return docs
	}

	doc := admin.Top{
		Seconds:            int(result.Span / time.Second),
		Missing:            nodeNames(api.node.Cluster.Map(), result.Missing),
		Total:              topRow(&result.Total, result.Total.Load),
		KeyMargin:          result.Rankings[top.Keys].MaxError,
		PartitionKeyMargin: result.Rankings[top.PartitionKeys].MaxError,
	}

	doc.Users = rows(top.Users, func(row *admin.TopRow, name string) { row.User = name })
	doc.Buckets = rows(top.Buckets, func(row *admin.TopRow, name string) {
		row.Bucket = names.redact(name)
		if api.node.Guard.Certs() != nil {
			row.Alias = names.aliasOf(name)
		}
	})

	setKey := func(row *admin.TopRow, name string) {
		bucket, key, _ := strings.Cut(name, "/")
		row.Bucket = names.redact(bucket)
		if isAdmin {
			encoded := wire.KeyName(bucket, key)
			row.Key, row.KeyEncoding = encoded.Key, encoded.KeyEncoding
		}
	}
	doc.Keys = rows(top.Keys, setKey)
	doc.PartitionKeys = rows(top.PartitionKeys, setKey)

	slices.Sort(doc.Missing)

	return wire.RespondNoStore(w, doc)
}

func topRow(s *top.Stats, totalLoad uint64) admin.TopRow {
	return admin.TopRow{
		LoadPercent: math.Round(1000*float64(s.Load)/float64(max(totalLoad, 1))) / 10,
		Requests:    s.Requests(),
		Writes:      s.Counts[traffic.Writes],
		Errors:      s.Counts[traffic.Failed],
		Slow:        s.Slow,
		OverQuota:   s.OverQuota,
		BytesIn:     s.BytesIn,
		BytesOut:    s.BytesOut,
		P50MS:       milliseconds(s.Quantile(0.5)),
		P99MS:       milliseconds(s.Quantile(0.99)),
	}
}
