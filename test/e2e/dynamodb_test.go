package e2e

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
	"github.com/aws/smithy-go"

	"starling/client/admin"
	"starling/internal/waittest"
	"starling/store/table"
)

// newDynamoDB returns a client of the AWS SDK with its default settings and dummy credentials.
func newDynamoDB(endpoint string, options ...func(*dynamodb.Options)) *dynamodb.Client {
	return dynamodb.New(dynamodb.Options{Region: "us-east-1", BaseEndpoint: &endpoint},
		slices.Insert(options, 0, withAccessKey("dummy", "dummy"))...)
}

func withAccessKey(id, secret string) func(*dynamodb.Options) {
	return func(o *dynamodb.Options) {
		o.Credentials = aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
			return aws.Credentials{AccessKeyID: id, SecretAccessKey: secret}, nil
		})
	}
}

func withHTTP(c dynamodb.HTTPClient) func(*dynamodb.Options) {
	return func(o *dynamodb.Options) { o.HTTPClient = c }
}

// dynamoItem builds an item from pairs of a name and a string, an int, a []byte or a value.
func dynamoItem(pairs ...any) map[string]types.AttributeValue {
	item := map[string]types.AttributeValue{}
	for pair := range slices.Chunk(pairs, 2) {
		switch name := pair[0].(string); v := pair[1].(type) {
		case string:
			item[name] = &types.AttributeValueMemberS{Value: v}
		case int:
			item[name] = &types.AttributeValueMemberN{Value: fmt.Sprint(v)}
		case []byte:
			item[name] = &types.AttributeValueMemberB{Value: v}
		default:
			item[name] = v.(types.AttributeValue)
		}
	}
	return item
}

// ordersTable is a table with the partition key "user" and the numeric sort key "n".
type ordersTable struct {
	*dynamodb.Client
	t    *testing.T
	name *string
}

func (c *cluster) ordersTable(node int, name string) ordersTable {
	return ordersTable{newDynamoDB(c.url(node, ""), withHTTP(c.http)), c.t, &name}
}

func keySchema(partition, sort string) []types.KeySchemaElement {
	return []types.KeySchemaElement{
		{AttributeName: &partition, KeyType: types.KeyTypeHash}, {AttributeName: &sort, KeyType: types.KeyTypeRange},
	}
}

func attributeOfType(name string, t types.ScalarAttributeType) types.AttributeDefinition {
	return types.AttributeDefinition{AttributeName: &name, AttributeType: t}
}

func (o ordersTable) create() error {
	_, err := o.CreateTable(o.t.Context(), &dynamodb.CreateTableInput{
		TableName: o.name, BillingMode: types.BillingModePayPerRequest, KeySchema: keySchema("user", "n"),
		AttributeDefinitions: []types.AttributeDefinition{attributeOfType("user", "S"), attributeOfType("n", "N")},
	})
	return err
}

func (o ordersTable) put(user string, n int, pairs ...any) error {
	item := dynamoItem(append(pairs, "user", user, "n", n)...)
	_, err := o.PutItem(o.t.Context(), &dynamodb.PutItemInput{TableName: o.name, Item: item})
	return err
}

func (o ordersTable) get(user string, n int) map[string]types.AttributeValue {
	o.t.Helper()
	key := dynamoItem("user", user, "n", n)
	got, err := o.GetItem(o.t.Context(), &dynamodb.GetItemInput{TableName: o.name, Key: key})
	noError(o.t, err)
	return got.Item
}

// want checks all the attributes of an item.
func (o ordersTable) want(user string, n int, pairs ...any) {
	o.t.Helper()
	if got, want := o.get(user, n), dynamoItem(append(pairs, "user", user, "n", n)...); !reflect.DeepEqual(got, want) {
		o.t.Errorf("the item %.20s/%d has the attributes %v, want %v", user, n, got, pairs)
	}
}

