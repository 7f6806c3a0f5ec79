//go:build dynamodb

package e2e

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
	"github.com/aws/smithy-go/middleware"

	"starling/internal/waittest"
)

// startHTTPProxy runs HAProxy with the configuration in deploy/haproxy, and returns its URL. It
// balances between the nodes 1 to n, which may include nodes that join later.
func (c *cluster) startHTTPProxy(n int) string {
	text, err := os.ReadFile(filepath.Join(root, "deploy", "haproxy", "haproxy.cfg"))
	noError(c.t, err)

	var servers strings.Builder
	for i := 1; i <= n; i++ {
		fmt.Fprintf(&servers, "    server n%d 127.0.0.1:%d\n", i, c.base+10*i)
	}

	address, dir := fmt.Sprint("127.0.0.1:", c.base+90), c.t.TempDir()
	config := strings.Replace(string(text), "127.0.0.1:4600", address, 1)
	config = regexp.MustCompile(`(?m)(^    server .*\n)+`).ReplaceAllLiteralString(config, servers.String())
	noError(c.t, os.WriteFile(filepath.Join(dir, "haproxy.cfg"), []byte(config), 0o644))
	daemon(c.t, dir, nil, "haproxy", "-n", "4000", "-f", "haproxy.cfg")

	waittest.Eventually(c.t, "HAProxy serves", func() bool {
		resp, err := c.http.Get("http://" + address + "/readyz")
		return err == nil && resp.Body.Close() == nil && resp.StatusCode == http.StatusOK
	})
	return "http://" + address
}

// The numbers of items of each kind in a ledger.
const ledgerCounters, ledgerAccounts, ledgerUnchanged = 4, 8, 400

// A ledger is a table of counters, accounts and items that never change. Each write adds to an
// item's total, and appends the number of its call to a list in the item. The list therefore names
// any call that was lost or applied twice.
type ledger struct {
	ordersTable

	// A client of the SDK stops retrying after about 35 failures in a row, and more calls than that
	// may be waiting at a frozen node when it is killed. The writes therefore use many clients.
	writers [32]*dynamodb.Client

	lastCall, retries                    atomic.Int64
	increments, transfers, audits, scans atomic.Int64 // the calls that have succeeded

	mu           sync.Mutex
	acknowledged map[string]map[int]int // by item and call, the amount that was added
	histories    map[int]string         // by call, its times and attempts, to explain a failure
}

func newLedger(t *testing.T, endpoint string) *ledger {
	l := &ledger{
		ordersTable:  ordersTable{newDynamoDB(endpoint), t, new("ledger")},
		acknowledged: map[string]map[int]int{},
		histories:    map[int]string{},
	}
	for i := range l.writers {
		l.writers[i] = newDynamoDB(endpoint)
	}

	noError(t, l.create())
	l.putUnchanged()
	return l
}

const addToLedger = "ADD amount :amount SET calls = list_append(if_not_exists(calls, :none), :call)"

func ledgerKey(name string) map[string]types.AttributeValue { return dynamoItem("user", name, "n", 0) }

func ledgerValues(call, amount int) map[string]types.AttributeValue {
	return dynamoItem(":amount", amount, ":none", &types.AttributeValueMemberL{}, ":call", &types.AttributeValueMemberL{
		Value: []types.AttributeValue{&types.AttributeValueMemberN{Value: strconv.Itoa(call)}},
	})
}

// integerOf returns the value of a number, or 0 if the attribute is absent.
func integerOf(v types.AttributeValue) (n int) {
	if number, ok := v.(*types.AttributeValueMemberN); ok {
		n, _ = strconv.Atoi(number.Value) // The test writes only integers.
	}
	return n
}

