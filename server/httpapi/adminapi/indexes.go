package adminapi

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"starling/client"
	"starling/coordinator/listing"
	"starling/ring"
	"starling/server/httpapi/gate"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
	"starling/store"
	"starling/store/bucket"
	"starling/store/index"
	"starling/store/strictjson"
)

// Indexes reports the state of indexes. It is implemented by [listing.Lister].
type Indexes interface {
	// IndexStatus returns one response for each member. It must return when ctx is done.
	IndexStatus(ctx context.Context, bucket string, members []ring.NodeID) []listing.MemberIndexes
}

// indexesProperty returns the specification of the property indexes. Its value is a JSON Merge
// Patch (RFC 7396) of the set in field, so a PATCH keeps the indexes that it does not name.
func indexesProperty(field *index.Set) propertySpec {
	return propertySpec{"indexes", func(value json.RawMessage) (err error) {
		var changes map[string][]string
		if strictjson.Unmarshal(value, &changes) != nil {
			return errors.New(`must map the name of each index to its fields, such as {"by_email":["/email"]}, ` +
				"or to null to drop it")
		}

		indexes := field.Indexes()
		if changes == nil {
			clear(indexes)
		}

		for _, name := range slices.Sorted(maps.Keys(changes)) {
			if !bucket.ValidName(name) || strings.Trim(name, ".") == "" {
				return fmt.Errorf("the name %.64q must be 1 to %d characters from A-Z a-z 0-9 . _ -, and not only dots",
					name, bucket.MaxNameBytes)
			}

			if changes[name] == nil {
				delete(indexes, name)
			} else if indexes[name], err = index.ParseFields(changes[name]); err != nil {
				return fmt.Errorf("index %s: %w", name, err)
			}
		}

		*field, err = index.NewSet(indexes)
		return err
	}}
}

// indexPointers returns the fields of each index in s, or nil if it has none.
func indexPointers(s index.Set) map[string][]string {
	if s == "" {
		return nil
	}

	pointers := map[string][]string{}
	for name, fields := range s.Indexes() {
		pointers[name] = fields.Pointers()
	}
	return pointers
}

// indexStatusTimeout is how long a member may take to report the state of its indexes.
const indexStatusTimeout = 2 * time.Second

// getIndexes reports how far each member has built each index of a bucket.
func (api *API) getIndexes(w http.ResponseWriter, r *http.Request) *problem.Problem {
	name, p := wire.ParseBucketPath(r.URL, "/v1/buckets/", "/indexes")
	if p != nil {
		return p
	}
	if err := api.node.Guard.CheckIndexes(&requestOf(r).Caller, name); err != nil {
		return gate.AuthProblem(err)
	}

	done, p := api.beginFanOut()
	if p != nil {
		return p
	}
	defer done()

	record := api.node.Cluster.Map().Buckets.Find(name)
	indexes := record.Properties.ActiveIndexes()
	view := api.node.Cluster.View()

	var members []ring.NodeID
	for _, m := range view.Ring().Members() {
		if len(indexes) > 0 {
			members = append(members, m.ID)
		}
	}

	ctx, cancel := context.WithTimeout(r.Context(), indexStatusTimeout)
	defer cancel()
	responses := api.opts.Indexes.IndexStatus(ctx, record.StoredName(), members)

	doc := client.IndexesDocument{Bucket: name, Indexes: []client.IndexStatus{}}
	for _, name := range slices.Sorted(maps.Keys(indexes)) {
		doc.Indexes = append(doc.Indexes, api.describeIndex(name, indexes[name], view, responses))
	}
	return wire.RespondNoStore(w, doc)
}

var pauseReasons = map[store.IndexPause]string{
	store.PausedByDisk:      "the disk has too little room",
	store.PausedByQuota:     "the index would fill the bucket's quota",
	store.PausedByOversized: "too many documents exceed the limit on entries",
}

func (api *API) describeIndex(
	name string, fields index.Fields, view *ring.View, responses []listing.MemberIndexes,
) client.IndexStatus {
	doc := client.IndexStatus{Name: name, Fields: fields.Pointers(), Ready: true}
	isReady := map[ring.NodeID]bool{}
	responded := 0

	for _, response := range responses {
		node := client.IndexNodeStatus{
			Node:  problem.NodeName(api.node.Cluster.Map(), response.Member),
			State: client.IndexBuilding, // A member that lacks the definition is about to build it.
		}

		i := slices.IndexFunc(response.Indexes, func(s store.IndexStatus) bool { return s.Fields == fields.String() })
		if i >= 0 {
			s := response.Indexes[i]
			node.Progress = float64(s.Partition) / float64(view.Ring().Config().Partitions)
			node.KeysRead, node.DiskBytes, node.SkippedKeys = s.Keys, s.Bytes, s.Skipped
			if doc.SkippedKeys += s.Skipped; s.Pause != store.NotPaused {
				node.State, node.Reason = client.IndexPaused, pauseReasons[s.Pause]
			}
			if isReady[response.Member] = s.IsReady; s.IsReady {
				node.State, node.Progress = client.IndexReady, 1
			}
		}

		if response.Err != nil {
			node.State = client.IndexUnreachable
		} else {
			doc.Progress += node.Progress
			responded++
		}
		doc.Nodes = append(doc.Nodes, node)
	}

	doc.Progress /= float64(max(responded, 1))
	replicas := int64(max(1, min(view.Ring().Config().Replicas, len(responses))))
	doc.SkippedKeys = (doc.SkippedKeys + replicas - 1) / replicas
	for pl := range view.Placements() {
		quorum := view.ReadQuorum(pl, ring.Demand{Size: ring.Majority})
		doc.Ready = doc.Ready && quorum.IsMetBy(func(id ring.NodeID) bool { return isReady[id] })
	}

	slices.SortFunc(doc.Nodes, func(a, b client.IndexNodeStatus) int { return cmp.Compare(a.Node, b.Node) })
	return doc
}
