package dynamodb

import (
	"context"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"starling/coordinator"
	"starling/coordinator/listing"
	"starling/server/httpapi/gate"
	"starling/server/httpapi/internal/op"
	"starling/store/bucket"
	"starling/store/index"
)

// Items reads and writes single keys. It is implemented by [coordinator.Coordinator].
type Items interface {
	Get(ctx context.Context, req coordinator.GetRequest) (coordinator.GetResult, error)
	Put(ctx context.Context, req coordinator.Write) (coordinator.PutResult, error)
}

// Groups reads and writes several keys. It is implemented by [coordinator.Coordinator].
type Groups interface {
	Batch(ctx context.Context, ops []coordinator.BatchOp) []coordinator.BatchResult
	Transact(ctx context.Context, t coordinator.Transaction) (coordinator.TransactionResult, error)
}

// Indexes reads secondary indexes. It is implemented by [listing.Lister].
type Indexes interface {
	Query(ctx context.Context, req listing.QueryRequest) (listing.Page, error)
}

// A Catalog changes and measures the buckets of tables.
type Catalog interface {
	// ChangeTable replaces the named record with the result of change, which may be called more
	// than once. The changes of one name take effect one after the other.
	ChangeTable(ctx context.Context, name string, change func(bucket.Registry) (bucket.Record, error)) error
	// MeasureTable returns a recent estimate of a table's items and their stored bytes.
	MeasureTable(ctx context.Context, h bucket.Handle) (items, bytes int64)
	// IndexStates describes the indexes of a table, by the text of their [index.Fields].
	IndexStates(ctx context.Context, h bucket.Handle) map[string]IndexState
}

// An IndexState describes one index in the whole cluster.
type IndexState struct {
	// IsReady is true if every member that responds has built the index.
	IsReady bool
	// Bytes estimates the size of one replica's entries.
	Bytes int64
}

func stateOf(states map[string]IndexState, fields index.Fields) IndexState {
	return states[fields.String()]
}

// Options configures an [API]. All fields are required.
type Options struct {
	Items   Items
	Groups  Groups
	Indexes Indexes
	Catalog Catalog
}

// An API serves the requests of one node. It is safe for concurrent use.
type API struct {
	Options
	gate     *gate.Gate
	requests *prometheus.CounterVec
	keys     signingKeys
}

// New returns an API, and registers its metric unless reg is nil.
func New(o Options, g *gate.Gate, reg prometheus.Registerer) *API {
	api := &API{Options: o, gate: g}
	api.requests = promauto.With(reg).NewCounterVec(prometheus.CounterOpts{
		Name: "starling_dynamodb_requests_total",
		Help: "Requests to the DynamoDB API, by operation and by result: ok, or the type of the error.",
	}, []string{"operation", "result"})

	api.requests.WithLabelValues("GetItem", "ok") // The metric exists before the first request.
	return api
}

const targetHeader = "X-Amz-Target"

// Matches reports whether r is a request to this API.
func Matches(r *http.Request) bool {
	return r.Method == http.MethodPost && r.URL.Path == "/" && r.Header[targetHeader] != nil
}

// An operation is one value of the header X-Amz-Target.
type operation struct {
	// kind is the closest request of Starling's own API, under which the operation is counted too.
	kind  op.Kind
	serve func(*call) (response any, _ error)
}

// newOperation returns the operation that decodes its request, and passes it to serve.
func newOperation[Request any](kind op.Kind, serve func(*call, *Request) (any, error)) operation {
	return operation{kind, func(c *call) (any, error) {
		request := new(Request)
		if err := c.decode(request); err != nil {
			return nil, err
		}
		return serve(c, request)
	}}
}

var operations = map[string]operation{
	"GetItem":            newOperation(op.Get, (*call).getItem),
	"PutItem":            newOperation(op.Put, (*call).putItem),
	"UpdateItem":         newOperation(op.Patch, (*call).updateItem),
	"DeleteItem":         newOperation(op.Delete, (*call).deleteItem),
	"Query":              newOperation(op.Query, (*call).query),
	"Scan":               newOperation(op.Scan, (*call).scan),
	"BatchGetItem":       newOperation(op.Batch, (*call).batchGetItem),
	"BatchWriteItem":     newOperation(op.Batch, (*call).batchWriteItem),
	"TransactGetItems":   newOperation(op.Transaction, (*call).transactGetItems),
	"TransactWriteItems": newOperation(op.Transaction, (*call).transactWriteItems),

	"ExecuteStatement":      newOperation(op.Query, (*call).executeStatement),
	"BatchExecuteStatement": newOperation(op.Batch, (*call).batchExecuteStatement),
	"ExecuteTransaction":    newOperation(op.Transaction, (*call).executeTransaction),

	"CreateTable":        newOperation(op.Admin, (*call).createTable),
	"UpdateTable":        newOperation(op.Admin, (*call).updateTable),
	"DeleteTable":        newOperation(op.Admin, (*call).deleteTable),
	"DescribeTable":      newOperation(op.Admin, (*call).describeTable),
	"ListTables":         newOperation(op.Admin, (*call).listTables),
	"UpdateTimeToLive":   newOperation(op.Admin, (*call).updateTimeToLive),
	"DescribeTimeToLive": newOperation(op.Admin, (*call).describeTimeToLive),
	"TagResource":        newOperation(op.Admin, (*call).tagResource),
	"UntagResource":      newOperation(op.Admin, (*call).untagResource),
	"ListTagsOfResource": newOperation(op.Admin, (*call).listTagsOfResource),

	"DescribeContinuousBackups":           newOperation(op.Admin, (*call).describeContinuousBackups),
	"DescribeContributorInsights":         newOperation(op.Admin, (*call).describeContributorInsights),
	"DescribeKinesisStreamingDestination": newOperation(op.Admin, (*call).describeKinesisDestination),
	"DescribeEndpoints":                   newOperation(op.Admin, (*call).describeEndpoints),
}
