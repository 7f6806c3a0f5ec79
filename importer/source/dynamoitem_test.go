package source

import (
	"strings"
	"testing"

	"starling/store/table"
)

func TestTableIsDefinedAsDescribed(t *testing.T) {
	const (
		id      = `{"AttributeName":"id","AttributeType":"S"}`
		key     = `"KeySchema":[{"AttributeName":"id","KeyType":"HASH"}]`
		index   = `{"IndexName":"by_id",` + key + `,"Projection":{"ProjectionType":"INCLUDE","NonKeyAttributes":["a"]}`
		none    = `"ProvisionedThroughput":{"ReadCapacityUnits":0,"WriteCapacityUnits":0,"NumberOfDecreasesToday":0}`
		some    = `"ProvisionedThroughput":{"ReadCapacityUnits":1,"WriteCapacityUnits":2}`
		retired = `{"IndexName":"old","IndexStatus":"DELETING","KeySchema":[{"AttributeName":"o","KeyType":"HASH"}]}`
	)

	for _, c := range []struct {
		described, want string
		numNotes        int
	}{
		{some, `"BillingMode":"PROVISIONED",` + some, 0},
		{
			none + `,"BillingModeSummary":{"BillingMode":"PAY_PER_REQUEST"},` +
				`"GlobalSecondaryIndexes":[` + index + `,` + none + `},` + retired + `]`,
			`"GlobalSecondaryIndexes":[` + index + `}],"BillingMode":"PAY_PER_REQUEST"`, 1,
		},
		{
			`"DeletionProtectionEnabled":true,"TableClassSummary":{"TableClass":"STANDARD"},` +
				`"StreamSpecification":{"StreamEnabled":true},"SSEDescription":{"Status":"ENABLED"},` +
				`"Replicas":[{"RegionName":"eu-west-1"}],"VectorIndexes":[{"IndexName":"near"}]`,
			`"DeletionProtectionEnabled":true,"BillingMode":"PAY_PER_REQUEST","TableClass":"STANDARD"`, 4,
		},
	} {
		described := must(ReadDynamoTable(temp(t, []byte(`{"Table":{"AttributeDefinitions":[`+id+
			`,{"AttributeName":"o","AttributeType":"N"}],`+key+`,`+c.described+`}}`)), nil))

		dump := DynamoDB{Path: temp(t, []byte(`{"Items":[]}`)), Bucket: "b", Key: described.Key(), Table: described}
		got, want := readAll(t, dump)["b"], `{"AttributeDefinitions":[`+id+`],`+key+`,`+c.want+`}`
		if got.Bucket.Table != want || len(got.Notes) != c.numNotes {
			t.Errorf("got %s with the notes %v\nwant %s with %d notes", got.Bucket.Table, got.Notes, want, c.numNotes)
		}
	}
}

func TestKeyHasTheTypesOfTheFirstItem(t *testing.T) {
	dump := func(items string) DynamoDB {
		return DynamoDB{Path: temp(t, []byte(`{"Items":[`+items+`]}`)), Bucket: "b", Key: []string{"p", "s"}}
	}

	const first = `{"p":{"B":"AA=="},"s":{"N":"1"}}`
	schema := must(table.NewSchema(readAll(t, dump(first))["b"].Bucket.Table))
	if schema.TypeOf("p") != table.Binary || schema.TypeOf("s") != table.Number || schema.Key.NumPartition != 1 {
		t.Errorf("the key is %+v", schema.Key)
	}

	wantError(t, dump(""), "pass --description")
	wantError(t, dump(first+`,{"p":{"B":"AA=="},"s":{"S":"1"}}`), "Type mismatch for key s")
	wantError(t, dump(first+`,{"p":{"B":"AA=="},"s":{"N":"1.0"}}`), "two items have the key")
}

func TestInvalidItemIsLeftOut(t *testing.T) {
	for _, value := range []string{
		`{"SS":[]}`, `{"NS":["1","1.0"]}`, `{"NS":["1e999"]}`, `{"L":[{"N":"1e999"}]}`, `{"M":{"a":{"X":1}}}`,
		`{"S":"` + strings.Repeat("x", table.MaxItemBytes) + `"}`,
	} {
		path := temp(t, []byte(`{"Item":{"id":{"S":"k"},"v":`+value+`}}`))
		r := readAll(t, DynamoDB{Path: path, Bucket: "b", Key: []string{"id"}})["b/k"]
		if r.Values != nil || !hasNote(r, LeftOut) {
			t.Errorf("an item with %.40s has %d values, and the notes %v", value, len(r.Values), r.Notes)
		}
	}
}