// addIndex creates the global index "by_state" on "state" and the binary "code", and waits for it.
func (o ordersTable) addIndex() {
	index := &types.CreateGlobalSecondaryIndexAction{
		IndexName: new("by_state"), KeySchema: keySchema("state", "code"),
		Projection: &types.Projection{ProjectionType: types.ProjectionTypeKeysOnly},
	}
	attributes := []types.AttributeDefinition{attributeOfType("state", "S"), attributeOfType("code", "B")}
	_, err := o.UpdateTable(o.t.Context(), &dynamodb.UpdateTableInput{
		TableName:                   o.name,
		AttributeDefinitions:        attributes,
		GlobalSecondaryIndexUpdates: []types.GlobalSecondaryIndexUpdate{{Create: index}},
	})
	noError(o.t, err)
	o.awaitIndex()
}

func (o ordersTable) awaitIndex() {
	waittest.Eventually(o.t, "the index to be active", func() bool {
		d, err := o.DescribeTable(o.t.Context(), &dynamodb.DescribeTableInput{TableName: o.name})
		return err == nil && d.Table.GlobalSecondaryIndexes[0].IndexStatus == types.IndexStatusActive
	})
}

// wantOpen checks the sort keys of the open orders in the index, which it reads in pages of two.
func (o ordersTable) wantOpen(want ...string) {
	o.t.Helper()
	pages := dynamodb.NewQueryPaginator(o, &dynamodb.QueryInput{
		TableName: o.name, IndexName: new("by_state"), Limit: new(int32(2)), KeyConditionExpression: new("#s = :s"),
		ExpressionAttributeNames: map[string]string{"#s": "state"}, ExpressionAttributeValues: dynamoItem(":s", "open"),
	})

	var got []string
	for pages.HasMorePages() {
		page, err := pages.NextPage(o.t.Context())
		noError(o.t, err)
		for _, item := range page.Items {
			got = append(got, item["n"].(*types.AttributeValueMemberN).Value)
		}
	}
	if !slices.Equal(got, want) {
		o.t.Errorf("the index has the orders %v, want %v", got, want)
	}
}

func wantAWSError(t *testing.T, err error, code, words string) {
	t.Helper()
	e, ok := errors.AsType[smithy.APIError](err)
	if !ok || e.ErrorCode() != code || !strings.Contains(e.Error(), words) {
		t.Errorf("the call returned %v, want %s with %q", err, code, words)
	}
}

func TestOneOfConcurrentCallsCreatesATableWhileAMemberIsDown(t *testing.T) {
	simulate(t, 3, nil, func(t *testing.T, c *cluster) {
		c.run("kill", "3")

		var calls sync.WaitGroup
		var numCreated atomic.Int32
		for i := range 6 {
			calls.Go(func() {
				if err := c.ordersTable(1+i%2, "orders").create(); err != nil {
					wantAWSError(t, err, "ResourceInUseException", "already exists")
				} else {
					numCreated.Add(1)
				}
			})
		}
		if calls.Wait(); numCreated.Load() != 1 {
			t.Errorf("%d calls have created the table, want 1", numCreated.Load())
		}

		noError(t, c.ordersTable(2, "orders").put("ada", 1, "total", 5))
		c.run("start", "3")
		waittest.NoError(t, "n3 to serve the table", func() error { return c.ordersTable(3, "orders").put("ada", 2) })
		c.ordersTable(3, "orders").want("ada", 1, "total", 5)
	})
}

// A lossyHTTP loses the response to the first attempt of each call.
type lossyHTTP struct{ *http.Client }

func (l lossyHTTP) Do(r *http.Request) (*http.Response, error) {
	response, err := l.Client.Do(r)
	if err != nil || !strings.HasPrefix(r.Header.Get("Amz-Sdk-Request"), "attempt=1") {
		return response, err
	}

	_, _ = io.Copy(io.Discard, response.Body)
	return nil, cmp.Or(response.Body.Close(), errors.New("connection reset"))
}

