package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"starling/client"
	"starling/tools/lab"
	"starling/tools/load"
)

const (
	// buyers is the number of simultaneous buyers, each of whom wants one item.
	buyers = 200
	// salesGoal is the lowest acceptable rate of bounded decrements, relative to updates.
	salesGoal = 10
)

// A purchase takes one item from the stock under key. It fails with [client.ErrConditionFailed] if
// no item is left.
type purchase func(ctx context.Context, stock client.Handle, key string) error

func buyByAdd(ctx context.Context, stock client.Handle, key string) error {
	_, err := stock.Add(ctx, key, -1, &client.AddOptions{Bounds: client.Bounds{Min: new(int64)}})
	return err
}

// buyByUpdate does not check the stock, so it needs an item for every buyer.
func buyByUpdate(ctx context.Context, stock client.Handle, key string) error {
	_, err := stock.Update(ctx, key, nil, func(current *client.Value) ([]byte, error) {
		items, err := strconv.Atoi(string(current.Data))
		return fmt.Append(nil, items-1), err
	})
	return err
}

// sales compares two ways in which simultaneous buyers can decrement one key of a linearizable
// bucket: a bounded add, and a compare-and-set loop.
func sales(b *bench, f *flag.FlagSet) func(context.Context) error {
	rounds := f.Int("rounds", 3, "measurements of each way")

	return func(ctx context.Context) error {
		if *rounds < 1 {
			return errors.New("-rounds must be at least 1")
		}
		if err := b.startNodes(ctx, 3, durability("sync")); err != nil {
			return err
		}
		if err := lab.Declare(ctx, b.endpoint(1), "stock", "linearizable"); err != nil {
			return err
		}

		c, err := client.New(client.Options{Endpoints: b.Endpoints, Timeout: 5 * time.Minute})
		if err != nil {
			return err
		}
		defer c.Close()

		stock := c.Bucket("stock", "linearizable")
		if _, err := sell(ctx, stock, "scarce", buyers*3/4, buyByAdd); err != nil {
			return err
		}

		var adds, updates, ratios []float64
		for round := range *rounds {
			add, err := sell(ctx, stock, fmt.Sprint("add-", round), buyers, buyByAdd)
			if err != nil {
				return err
			}
			update, err := sell(ctx, stock, fmt.Sprint("update-", round), buyers, buyByUpdate)
			if err != nil {
				return err
			}

			adds, updates, ratios = append(adds, add), append(updates, update), append(ratios, update/add)
		}

		b.addMeasurement("seconds with add", "%s", formatQuartiles(adds, 2))
		b.addMeasurement("seconds with update", "%s", formatQuartiles(updates, 2))
		b.checkGoal(load.Median(ratios) >= salesGoal, "times as fast", fmt.Sprint(salesGoal), "%s",
			formatQuartiles(ratios, 1))
		return nil
	}
}

// sell offers items to all buyers at once, and returns the seconds until each has a result. It
// fails unless exactly that many purchases succeed, the others are refused, and no item is left.
func sell(ctx context.Context, stock client.Handle, key string, items int, buy purchase) (float64, error) {
	if _, err := stock.Put(ctx, key, fmt.Append(nil, items), nil); err != nil {
		return 0, err
	}

	var sold atomic.Int64
	began := time.Now()
	err := load.ForEach(ctx, buyers, buyers, func(ctx context.Context, _ int) error {
		err := buy(ctx, stock, key)
		if err == nil {
			sold.Add(1)
		} else if !errors.Is(err, client.ErrConditionFailed) {
			return fmt.Errorf("buy %s: %w", key, err)
		}
		return nil
	})

	seconds := time.Since(began).Seconds()
	if err != nil {
		return 0, err
	}

	left, err := stock.Get(ctx, key, nil)
	if err == nil && (int(sold.Load()) != items || string(left.Data) != "0") {
		err = fmt.Errorf("%s: sold %d of %d items, and %s are left", key, sold.Load(), items, left.Data)
	}
	return seconds, err
}
