package sim

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/lab/clients"
	"starling/lab/fault"
	"starling/lab/oracle"
	"starling/lab/scenario"
)

// This file runs the clients and the operator of [scenario.Indexing].

const documentsPath = "/v1/buckets/" + scenario.Documents

// indexedProperties returns the properties that a bucket has in a scenario with indexes.
//
// No client queries the maps. Their index is there for the store's assertion, because only maps are
// restored from backups and deleted by prefix.
func indexedProperties(s scenario.Scenario, bucket string) map[string]any {
	switch {
	case !s.HasIndexes():
	case bucket == scenario.Maps:
		return map[string]any{"indexes": map[string][]string{"by_last": {"/last"}}}
	case bucket == scenario.Documents:
		return map[string]any{
			"conflicts": s.Indexing.Mode,
			"indexes": map[string]any{
				scenario.ByGroup.Name: scenario.ByGroup.Fields,
				scenario.ByTag.Name:   scenario.ByTag.Fields,
				scenario.ByLabel.Name: scenario.ByLabel.Fields,
			},
		}
	}

	return nil
}

// startDocumentClients starts the writers, the queriers and the operator of the scenario's indexes.
// The clients run until the time end.
func (r *run) startDocumentClients(all *sync.WaitGroup, end time.Duration) *clients.Documents {
	ctx, x := r.t.Context(), r.s.Indexing
	documents := r.ledger.NewDocuments(r.s)
	if !r.s.HasIndexes() {
		return documents
	}

	r.Count("runs with indexes in mode "+string(x.Mode), 1)
	all.Go(func() { documents.WriteInitial(ctx, r.anyNode) })
	for i := range x.Writers {
		all.Go(func() { documents.RunWriter(ctx, i, end, r.anyNode) })
	}

	for _, site := range r.sites() {
		for i := range x.Queriers {
			all.Go(func() { documents.RunQuerier(ctx, site.site, i, end, site.anyNodeInHistory) })
		}
	}

	for _, change := range x.Changes {
		all.Go(func() {
			time.Sleep(change.At)
			err := r.changeIndex(change.Kind)
			r.Notef("operator: index %s: %v", change.Kind, cmp.Or(err, errors.New("done")))
			if err == nil {
				r.Count("operator index "+string(change.Kind), 1)
			}
		})
	}

	return documents
}

func (r *run) changeIndex(kind scenario.IndexChangeKind) error {
	if kind == scenario.DropBucket {
		return r.fillAndDropBucket()
	}

	indexes := map[string]any{scenario.ByRank.Name: nil}
	if kind == scenario.AddIndex {
		indexes[scenario.ByRank.Name] = scenario.ByRank.Fields
	}

	body := string(must(json.Marshal(map[string]any{"indexes": indexes})))
	a := r.requestWithin(scenario.RetryWindow, r.anyNode(), "PATCH", documentsPath+"?confirm="+scenario.Documents, body)
	if a.Status/100 == 4 && a.Status != http.StatusConflict {
		r.Violatef(oracle.Failed, "a change of an index got status %d: %s", a.Status, a.Body)
	}
	if a.Status/100 != 2 {
		return errors.New(a.String())
	}
	return nil
}

// fillAndDropBucket drops a bucket that has entries. The store's assertion finds any that remain.
func (r *run) fillAndDropBucket() error {
	const path, confirm = "/v1/buckets/drafts", "?confirm=drafts"

	err := r.adminRequest("PUT", path+confirm, `{"indexes":{"by_rank":["/rank"]}}`)()
	for n := 0; n < 4 && err == nil; n++ {
		err = r.adminRequest("PUT", fmt.Sprint(path, "/keys/k", n, strict), `{"rank":1}`)()
	}
	return errors.Join(err, r.adminRequest("DELETE", path+confirm, "")())
}

// compareQueriesWithScans waits until every node has built its indexes, and then checks them at
// each site. The sites must have healed.
func (r *run) compareQueriesWithScans(documents *clients.Documents) {
	if !r.s.HasIndexes() {
		return
	}

	healedAt := time.Now()
	for _, site := range r.survivors() {
		site.eventually("all replicas are compared again", func() error { return site.checkComparedSince(healedAt) })
		site.eventually("the indexes are built and every query succeeds", func() error {
			indexes, err := site.readyIndexes()
			if err != nil {
				return err
			}

			var nodes []int
			for _, i := range site.remainingNodes() {
				nodes = append(nodes, site.nodeBase+i)
			}

			// As in readOwners, the oracle still reports the loss of an acknowledged write.
			err = documents.CompareWithScan(r.t.Context(), indexes, nodes)
			if err != nil && site.s.Count(fault.Flip) > 0 && site.hasLossFinding() {
				r.Notef("the operator accepts the loss of a document")
				return errors.Join(err, site.adminRequest("POST", "/v1/cluster/accept-loss", "")())
			}
			return err
		})
	}
}

// checkComparedSince returns nil once all pairs of owners have been found equal after the given
// time. That the cluster has converged means only that they were equal when they were last
// compared. Since then, a hint may have delivered a failed write to a single owner.
func (r *run) checkComparedSince(since time.Time) error {
	if r.ledger.History.HintsOnly {
		return nil
	}

	elapsed := time.Since(since)
	var doc admin.Convergence
	if err := r.getJSON(r.anyNode(), "/v1/convergence?pairs=false", &doc); err != nil {
		return err
	}
	if !r.hasConverged(doc) || doc.OldestProofSeconds == nil || *doc.OldestProofSeconds > elapsed.Seconds() {
		return errors.New("some pair of owners has no new proof")
	}
	return nil
}

// readyIndexes returns the indexes of the documents, or an error if some member has not built one.
func (r *run) readyIndexes() ([]oracle.Index, error) {
	var doc client.IndexesDocument
	if err := r.getJSON(r.anyNode(), documentsPath+"/indexes", &doc); err != nil {
		return nil, err
	}

	isUnready := func(n client.IndexNodeStatus) bool { return n.State != client.IndexReady }
	indexes := []oracle.Index{scenario.ByGroup, scenario.ByTag, scenario.ByLabel}
	for _, status := range doc.Indexes {
		if slices.ContainsFunc(status.Nodes, isUnready) {
			return nil, fmt.Errorf("an index is not ready: %+v", status)
		}
		if status.Name == scenario.ByRank.Name {
			indexes = append(indexes, scenario.ByRank)
		}
	}

	return indexes, nil
}