func TestRetryOfAnSDKCountsOnce(t *testing.T) {
	simulate(t, 3, nil, func(t *testing.T, c *cluster) {
		ctx, o := t.Context(), c.ordersTable(1, "orders")
		o.Client = dynamodb.New(o.Options(), withHTTP(lossyHTTP{c.http}))
		noError(t, o.create())

		key, add, one := dynamoItem("user", "ada", "n", 1), new("ADD visits :one"), dynamoItem(":one", 1)
		_, err := o.PutItem(ctx, &dynamodb.PutItemInput{
			TableName: o.name, Item: key, ConditionExpression: new("attribute_not_exists(n)"),
		})
		noError(t, err)

		updated, err := o.UpdateItem(ctx, &dynamodb.UpdateItemInput{
			TableName: o.name, Key: key, UpdateExpression: add, ExpressionAttributeValues: one,
			ReturnValues: types.ReturnValueUpdatedNew,
		})
		if noError(t, err); !reflect.DeepEqual(updated.Attributes, dynamoItem("visits", 1)) {
			t.Errorf("the retry returned %v, want the result of the first attempt", updated.Attributes)
		}

		_, err = o.ExecuteStatement(ctx, &dynamodb.ExecuteStatementInput{
			Statement: new(`UPDATE orders SET visits = visits + 10 WHERE "user" = 'ada' AND n = 1`),
		})
		noError(t, err)

		transaction := &dynamodb.TransactWriteItemsInput{ClientRequestToken: new("token")}
		for _, key := range []map[string]types.AttributeValue{key, dynamoItem("user", "bob", "n", 1)} {
			transaction.TransactItems = append(transaction.TransactItems, types.TransactWriteItem{
				Update: &types.Update{
					TableName: o.name, Key: key, UpdateExpression: add, ExpressionAttributeValues: one,
				},
			})
		}
		for range 2 {
			_, err = o.TransactWriteItems(ctx, transaction)
			noError(t, err)
		}

		transaction.TransactItems = transaction.TransactItems[1:]
		_, err = o.TransactWriteItems(ctx, transaction)
		wantAWSError(t, err, "IdempotentParameterMismatchException", "")

		o.want("ada", 1, "visits", 12)
		o.want("bob", 1, "visits", 1)
	})
}

func TestGlobalIndexHoldsOnlyItemsWithItsWholeKey(t *testing.T) {
	simulate(t, 4, nil, func(t *testing.T, c *cluster) {
		o := c.ordersTable(1, "orders")
		noError(t, o.create())

		// Base64 would sort 0xff first, and the two long codes differ only in their last byte.
		long := strings.Repeat("x", 1023)
		for n, code := range []any{[]byte{0xff}, []byte(long + "b"), []byte(long + "a"), []byte{0}, "text"} {
			noError(t, o.put(fmt.Sprint("user", n), n, "state", "open", "code", code))
		}
		noError(t, o.put("ada", 5, "state", "open"))

		o.addIndex()
		o.wantOpen("3", "2", "1", "0")
		wantAWSError(t, o.put("ada", 6, "state", "open", "code", "text"), "ValidationException", "by_state")

		noError(t, o.put("user3", 3, "state", "done", "code", []byte{0}))
		c.run("kill", "2")
		o.wantOpen("2", "1", "0")
	})
}

func TestTimeToLiveDeletesOnlyItemsThatAreStillDue(t *testing.T) {
	simulate(t, 3, nil, func(t *testing.T, c *cluster) {
		o, soon := c.ordersTable(1, "orders"), int(time.Now().Add(time.Minute).Unix())
		noError(t, o.create())

		kept := []any{soon + 3600, fmt.Sprint(soon), int(time.Now().AddDate(-6, 0, 0).Unix())}
		for n, until := range kept {
			noError(t, cmp.Or(o.put("kept", n, "until", soon), o.put("kept", n, "until", until)))
		}
		for n := range 20 {
			noError(t, o.put(fmt.Sprint("due", n), n, "until", soon))
		}

		_, err := o.UpdateTimeToLive(t.Context(), &dynamodb.UpdateTimeToLiveInput{
			TableName:               o.name,
			TimeToLiveSpecification: &types.TimeToLiveSpecification{AttributeName: new("until"), Enabled: new(true)},
		})
		noError(t, err)
		c.run("kill", "3")

		waittest.Eventually(t, "the due items to be deleted", func() bool {
			page, err := o.Scan(t.Context(), &dynamodb.ScanInput{TableName: o.name})
			if err == nil && page.Count < 23 && time.Now().Unix() < int64(soon) {
				t.Fatal("an item was deleted before its time")
			}
			return err == nil && int(page.Count) <= len(kept)
		}, waittest.Within(3*time.Minute), waittest.Every(5*time.Second))

		for n, until := range kept {
			o.want("kept", n, "until", until)
		}
	})
}

