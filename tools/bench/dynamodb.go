package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/minio/minio-go/v7/pkg/signer"

	"starling/client"
	"starling/client/admin"
	"starling/lab"
	"starling/tools/harness"
)

// An itemSet describes the items of one table. Each partition key has perPage items, which one
// query returns.
type itemSet struct{ bytes, count, perPage, connections int }

func (s itemSet) name() string { return fmt.Sprint("items-", s.bytes) }

// text returns a string that brings an item to about s.bytes.
func (s itemSet) text() string {
	const otherAttributeBytes = 25
	return base64.RawURLEncoding.EncodeToString(harness.RandomBytes(s.bytes))[:s.bytes-otherAttributeBytes]
}

var itemOperations = []string{"PutItem", "GetItem", "UpdateItem", "Query"}

// dynaliteGoals holds the rates that one node should reach, relative to Dynalite.
var dynaliteGoals = map[string]float64{"PutItem": 1.5, "GetItem": 2, "Query": 2}

// An itemAPI is one way to store items.
type itemAPI struct {
	// nodes is the cluster that is measured, and that provides the TLS configuration.
	nodes     *harness.Bench
	endpoints []string
	create    func(context.Context, itemSet) error
	// request returns the request to an endpoint that applies an operation to the i-th item.
	request func(endpoint, operation string, s itemSet, i int) *http.Request
	// idHeaders is the format of the header lines that identify a call.
	idHeaders string
}

// dynamoDB compares the DynamoDB API with Starling's own API, and with Dynalite.
func dynamoDB(b *harness.Bench, f *flag.FlagSet) func(context.Context) error {
	r := defineRounds(f, 9)
	program := f.String("dynalite", "bin/.dynalite/node_modules/.bin/dynalite", "path of the Dynalite `executable`")
	only := f.String("only", "", "measure only the rows that contain this text, such as 'own API, Query, 100'")

	return func(ctx context.Context) error {
		tables, own, err := startSecureAPIs(ctx, b)
		if err != nil {
			return err
		}

		single := b.NewSideCluster()
		if err := single.StartNodes(ctx, 1, "STARLING_DURABILITY=sync", "STARLING_REPLICAS=1"); err != nil {
			return err
		}

		dynalite, stop, err := startDynalite(ctx, single, *program)
		if err != nil {
			return err
		}
		defer stop()

		b.Row("AGAINST\tPER SECOND\tOTHER\tRATIO (QUARTILES)\tCPU µs\tOTHER\t")
		c := itemComparison{b, r, *only}
		for _, s := range []itemSet{{100, 10_000, 10, 32}, {400_000, 64, 2, 4}} {
			ownErr := c.run(ctx, "own API", s, [2]itemAPI{tables, own}, func(string) float64 { return 0.8 })
			alone := [2]itemAPI{signedAPI(single, single.Endpoints, "dummy", "dummy"), dynalite}
			if err := cmp.Or(ownErr, c.run(ctx, "Dynalite", s, alone, func(op string) float64 {
				return dynaliteGoals[op]
			})); err != nil {
				return err
			}
		}
		return nil
	}
}

type itemComparison struct {
	*harness.Bench
	*rounds
	only string
}

// run adds a row for each operation. goal returns the ratio of the rates that is wanted.
func (c itemComparison) run(
	ctx context.Context, rival string, s itemSet, apis [2]itemAPI, goal func(operation string) float64,
) error {
	// A new bucket makes the next write of every key take a second round, so create both first.
	fill := sync.OnceValue(func() error {
		return errors.Join(apis[0].create(ctx, s), apis[1].create(ctx, s),
			newReplay(apis[0], "PutItem", s).sendAll(ctx), newReplay(apis[1], "PutItem", s).sendAll(ctx))
	})

	for _, operation := range itemOperations {
		row := fmt.Sprintf("%s, %s, %d bytes", rival, operation, s.bytes)
		if !strings.Contains(row, c.only) {
			continue
		}

		lab.Logf("measuring: %s", row)
		if err := fill(); err != nil {
			return err
		}

		var replays [2]*replay
		for i, api := range apis {
			replays[i] = newReplay(api, operation, s)
			if _, err := replays[i].measure(ctx, c.warmUp/15); err != nil {
				return err
			}
		}

		trials, err := alternate(c.rounds, len(apis), func(i int) (harness.TrialResult, error) {
			return replays[i].measure(ctx, c.length)
		})
		if err != nil {
			return err
		}

		ratio, text := speedup(trials[0], trials[1])
		first, other := harness.MedianOf(trials[0]), harness.MedianOf(trials[1])
		otherCPU := fmt.Sprintf("%.0f", other.CPUMicros)
		if rival == "Dynalite" { // It has no metrics.
			otherCPU = ""
		}

		c.Row("%s\t%.0f\t%.0f\t%s\t%.0f\t%s\t", row, first.PerSecond, other.PerSecond, text, first.CPUMicros, otherCPU)
		if ratio < goal(operation) {
			c.RecordSpeedMiss("%s: %.2f of the other's rate, wanted %v", row, ratio, goal(operation))
		}
	}
	return nil
}

// startSecureAPIs starts three secure nodes, and returns their two APIs.
func startSecureAPIs(ctx context.Context, b *harness.Bench) (tables, own itemAPI, _ error) {
	if err := b.IssueCertificates(ctx); err != nil {
		return tables, own, err
	}
	if err := b.StartNodes(ctx, 3, "STARLING_DURABILITY=sync"); err != nil {
		return tables, own, err
	}

	token, err := b.CreateUser(ctx, "bench", admin.ParseGrant("admin"),
		admin.ParseGrant("read *"), admin.ParseGrant("write *"), admin.ParseGrant("list *"))
	if err != nil {
		return tables, own, err
	}

	key, err := admin.New(b.Dial(ctx)).CreateAccessKey(ctx, "bench", time.Hour, "")
	if err != nil {
		return tables, own, err
	}
	return signedAPI(b, b.Endpoints, key.ID, key.Secret), ownAPI(b, token), nil
}

