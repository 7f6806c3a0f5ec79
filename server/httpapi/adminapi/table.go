package adminapi

import (
	"encoding/json"

	"starling/server/httpapi/internal/problem"
	"starling/store/bucket"
	"starling/store/table"
)

// This file handles the property table, with which an import creates a table of the DynamoDB API.

// parseTable returns the canonical form of a definition, without the identity of its table.
func parseTable(value json.RawMessage) (string, error) { return withIdentity(string(value), "", 0) }

func withIdentity(definition, id string, createdMS int64) (string, error) {
	d, err := table.ParseDefinition(definition)
	if err != nil {
		return "", err
	}

	d.TableID, d.CreationTimeMS = id, createdMS
	return d.Encode()
}

// settleTable gives a new table its identity, and rejects a change to the property of a declared
// bucket. Such a change would bypass the lease that serializes the DynamoDB API's changes.
func (d *declaration) settleTable(old bucket.Record, next *bucket.Properties) *problem.Problem {
	id, createdMS := d.tableID, d.nowMS
	if s := old.Properties.Schema(); s != nil {
		id, createdMS = s.TableID, s.CreationTimeMS
	}

	if next.IsTable() {
		var err error
		if next.Table, err = withIdentity(next.Table, id, createdMS); err != nil {
			return problem.BadBody(err.Error() + ".")
		}
	}

	switch {
	case !old.Declared, next.Table == old.Properties.Table:
		return nil
	case old.Properties.IsTable():
		return problem.KindMode.Newf("The bucket %s is a table, and only the DynamoDB API changes its definition. "+
			"Use UpdateTable, or omit the property table. Nothing changed.", old.Name)
	}
	return problem.KindMode.Newf("The bucket %s is declared, so it cannot become a table. Nothing changed.", old.Name)
}