func TestOtherInterfacesKeepATableValid(t *testing.T) {
	simulate(t, 3, nil, func(t *testing.T, c *cluster) {
		const bucket, confirmed = "/v1/buckets/users", "/v1/buckets/users?confirm=users"
		const definition = `{"AttributeDefinitions":[{"AttributeName":"id","AttributeType":"S"}],` +
			`"KeySchema":[{"AttributeName":"id","KeyType":"HASH"}],"DeletionProtectionEnabled":%t}`
		const declaration = `{"conflicts":"linearizable","partition_delimiter":"/","table":` + definition + `}`
		c.do(200, "PUT", 1, bucket, fmt.Sprintf(declaration, true))
		c.do(200, "PUT", 2, bucket, fmt.Sprintf(declaration, true))
		c.do(409, "PUT", 1, confirmed, fmt.Sprintf(declaration, false))
		c.do(409, "PATCH", 1, confirmed, `{"table":null}`)
		c.do(400, "PATCH", 1, confirmed, `{"ttl":"1h"}`)
		c.do(400, "DELETE", 1, confirmed, "")
		c.do(200, "PUT", 1, confirmed, `{"changes":"1h"}`)

		o := c.ordersTable(2, "users")
		put := func(pairs ...any) error {
			_, err := o.PutItem(t.Context(), &dynamodb.PutItemInput{TableName: o.name, Item: dynamoItem(pairs...)})
			return err
		}
		noError(t, put("id", "ada", "age", 36))

		const key, item = bucket + "/keys/ada", `{"age":{"N":"36"},"id":{"S":"ada"}}`
		for _, value := range []string{"text", `{"id":"ada"}`, `{"id":{"S":"bob"}}`, `{"id":{"S":"ada"},"a":1}`} {
			c.do(422, "PUT", 3, key, value)
		}
		c.do(422, "PATCH", 3, key, `{"id":null}`, "Content-Type", "application/merge-patch+json")

		if got := c.do(200, "GET", 3, key, ""); string(got.body) != item {
			t.Errorf("the key holds %s, want %s", got.body, item)
		}

		feed, err := c.http.Get(c.url(3, bucket+"/changes"))
		noError(t, err)
		events := bufio.NewScanner(feed.Body)
		var snapshot string
		for events.Scan() && !strings.Contains(events.Text(), "snapshot_end") {
			snapshot += events.Text()
		}
		if noError(t, feed.Body.Close()); !strings.Contains(snapshot, `"ada"`) {
			t.Errorf("the change feed begins with %s, want the item", snapshot)
		}

		c.do(200, "PATCH", 1, confirmed, `{"max_bytes":1}`)
		waittest.Eventually(t, "the quota to refuse an item", func() bool {
			err = put("id", time.Now().String())
			return err != nil
		})
		wantAWSError(t, err, "QuotaExceededException", "")
		c.awaitOverQuota(1)

		c.do(204, "PUT", 1, "/v1/buckets/carts/keys/ada", "apples")
		wantAWSError(t, c.ordersTable(1, "carts").create(), "ResourceInUseException", "has keys")
	})
}