// ownAPI stores each item as plain JSON in a linearizable bucket, and sends the headers of the
// client libraries.
func ownAPI(b *harness.Bench, token string) itemAPI {
	api := itemAPI{nodes: b, endpoints: b.Endpoints, idHeaders: "Idempotency-Key: %x\r\nIdempotency-Age: 0\r\n"}

	api.create = func(ctx context.Context, s itemSet) error {
		properties := client.BucketProperties{Conflicts: "linearizable", PartitionDelimiter: "/"}
		_, err := b.Dial(ctx).CreateBucket(ctx, "own-"+s.name(), properties)
		return err
	}

	api.request = func(endpoint, operation string, s itemSet, i int) *http.Request {
		method, path, body := http.MethodGet, fmt.Sprintf("/%d%%2F%d", i/s.perPage, i), ""
		switch operation {
		case "PutItem":
			method, body = http.MethodPut, fmt.Sprintf(`{"p":"%d","s":"%d","n":0,"text":%q}`, i/s.perPage, i, s.text())
		case "UpdateItem":
			method, body = http.MethodPatch, `[{"op":"increment","path":"/n","delta":1}]`
		case "Query":
			path = fmt.Sprintf("?prefix=%d%%2F&values=true&limit=%d", i/s.perPage, s.perPage)
		}

		url := endpoint + "/v1/buckets/own-" + s.name() + "/keys" + path
		r, _ := http.NewRequest(method, url, strings.NewReader(body)) // The URL is valid.
		r.Header.Set("Authorization", "Bearer "+token)
		r.Header.Set("Content-Type", "application/json")
		return r
	}
	return api
}

// signedAPI uses DynamoDB's API, and sends the headers of the AWS SDKs.
func signedAPI(nodes *harness.Bench, endpoints []string, keyID, secret string) itemAPI {
	api := itemAPI{nodes: nodes, endpoints: endpoints}
	api.idHeaders = "Amz-Sdk-Invocation-Id: %x\r\nAmz-Sdk-Request: attempt=1; max=3\r\n"

	sign := func(endpoint, operation string, s itemSet, members string) *http.Request {
		body := fmt.Appendf(nil, `{"TableName":%q,%s}`, s.name(), members)
		r, _ := http.NewRequest(http.MethodPost, endpoint+"/", bytes.NewReader(body)) // The URL is valid.
		r.Header.Set("Content-Type", "application/x-amz-json-1.0")
		r.Header.Set("X-Amz-Target", "DynamoDB_20120810."+operation)
		r.Header.Set("X-Amz-Content-Sha256", fmt.Sprintf("%x", sha256.Sum256(body)))
		return signer.SignV4WithServiceType(*r, keyID, secret, "", "us-east-1", "dynamodb")
	}

	api.create = func(ctx context.Context, s itemSet) error {
		r := &replay{itemAPI: api, connections: 1}
		r.add(sign(endpoints[0], "CreateTable", s, `"BillingMode":"PAY_PER_REQUEST","AttributeDefinitions":`+
			`[{"AttributeName":"p","AttributeType":"S"},{"AttributeName":"s","AttributeType":"S"}],`+
			`"KeySchema":[{"AttributeName":"p","KeyType":"HASH"},{"AttributeName":"s","KeyType":"RANGE"}]`))
		return r.sendAll(ctx)
	}

	api.request = func(endpoint, operation string, s itemSet, i int) *http.Request {
		key := fmt.Sprintf(`"p":{"S":"%d"},"s":{"S":"%d"}`, i/s.perPage, i)
		members := `"ConsistentRead":true,"Key":{` + key + `}`
		switch operation {
		case "PutItem":
			members = fmt.Sprintf(`"Item":{%s,"n":{"N":"0"},"text":{"S":%q}}`, key, s.text())
		case "UpdateItem":
			members = `"Key":{` + key + `},"UpdateExpression":"ADD n :n","ExpressionAttributeValues":{":n":{"N":"1"}}`
		case "Query":
			members = fmt.Sprintf(`"ConsistentRead":true,"Limit":%d,"KeyConditionExpression":"p = :p",`+
				`"ExpressionAttributeValues":{":p":{"S":"%d"}}`, s.perPage, i/s.perPage)
		}
		return sign(endpoint, operation, s, members)
	}
	return api
}

// startDynalite starts a server that stores its data in LevelDB, without syncing it.
func startDynalite(ctx context.Context, beside *harness.Bench, program string) (_ itemAPI, stop func(), _ error) {
	port := strconv.Itoa(beside.Base + 25)
	server := exec.CommandContext(ctx, program, "--host", "127.0.0.1", "--port", port,
		"--createTableMs", "0", "--path", filepath.Join(beside.Home, "dynalite"))
	if err := server.Start(); err != nil {
		return itemAPI{}, nil, fmt.Errorf("%w: install Dynalite, or pass its path with -dynalite", err)
	}

	err := lab.Within(ctx, time.Minute, time.Second/4, func(ctx context.Context) error {
		conn, err := beside.DialTCP(ctx, "127.0.0.1:"+port)
		if err != nil {
			return err
		}
		return conn.Close()
	})
	if err != nil {
		harness.Kill(server)
		return itemAPI{}, nil, errors.Join(errors.New("dynalite does not listen"), err)
	}

	api := signedAPI(beside, []string{"http://127.0.0.1:" + port}, "dummy", "dummy")
	return api, func() { harness.Kill(server) }, nil
}