// acknowledge records a call that has added the given amounts to items.
func (l *ledger) acknowledge(call int, began time.Time, result middleware.Metadata, amounts map[string]int) {
	attempts, _ := retry.GetAttemptResults(result)
	l.retries.Add(int64(len(attempts.Results) - 1))

	history := fmt.Sprintf("it ran from %s to %s", began.Format(time.StampMilli), time.Now().Format(time.StampMilli))
	for i, attempt := range attempts.Results {
		history += fmt.Sprintf("\nerror of attempt %d: %v", i+1, attempt.Err)
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.histories[call] = history
	for name, amount := range amounts {
		if l.acknowledged[name] == nil {
			l.acknowledged[name] = map[int]int{}
		}
		l.acknowledged[name][call] = amount
	}
}

func (l *ledger) increment(name string) error {
	call, began := int(l.lastCall.Add(1)), time.Now()
	out, err := l.writers[call%len(l.writers)].UpdateItem(l.t.Context(), &dynamodb.UpdateItemInput{
		TableName: l.name, Key: ledgerKey(name),
		UpdateExpression: new(addToLedger), ExpressionAttributeValues: ledgerValues(call, 1),
	})
	if err != nil {
		return fmt.Errorf("call %d to %s: %w", call, name, err)
	}

	l.acknowledge(call, began, out.ResultMetadata, map[string]int{name: 1})
	l.increments.Add(1)
	return nil
}

func (l *ledger) transfer() error {
	call, began := int(l.lastCall.Add(1)), time.Now()
	amount, accounts := 1+rand.IntN(100), rand.Perm(ledgerAccounts)
	amounts := map[string]int{fmt.Sprint("account", accounts[0]): -amount, fmt.Sprint("account", accounts[1]): amount}

	var in dynamodb.TransactWriteItemsInput
	for name, amount := range amounts {
		in.TransactItems = append(in.TransactItems, types.TransactWriteItem{Update: &types.Update{
			TableName: l.name, Key: ledgerKey(name),
			UpdateExpression: new(addToLedger), ExpressionAttributeValues: ledgerValues(call, amount),
		}})
	}
	out, err := l.writers[call%len(l.writers)].TransactWriteItems(l.t.Context(), &in)
	if err != nil {
		return fmt.Errorf("call %d to %v: %w", call, amounts, err)
	}

	l.acknowledge(call, began, out.ResultMetadata, amounts)
	l.transfers.Add(1)
	return nil
}

// audit reads all accounts in one transaction, which must not see half of a transfer.
func (l *ledger) audit() error {
	var in dynamodb.TransactGetItemsInput
	for i := range ledgerAccounts {
		in.TransactItems = append(in.TransactItems, types.TransactGetItem{Get: &types.Get{
			TableName: l.name, Key: ledgerKey(fmt.Sprint("account", i)), ProjectionExpression: new("amount"),
		}})
	}
	out, err := l.TransactGetItems(l.t.Context(), &in)
	if err != nil {
		return err
	}

	total := 0
	for _, account := range out.Responses {
		total += integerOf(account.Item["amount"])
	}
	if total != 0 {
		return fmt.Errorf("the accounts add up to %d, want 0", total)
	}
	l.audits.Add(1)
	return nil
}

// putUnchanged writes the items that scans must return. They have even sort keys, and four of them
// share a partition key.
func (l *ledger) putUnchanged() {
	var requests []types.WriteRequest
	for i := range ledgerUnchanged {
		item := dynamoItem("user", fmt.Sprint("user", i/4), "n", 2*i, "unchanged", i+1)
		requests = append(requests, types.WriteRequest{PutRequest: &types.PutRequest{Item: item}})
	}

	for batch := range slices.Chunk(requests, 25) {
		pending := map[string][]types.WriteRequest{*l.name: batch}
		waittest.Eventually(l.t, "a batch is written", func() bool {
			out, err := l.BatchWriteItem(l.t.Context(), &dynamodb.BatchWriteItemInput{RequestItems: pending})
			noError(l.t, err)
			pending = out.UnprocessedItems
			return len(pending) == 0
		})
	}
}

// churn puts or deletes an item between the unchanged ones, at which a page of a scan may end.
func (l *ledger) churn() error {
	i := rand.IntN(ledgerUnchanged)
	user, n := fmt.Sprint("user", i/4), 2*i+1
	if rand.IntN(2) == 0 {
		return l.put(user, n)
	}

	key := dynamoItem("user", user, "n", n)
	_, err := l.DeleteItem(l.t.Context(), &dynamodb.DeleteItemInput{TableName: l.name, Key: key})
	return err
}

// A ledgerScan counts how often a paged scan has returned each unchanged item.
type ledgerScan struct {
	*ledger
	pages *dynamodb.ScanPaginator
	seen  [1 + ledgerUnchanged]int // The first element counts all other items.
}

func (l *ledger) newScan(pageSize int32) *ledgerScan {
	in := &dynamodb.ScanInput{TableName: l.name, Limit: &pageSize, ProjectionExpression: new("unchanged")}
	return &ledgerScan{ledger: l, pages: dynamodb.NewScanPaginator(l.Client, in)}
}

func (s *ledgerScan) readPage() error {
	page, err := s.pages.NextPage(s.t.Context())
	if err != nil {
		return err
	}
	for _, item := range page.Items {
		s.seen[integerOf(item["unchanged"])]++
	}
	return nil
}

// finish reads the remaining pages, and checks the result.
func (s *ledgerScan) finish() error {
	for s.pages.HasMorePages() {
		if err := s.readPage(); err != nil {
			return err
		}
	}

	for i, times := range s.seen[1:] {
		if times != 1 {
			return fmt.Errorf("a scan returned the unchanged item %d %d times", i+1, times)
		}
	}
	s.scans.Add(1)
	return nil
}

// wantEachCallOnce compares the counters and the accounts with the acknowledged calls.
func (l *ledger) wantEachCallOnce() {
	for name, amounts := range l.acknowledged {
		item, applied := l.get(name, 0), map[int]int{}
		if calls, ok := item["calls"].(*types.AttributeValueMemberL); ok {
			for _, call := range calls.Value {
				applied[integerOf(call)]++
			}
		}

		total := 0
		for call, amount := range amounts {
			if total += amount; applied[call] != 1 {
				l.t.Errorf("call %d was applied to %s %d times; %s", call, name, applied[call], l.histories[call])
			}
		}
		if got := integerOf(item["amount"]); got != total || len(applied) != len(amounts) {
			l.t.Errorf("%s has %d from %d calls, want %d from %d", name, got, len(applied), total, len(amounts))
		}
	}
}

// The clients have the SDK's default settings, and the test never repeats a call. Every call must
// succeed and count once, while nodes are killed and frozen, and a fourth node joins.
func TestDynamoDBCountsOnceDuringFaults(t *testing.T) {
	c := startCluster(t, 3)
	l := newLedger(t, c.startHTTPProxy(4))

	var phase atomic.Value
	phase.Store("the start")
	var calls sync.WaitGroup
	var isDone atomic.Bool
	stop := func() { isDone.Store(true); calls.Wait() }
	defer stop()

	report := func(call func() error) {
		began := phase.Load()
		if err := call(); err != nil {
			t.Errorf("a call that began after %q failed after %q: %v", began, phase.Load(), err)
		}
	}
	repeat := func(interval time.Duration, action func()) {
		calls.Go(func() {
			for tick := time.Tick(interval); !isDone.Load(); <-tick {
				action()
			}
		})
	}

	// A call that has reached a frozen node waits until HAProxy closes its connection. To keep up
	// their rate, these writes each have their own goroutine, as in a web server.
	start := func(call func() error) { calls.Go(func() { report(call) }) }
	repeat(time.Second/10, func() {
		for i := range ledgerCounters {
			start(func() error { return l.increment(fmt.Sprint("counter", i)) })
		}
	})

	// If this interval were a multiple of the increments' interval, HAProxy's round robin could
	// send every transfer to the frozen node.
	repeat(170*time.Millisecond, func() { start(l.transfer) })

	repeat(time.Second/10, func() { report(l.churn) })
	repeat(time.Second, func() { report(l.audit) })
	repeat(2*time.Second, func() { report(l.newScan(50).finish) })

	awaitProgress := func(what string, count *atomic.Int64, more int64) {
		goal := count.Load() + more
		waittest.Eventually(t, fmt.Sprintf("%s succeed after %q", what, phase.Load()), func() bool {
			return count.Load() >= goal
		})
	}

	// This scan reads one page between faults, so it spans them all.
	slowScan := l.newScan(30)
	noError(t, slowScan.readPage())

	// Until the join, every node owns every item. Afterwards, some calls are forwarded.
	const phases = "kill 1;start 1;pause 2;resume 2;pause 3;kill 3;start 3;add;" +
		"kill 2;start 2;pause 1;resume 1;pause 4;kill 4;start 4"
	for command := range strings.SplitSeq(phases, ";") {
		t.Logf("%s: %s", time.Now().Format(time.StampMilli), command)
		phase.Store(command)
		c.run(strings.Fields(command)...)
		if command == "add" {
			c.awaitInSync(4)
		}

		// A freeze lasts until the counters have forgotten the calls from before it.
		writes := int64(20)
		if strings.HasPrefix(command, "pause") {
			writes = 160
		}

		awaitProgress("increments", &l.increments, writes*ledgerCounters)
		awaitProgress("transfers", &l.transfers, 10)
		awaitProgress("audits", &l.audits, 1)
		awaitProgress("scans", &l.scans, 1)
		if !strings.HasPrefix(command, "pause") {
			noError(t, slowScan.readPage())
		}
	}

	noError(t, slowScan.finish())
	stop()
	l.wantEachCallOnce()
	t.Logf("%d increments and %d transfers needed %d retries; %d audits and %d scans were right",
		l.increments.Load(), l.transfers.Load(), l.retries.Load(), l.audits.Load(), l.scans.Load())
	if l.retries.Load() == 0 {
		t.Error("the faults caused no retry, so the test has shown nothing about retries")
	}
}