func TestSizeOfAnItemsJSON(t *testing.T) {
	simulate(t, 1, []string{"STARLING_REPLICAS=1"}, func(t *testing.T, c *cluster) {
		o := c.ordersTable(1, "orders")
		noError(t, o.create())

		// The JSON escapes each of these characters, and so exceeds the node's max_value_bytes.
		text := strings.Repeat("\x01", 390<<10)
		noError(t, o.put("ada", 1, "text", text))
		sortKey := table.EncodeSortKey(table.Value{Type: table.Number, Text: "1"})
		key := "/v1/buckets/orders/keys/" + url.PathEscape("ada/"+sortKey)
		c.do(204, "PUT", 1, key, string(c.do(200, "GET", 1, key, "").body))

		c.do(200, "PATCH", 1, "/v1/buckets/orders?confirm=orders", `{"max_value_bytes":1000}`)
		wantAWSError(t, o.put("ada", 2, "text", text), "ValidationException", "at most 1000")

		double := func() error {
			_, err := o.UpdateItem(t.Context(), &dynamodb.UpdateItemInput{
				TableName: o.name, Key: dynamoItem("user", "ada", "n", 2), UpdateExpression: new("SET b = a"),
			})
			return err
		}
		noError(t, o.put("ada", 2, "a", text[:100]))
		wantAWSError(t, double(), "ValidationException", "at most 1000")
		o.want("ada", 2, "a", text[:100])
	})
}

func TestRestoreBringsBackADeletedTableWithTheLongestNames(t *testing.T) {
	withOperator(t, 1, func(t *testing.T, c *cluster, operator *operator) {
		o, user := c.ordersTable(1, strings.Repeat("t", 255)), strings.Repeat("/", 2048)
		noError(t, o.create())
		o.addIndex()

		attributes := []any{"state", "open", "code", []byte{1}, "text", strings.Repeat("\x01", 390<<10)}
		noError(t, o.put(user, -1, attributes...))
		operator.job(admin.JobCreate, admin.BackupRequest{})

		_, err := o.DeleteTable(t.Context(), &dynamodb.DeleteTableInput{TableName: o.name})
		noError(t, err)
		wantAWSError(t, o.put(user, 2), "ResourceNotFoundException", "")

		operator.job(admin.JobRestore, admin.BackupRequest{Buckets: []string{*o.name}, Undelete: true})
		o.want(user, -1, attributes...)
		o.awaitIndex()
		o.wantOpen("-1")
	})
}

func TestUnsupportedAndMalformedRequestsAreRefusedByName(t *testing.T) {
	simulate(t, 1, []string{"STARLING_REPLICAS=1"}, func(t *testing.T, c *cluster) {
		noError(t, c.ordersTable(1, "orders").create())

		deepValue := strings.Repeat(`{"L":[`, 4000) + strings.Repeat("]}", 4000)
		for _, tc := range []struct{ operation, members, code, words string }{
			{"UpdateTable", `"StreamSpecification":{"StreamEnabled":true}`, "Validation", "streams"},
			{"UpdateTable", `"SSESpecification":{"Enabled":true}`, "Validation", "KMS"},
			{"UpdateTable", `"ReplicaUpdates":[{"Create":{"RegionName":"eu"}}]`, "Validation", "ReplicaUpdates"},
			{"CreateBackup", `"BackupName":"b"`, "UnknownOperation", "starling backup"},
			{"PutItem", `"Item":{"a":` + deepValue + `}`, "Validation", "Nesting"},
			{"PutItem", `"Item":[`, "Validation", ""},
			{"Scan", `"FilterExpression":"` + strings.Repeat("(", 1<<20) + `"`, "Validation", "size"},
		} {
			got := c.do(400, "POST", 1, "/", `{"TableName":"orders",`+tc.members+"}",
				"X-Amz-Target", "DynamoDB_20120810."+tc.operation)
			body := string(got.body)
			if !strings.Contains(body, "#"+tc.code+"Exception") || !strings.Contains(body, tc.words) {
				t.Errorf("%s with %.60s returned %.300s, want %s with %q",
					tc.operation, tc.members, body, tc.code, tc.words)
			}
		}
	})
}
