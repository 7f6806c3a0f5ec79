package e2e

import (
	"fmt"
	"strings"
	"testing"
)

// wantDynamoDB sends a request, in which single quotes stand for double quotes. The response must
// contain want, or equal it if it is an object.
func (c *cluster) wantDynamoDB(operation, request, want string) {
	c.t.Helper()
	got, want := c.callDynamoDB(operation, request), strings.ReplaceAll(want, "'", `"`)
	if got != want && (want[0] == '{' || !strings.Contains(got, want)) {
		c.t.Errorf("%s %.300s returned %.300s, want %s", operation, request, got, want)
	}
}

func (c *cluster) callDynamoDB(operation, request string) string {
	c.t.Helper()
	request = strings.ReplaceAll(request, "'", `"`)
	got, err := c.try("POST", 1, "/", request, "X-Amz-Target", "DynamoDB_20120810."+operation)
	noError(c.t, err)
	return string(got.body)
}

func withOrders(t *testing.T, test func(t *testing.T, c *cluster, o ordersTable)) {
	simulate(t, 1, []string{"STARLING_REPLICAS=1"}, func(t *testing.T, c *cluster) {
		o := c.ordersTable(1, "orders")
		noError(t, o.create())
		test(t, c, o)
	})
}

const (
	adaKey   = `{'user':{'S':'ada'},'n':{'N':'1'}}`
	adaOrder = `'TableName':'orders','Key':` + adaKey
)

func TestTokenHoldsAcrossTables(t *testing.T) {
	withOrders(t, func(t *testing.T, c *cluster, o ordersTable) {
		noError(t, c.ordersTable(1, "returns").create())
		first := `{'Update':{` + adaOrder + `,'UpdateExpression':'ADD c :n',` +
			`'ExpressionAttributeValues':{':n':{'N':'1'}}}}`
		second := strings.Replace(first, "orders", "returns", 1)

		const request = `{'ClientRequestToken':'t','TransactItems':[%s,%s]}`
		c.wantDynamoDB("TransactWriteItems", fmt.Sprintf(request, first, second), "{}")
		c.wantDynamoDB("TransactWriteItems", fmt.Sprintf(request, second, first), "IdempotentParameterMismatch")
		o.want("ada", 1, "c", 1)
	})
}

func TestUpdatesThatRemove(t *testing.T) {
	withOrders(t, func(t *testing.T, c *cluster, o ordersTable) {
		c.wantDynamoDB("UpdateItem", `{`+adaOrder+`,'UpdateExpression':'REMOVE a, b.c','ReturnValues':'ALL_NEW'}`, "{}")
		c.wantDynamoDB("GetItem", `{`+adaOrder+`}`, "{}")

		c.wantDynamoDB("UpdateItem", `{`+adaOrder+`,'UpdateExpression':'SET l = :l',`+
			`'ExpressionAttributeValues':{':l':{'L':[{'S':'a'},{'S':'b'}]}}}`, "{}")
		c.wantDynamoDB("UpdateItem", `{`+adaOrder+`,'UpdateExpression':'REMOVE l[0]','ReturnValues':'UPDATED_NEW'}`,
			`{'Attributes':{'l':{'L':[{'S':'b'}]}}}`)
	})
}

func TestIndexOmitsEarlierItemsWithInvalidKeys(t *testing.T) {
	withOrders(t, func(t *testing.T, c *cluster, o ordersTable) {
		for n, size := range []int{0, 1, 1024, 1025} {
			noError(t, o.put("ada", n, "state", "open", "code", make([]byte, size), "total", 5))
		}
		o.addIndex()
		o.wantOpen("1", "2")

		const refusal = "does not project one or more filter attributes"
		const values = `'ExpressionAttributeNames':{'#s':'state','#t':'total'},` +
			`'ExpressionAttributeValues':{':s':{'S':'open'}}`
		c.wantDynamoDB("Query", `{'TableName':'orders','IndexName':'by_state','KeyConditionExpression':'#s = :s',`+
			`'FilterExpression':'attribute_not_exists(#t)',`+values+`}`, refusal)
		c.wantDynamoDB("ExecuteStatement", `{'Statement':'SELECT * FROM orders.by_state `+
			`WHERE state = ? AND total = 5','Parameters':[{'S':'open'}]}`, refusal)
		c.wantDynamoDB("ExecuteStatement", `{'Statement':'SELECT * FROM orders.by_state `+
			`WHERE state = ? AND total = 5 OR state = ?','Parameters':[{'S':'open'},{'S':'paid'}]}`, `{'Items':[]}`)
	})
}

