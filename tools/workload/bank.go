package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync/atomic"

	"starling/client"
)

// A Bank moves money between the accounts of a linearizable bucket, whose total must never change.
// It is not in [All], because transactions work only once all members have been upgraded.
type Bank struct {
	Bucket string
	// Accounts is at least 2. Only a bank with up to [client.MaxTransaction] accounts can be
	// audited.
	Accounts int
	// Transfers and Audits count the calls that have succeeded.
	Transfers, Audits atomic.Int64
}

// OpeningBalance is the balance with which each account of a [Bank] begins.
const OpeningBalance = 1_000_000

// Setup implements [Workload].
func (b *Bank) Setup(ctx context.Context, c *client.Client) error {
	_, err := c.CreateBucket(ctx, b.Bucket, client.BucketProperties{Conflicts: "linearizable"})

	for first := 0; first < b.Accounts && err == nil; first += client.MaxTransaction {
		var ops []client.Op
		for i := first; i < min(first+client.MaxTransaction, b.Accounts); i++ {
			balance := fmt.Append(nil, OpeningBalance)
			ops = append(ops, client.Op{Kind: client.OpPut, Key: strconv.Itoa(i), Data: balance})
		}
		_, err = c.Transact(ctx, b.Bucket, ops, nil)
	}
	return err
}

// RandomPair returns the keys of two different accounts.
func (b *Bank) RandomPair() (from, to string) {
	i := rand.N(b.Accounts)
	return strconv.Itoa(i), strconv.Itoa((i + 1 + rand.N(b.Accounts-1)) % b.Accounts)
}

// Transfer moves a small amount between two random accounts, unless the first lacks it.
func (b *Bank) Transfer(ctx context.Context, c *client.Client) error {
	from, to := b.RandomPair()
	amount := 1 + rand.Int64N(100)

	_, err := c.Transact(ctx, b.Bucket, []client.Op{
		{Kind: client.OpAdd, Key: from, Delta: -amount, Min: new(int64(0))},
		{Kind: client.OpAdd, Key: to, Delta: amount},
	}, nil)
	if err == nil || errors.Is(err, client.ErrConditionFailed) {
		b.Transfers.Add(1)
		return nil
	}
	return err
}

// Audit reads all accounts at one instant. The error wraps [ErrViolation] if their total is wrong.
func (b *Bank) Audit(ctx context.Context, c *client.Client) error {
	ops := make([]client.Op, b.Accounts)
	for i := range ops {
		ops[i] = client.Op{Kind: client.OpGet, Key: strconv.Itoa(i)}
	}

	res, err := c.Transact(ctx, b.Bucket, ops, nil)
	if err != nil {
		return err
	}

	total := 0
	for _, r := range res.Results {
		if r.Err == nil {
			balance, _ := strconv.Atoi(string(r.Value.Data)) // Any other value makes the total wrong.
			total += balance
		}
	}
	if want := b.Accounts * OpeningBalance; total != want {
		return violationf("the accounts of %s hold %d in total, want %d", b.Bucket, total, want)
	}

	b.Audits.Add(1)
	return nil
}

// Step implements [Workload].
func (b *Bank) Step(ctx context.Context, c *client.Client) error {
	if rand.N(4) == 0 {
		return b.Audit(ctx, c)
	}
	return b.Transfer(ctx, c)
}

// Check implements [Workload].
func (b *Bank) Check(ctx context.Context, c *client.Client) (problems []string, err error) {
	if err = b.Audit(ctx, c); errors.Is(err, ErrViolation) {
		return []string{err.Error()}, nil
	}
	return nil, err
}
