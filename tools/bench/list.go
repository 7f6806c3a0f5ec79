package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"time"

	"starling/client"
	"starling/tools/lab"
)

// listBench measures paginated key listing. It writes keys, deletes most of them, and lists the
// bucket twice: with all nodes up, and with one node killed. Each listing must return exactly the
// remaining keys, in order. coordinator/list.go limits how many deleted keys a page reads.
type listBench struct {
	*bench
	keys, keepOneIn, limit int
	maxRowsPerPage         float64
}

const listBucket = "listing"

func list(b *bench, f *flag.FlagSet) func(context.Context) error {
	l := listBench{bench: b}
	f.IntVar(&l.keys, "keys", 100_000, "number of keys to write")
	f.IntVar(&l.keepOneIn, "every", 10, "keep one in this many keys and delete the rest")
	f.IntVar(&l.limit, "limit", 100, "number of keys per page")
	f.Float64Var(&l.maxRowsPerPage, "most-rows", 4*2*8192, "goal for the mean number of rows read per page; the default is 4 rounds x 2 replicas x 8192 rows")
	return l.run
}

func (l *listBench) run(ctx context.Context) error {
	if l.keys < 1 || l.keepOneIn < 1 || l.limit < 1 {
		return errors.New("keys, every and limit must be 1 or more")
	}
	if err := l.startNodes(ctx, 5); err != nil {
		return err
	}
	c, err := client.New(client.Options{Endpoints: l.Endpoints, Timeout: time.Minute})
	if err != nil {
		return err
	}
	defer c.Close()
	lab.Logf("writing %d keys and deleting all but one in %d", l.keys, l.keepOneIn)
	key := func(i int) string { return fmt.Sprintf("user/%08d", i) }
	err = inBatches(ctx, c, listBucket, l.keys, func(i int) client.Op {
		return client.Op{Kind: client.OpPut, Key: key(i), Data: fmt.Append(nil, "value of ", i)}
	})
	if err != nil {
		return err
	}
	var left []string
	for i := 0; i < l.keys; i += l.keepOneIn {
		left = append(left, key(i))
	}
	err = inBatches(ctx, c, listBucket, l.keys, func(i int) client.Op {
		if i%l.keepOneIn == 0 {
			return client.Op{}
		}
		return client.Op{Kind: client.OpDelete, Key: key(i)}
	})
	if err != nil {
		return err
	}
	l.row("PAGES OF %d KEYS\tPAGES\tKEYS\tROWS READ A PAGE\tP50 MS\tP99 MS\tMAX MS\t", l.limit)
	if err := l.list(ctx, "all nodes", left); err != nil {
		return err
	}
	last := len(l.Endpoints)
	if err := l.Node(ctx, "kill", last); err != nil {
		return err
	}
	l.Endpoints = l.Endpoints[:last-1]
	return l.list(ctx, "one node dead", left)
}

// list lists the whole bucket, requesting each page from the next node in rotation.
func (l *listBench) list(ctx context.Context, when string, want []string) error {
	before, err := l.read(ctx, 0)
	if err != nil {
		return err
	}
	var keys []string
	var took []time.Duration
	for after, complete := "", false; !complete; {
		var page struct {
			Keys     []struct{ Key string }
			Next     string
			Complete bool
		}
		start := time.Now()
		target := l.Endpoints[len(took)%len(l.Endpoints)] + "/v1/buckets/" + listBucket + "/keys?limit=" + strconv.Itoa(l.limit) + "&after=" + url.QueryEscape(after)
		if err := lab.GetJSON(ctx, target, &page); err != nil {
			return err
		}
		took = append(took, time.Since(start))
		for _, k := range page.Keys {
			keys = append(keys, k.Key)
		}
		if complete = page.Complete; !complete && page.Next <= after {
			return fmt.Errorf("%s: cursor did not advance: after=%q, next=%q", when, after, page.Next)
		}
		after = page.Next
	}
	if !slices.Equal(keys, want) {
		return fmt.Errorf("%s: listed keys are wrong or out of order: got %d keys, want %d", when, len(keys), len(want))
	}
	now, err := l.read(ctx, 0)
	if err != nil {
		return err
	}
	slices.Sort(took)
	mean := span{before: before, after: now}.increase("starling_list_rows_read_total") / float64(len(took))
	l.row("%s\t%d\t%d\t%.0f\t%s\t%s\t%s\t", when, len(took), len(keys), mean, ms(took[len(took)/2]), ms(took[len(took)*99/100]), ms(took[len(took)-1]))
	if mean > l.maxRowsPerPage {
		l.recordMiss("%s: a page reads %.0f rows, wanted at most %.0f", when, mean, l.maxRowsPerPage)
	}
	return nil
}