func TestQueryThatEndsAtItsBoundHasNoLastKey(t *testing.T) {
	withOrders(t, func(t *testing.T, c *cluster, o ordersTable) {
		for n := range 3 {
			noError(t, o.put("ada", n))
		}

		const last = `,'LastEvaluatedKey':{'n':{'N':'0'},'user':{'S':'ada'}}`
		for _, tc := range []struct{ operator, n, isForward, rest string }{
			{"=", "1", "true", ""}, {"<=", "0", "true", ""}, {">=", "2", "false", ""},
			{"<=", "1", "true", last}, {"<=", "0", "false", last},
		} {
			c.wantDynamoDB("Query", fmt.Sprintf(`{'TableName':'orders','Select':'COUNT','Limit':1,`+
				`'KeyConditionExpression':'#u = :u AND n %s :n','ExpressionAttributeNames':{'#u':'user'},`+
				`'ExpressionAttributeValues':{':u':{'S':'ada'},':n':{'N':'%s'}},'ScanIndexForward':%s}`,
				tc.operator, tc.n, tc.isForward), `{'Count':1,'ScannedCount':1`+tc.rest+`}`)
		}
	})
}

func TestResultsOfTransactions(t *testing.T) {
	withOrders(t, func(t *testing.T, c *cluster, o ordersTable) {
		var gets []string
		for n := range 11 {
			noError(t, o.put("ada", n, "text", strings.Repeat("x", 399<<10)))
			gets = append(gets, fmt.Sprintf(`{'Get':{'TableName':'orders','ProjectionExpression':'absent',`+
				`'Key':{'user':{'S':'ada'},'n':{'N':'%d'}}}}`, n))
		}
		c.wantDynamoDB("TransactGetItems", `{'TransactItems':[`+gets[0]+`]}`, `{'Responses':[{}]}`)
		c.wantDynamoDB("TransactGetItems", `{'TransactItems':[`+strings.Join(gets, ",")+`]}`, "limit of 4 MB")

		o.addIndex()
		c.wantDynamoDB("TransactWriteItems",
			`{'TransactItems':[{'Put':{'TableName':'orders','Item':{'user':{'N':'1'},'n':{'N':'1'}}}}]}`,
			"reasons [ValidationError]")
		c.wantDynamoDB("TransactWriteItems", `{'TransactItems':[{'Update':{`+adaOrder+
			`,'UpdateExpression':'SET code = :c','ExpressionAttributeValues':{':c':{'B':''}}}}]}`,
			"#ValidationException")
		c.wantDynamoDB("ExecuteTransaction",
			`{'TransactStatements':[{'Statement':'EXISTS(SELECT * FROM orders.by_state)'}]}`,
			"not supported on an index")
	})
}

func TestTableSettings(t *testing.T) {
	withOrders(t, func(t *testing.T, c *cluster, o ordersTable) {
		const update = `{'TableName':'orders','OnDemandThroughput':{%s}}`
		c.wantDynamoDB("UpdateTable", fmt.Sprintf(update, `'MaxWriteRequestUnits':2`), `'MaxWriteRequestUnits':2`)
		c.wantDynamoDB("UpdateTable", fmt.Sprintf(update, `'MaxReadRequestUnits':1`),
			`'MaxReadRequestUnits':1,'MaxWriteRequestUnits':2`)

		const arn = `'ResourceArn':'arn:aws:dynamodb:us-east-1:123456789012:table/orders'`
		c.wantDynamoDB("TagResource", `{`+arn+`,'Tags':[{'Key':'größe:a/b','Value':'1 + 1'}]}`, "{}")
		c.wantDynamoDB("TagResource", `{`+arn+`,'Tags':[{'Key':'a','Value':'100%'}]}`, "#ValidationException")
		c.wantDynamoDB("TagResource", `{`+arn+`}`, "#ValidationException")
	})
}

func TestDecoderStopsAtTooManyElements(t *testing.T) {
	withOrders(t, func(t *testing.T, c *cluster, o ordersTable) {
		c.wantDynamoDB("TransactWriteItems", `{'TransactItems':[{}`+strings.Repeat(",{}", 300_000)+`]}`,
			"parameters and elements")
	})
}
