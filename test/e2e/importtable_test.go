package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"starling/importer"
	"starling/importer/source"
	"starling/store/table"
)

const describedOrders = `{"Table": {
	"AttributeDefinitions": [
		{"AttributeName": "id", "AttributeType": "S"},
		{"AttributeName": "status", "AttributeType": "S"},
		{"AttributeName": "due", "AttributeType": "N"}],
	"KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
	"GlobalSecondaryIndexes": [{"IndexName": "by_status", "Projection": {"ProjectionType": "KEYS_ONLY"},
		"KeySchema": [{"AttributeName": "status", "KeyType": "HASH"}, {"AttributeName": "due", "KeyType": "RANGE"}]}]}}`

// dumpOf returns the source for a scan of describedOrders that has returned the given items.
func dumpOf(t *testing.T, name string, items ...string) source.DynamoDB {
	t.Helper()
	scan, description := filepath.Join(t.TempDir(), "scan.json"), filepath.Join(t.TempDir(), "table.json")
	noError(t, os.WriteFile(scan, []byte(`{"Items":[`+strings.Join(items, ",")+`]}`), 0o600))
	noError(t, os.WriteFile(description, []byte(describedOrders), 0o600))

	described, err := source.ReadDynamoTable(description, nil)
	noError(t, err)
	return source.DynamoDB{Path: scan, Bucket: name, Key: described.Key(), Table: described}
}

// wantImportedItems calls the DynamoDB API, and compares the items of its response.
func wantImportedItems(c *cluster, operation, request string, want ...string) {
	c.t.Helper()
	response := c.do(200, "POST", 1, "/", request,
		"X-Amz-Target", "DynamoDB_20120810."+operation, "Content-Type", "application/x-amz-json-1.0")

	var doc struct {
		Item, Attributes table.Item
		Items            []table.Item
	}
	noError(c.t, json.Unmarshal(response.body, &doc))

	var got []string
	for _, item := range append(doc.Items, doc.Item, doc.Attributes) {
		if item != nil {
			got = append(got, string(item.JSON()))
		}
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		c.t.Errorf("%s %.200s returns\n%.1000s\nwant\n%.1000s", operation, request, got, want)
	}
}

func TestImportedTable(t *testing.T) {
	simulate(t, 3, nil, func(t *testing.T, c *cluster) {
		o := importer.Options{Client: c.goClient()}
		defer o.Client.Close()
		testImportedItemsKeepTheirTypes(t, c, o)
		testImportedIndexIsSparse(t, c, o)
		testImportedKeysCanBeLong(t, c, o)
		testImportedItemCanBeExtended(t, c, o)
	})
}

func testImportedItemsKeepTheirTypes(t *testing.T, c *cluster, o importer.Options) {
	const item = `{"b":{"B":"AAH/"},"balance":{"N":"19.99"},"bool":{"BOOL":false},"bs":{"BS":["AA==","/w=="]},` +
		`"id":{"S":"a/b"},"l":{"L":[{"M":{}},{"L":[]},{"S":""}]},"m":{"M":{"null":{"NULL":true}}},` +
		`"ns":{"NS":["1","12345678901234567890123456789012345678"]},"ss":{"SS":["a","b"]}}`
	const key = `{"TableName":"accounts","Key":{"id":{"S":"a/b"}}`

	wantCopy(t, dumpOf(t, "accounts", item), o, "equal:0 written:1")
	wantImportedItems(c, "GetItem", key+"}", item)

	for _, step := range [][2]string{{"1", "20.99"}, {"0.01", "21"}} {
		wantImportedItems(c, "UpdateItem", key+`,"UpdateExpression":"ADD balance :n","ReturnValues":"UPDATED_NEW",`+
			`"ExpressionAttributeValues":{":n":{"N":"`+step[0]+`"}}}`, `{"balance":{"N":"`+step[1]+`"}}`)
	}

	// An item that the application has written is equal to the same item in a dump.
	wantCopy(t, dumpOf(t, "accounts", strings.Replace(item, "19.99", "2.10e1", 1)), o, "equal:1 written:0")
}

// An index omits the items that lack one of its attributes, or have another type in one.
func testImportedIndexIsSparse(t *testing.T, c *cluster, o importer.Options) {
	wantCopy(t, dumpOf(t, "orders",
		`{"id":{"S":"valid"},"status":{"S":"open"},"due":{"N":"5"},"unprojected":{"N":"1"}}`,
		`{"id":{"S":"paid"},"status":{"S":"open"}}`,
		`{"id":{"S":"text"},"status":{"S":"open"},"due":{"S":"soon"}}`,
		`{"id":{"S":"null"},"status":{"S":"open"},"due":{"NULL":true}}`,
		`{"id":{"S":"list"},"status":{"L":[{"S":"open"}]},"due":{"N":"7"}}`,
	), o, "equal:0 written:5")

	wantImportedItems(c, "Query", `{"TableName":"orders","IndexName":"by_status","KeyConditionExpression":"#s = :s",`+
		`"ExpressionAttributeNames":{"#s":"status"},"ExpressionAttributeValues":{":s":{"S":"open"}}}`,
		`{"due":{"N":"5"},"id":{"S":"valid"},"status":{"S":"open"}}`)
}

func testImportedKeysCanBeLong(t *testing.T, c *cluster, o importer.Options) {
	item := fmt.Sprintf(`{"p":{"S":%q},"s":{"S":%q}}`, strings.Repeat("p", table.MaxPartitionKeyBytes),
		strings.Repeat("s", table.MaxSortKeyBytes))

	dump := dumpOf(t, "long", item)
	dump.Key, dump.Table = []string{"p", "s"}, source.DynamoTable{}
	wantCopy(t, dump, o, "equal:0 written:1")
	wantCopy(t, dump, o, "equal:1 written:0")
	wantImportedItems(c, "GetItem", `{"TableName":"long","Key":`+item+`}`, item)
}

func testImportedItemCanBeExtended(t *testing.T, c *cluster, o importer.Options) {
	now := time.Now().Unix()
	item := func(id string, seconds int64) string {
		return fmt.Sprintf(`{"id":{"S":%q},"valid_until":{"N":"%d"}}`, id, now+seconds)
	}

	dump := dumpOf(t, "plans", item("extended", 15), item("untouched", 15), item("expired", -1))
	dump.TTLAttribute = "valid_until"
	wantCopy(t, dump, o, "equal:0 skipped:1 written:2")

	if v, err := o.Client.Get(t.Context(), "plans", "untouched", nil); err != nil || !v.Expires.IsZero() {
		t.Errorf("the key of an item is %+v, %v; want no expiry of its own", v, err)
	}

	wantImportedItems(c, "UpdateItem", fmt.Sprintf(`{"TableName":"plans","Key":{"id":{"S":"extended"}},`+
		`"UpdateExpression":"SET valid_until = :t","ExpressionAttributeValues":{":t":{"N":"%d"}}}`, now+86400))
	time.Sleep(time.Minute)
	wantImportedItems(c, "Scan", `{"TableName":"plans"}`, item("extended", 86400))
}
