package load

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"
)

// CompareOptions configure a [Compare].
type CompareOptions struct {
	// Store and Echo are the targets; the other fields apply to both.
	Store, Echo Target
	Connections int
	Records     int
	ValueBytes  int
	Seed        uint64
	// Rounds is the number of times that the two targets are measured, alternately. The default is
	// 5.
	Rounds int
	// RoundDuration is the length of each of the four measurements in a round: PUT and GET against
	// each target. The default is 6s.
	RoundDuration time.Duration
	// WarmUp is how long requests are sent before each measurement starts. The default is 500ms.
	WarmUp time.Duration
	// PutGoal and GetGoal are the required ratios of store throughput to echo throughput.
	PutGoal, GetGoal float64
	// Progress, if not nil, is called periodically with the name and progress of the current part.
	Progress func(part string, p Progress)
}

// Round holds the throughputs of one round, in operations per second, and their ratios.
type Round struct {
	EchoPut  float64 `json:"echo_put"`
	StorePut float64 `json:"store_put"`
	EchoGet  float64 `json:"echo_get"`
	StoreGet float64 `json:"store_get"`
	PutRatio float64 `json:"put_ratio"`
	GetRatio float64 `json:"get_ratio"`
}

// Comparison holds the throughput of a store relative to a bare echo server. Its JSON encoding is
// part of the CLI's output.
type Comparison struct {
	Connections int `json:"connections"`
	Records     int `json:"records"`
	ValueBytes  int `json:"value_bytes"`
	// Rounds lists the rounds in order. Median holds the median of each field, so its ratios are
	// medians of the per-round ratios rather than ratios of medians.
	Rounds []Round `json:"rounds"`
	Median Round   `json:"median"`
	// PutGoal and GetGoal are the minimum median ratios required to pass.
	PutGoal float64 `json:"put_goal"`
	GetGoal float64 `json:"get_goal"`
	PutPass bool    `json:"put_pass"`
	GetPass bool    `json:"get_pass"`
	// Errors is the number of errors in the measured parts. Errors make the results unreliable, so
	// Pass is false if there are any.
	Errors     int64  `json:"errors"`
	FirstError string `json:"first_error,omitempty"`
	Pass       bool   `json:"pass"`
	// Store holds the store's detailed results, including latencies: one PUT and one GET result for
	// each round.
	Store []Result `json:"store"`
}

// Compare loads the records into the store, and then measures echo PUT, store PUT, echo GET and
// store GET in rotation, so that other activity on the machine affects both targets equally.
func Compare(ctx context.Context, o CompareOptions) (Comparison, error) {
	o, err := o.withDefaults()
	if err != nil {
		return Comparison{}, err
	}

	load := func(t Target) (*Load, error) {
		return New(Options{
			Target:      t,
			Connections: o.Connections,
			Records:     o.Records,
			ValueBytes:  o.ValueBytes,
			Seed:        o.Seed,
		})
	}

	store, err := load(o.Store)
	if err != nil {
		return Comparison{}, err
	}
	defer store.Close()

	echo, err := load(o.Echo)
	if err != nil {
		return Comparison{}, err
	}
	defer echo.Close()

	if err := store.Fill(ctx, o.progressFunc("fill")); err != nil {
		return Comparison{}, err
	}

	c := Comparison{
		Connections: store.opts.Connections,
		Records:     store.opts.Records,
		ValueBytes:  store.opts.ValueBytes,
		PutGoal:     o.PutGoal,
		GetGoal:     o.GetGoal,
	}

	for i := range o.Rounds {
		r, err := c.round(ctx, &o, i, echo, store)
		if err != nil {
			return c, err
		}
		c.Rounds = append(c.Rounds, r)
	}

	c.conclude()
	return c, nil
}

func (o CompareOptions) withDefaults() (CompareOptions, error) {
	if o.Rounds == 0 {
		o.Rounds = 5
	}
	if o.RoundDuration == 0 {
		o.RoundDuration = 6 * time.Second
	}
	if o.WarmUp == 0 {
		o.WarmUp = 500 * time.Millisecond
	}
	if o.Rounds < 1 || o.RoundDuration < 0 || o.WarmUp < 0 {
		return o, errors.New("load: rounds, their duration and the warm-up must be positive")
	}

	return o, nil
}

func (o *CompareOptions) progressFunc(part string) func(Progress) {
	if o.Progress == nil {
		return nil
	}
	return func(p Progress) { o.Progress(part, p) }
}

// round runs one round, which measures PUT and GET throughput on both targets.
func (c *Comparison) round(ctx context.Context, o *CompareOptions, i int, echo, store *Load) (r Round, err error) {
	for _, part := range []struct {
		name     string
		load     *Load
		workload Workload
		to       *float64
	}{
		{"echo PUT", echo, Puts, &r.EchoPut},
		{"store PUT", store, Puts, &r.StorePut},
		{"echo GET", echo, Gets, &r.EchoGet},
		{"store GET", store, Gets, &r.StoreGet},
	} {
		res, err := part.load.Run(ctx, Phase{
			Workload: part.workload,
			WarmUp:   o.WarmUp,
			Duration: o.RoundDuration,
			Progress: o.progressFunc(fmt.Sprintf("round %d of %d: %s", i+1, o.Rounds, part.name)),
		})
		if err != nil {
			return r, err
		}

		*part.to = res.OpsPerSecond
		c.Errors += res.Errors
		if c.FirstError == "" {
			c.FirstError = res.FirstError
		}
		if part.load == store {
			c.Store = append(c.Store, res)
		}
	}

	if r.EchoPut == 0 || r.EchoGet == 0 {
		return r, fmt.Errorf("load: no request to the echo server succeeded: %s", c.FirstError)
	}

	r.PutRatio = r.StorePut / r.EchoPut
	r.GetRatio = r.StoreGet / r.EchoGet
	return r, nil
}

// conclude computes the medians and whether the goals were met.
func (c *Comparison) conclude() {
	column := func(f func(Round) float64) float64 {
		values := make([]float64, len(c.Rounds))
		for i, r := range c.Rounds {
			values[i] = f(r)
		}
		return Median(values)
	}

	c.Median = Round{
		EchoPut:  column(func(r Round) float64 { return r.EchoPut }),
		StorePut: column(func(r Round) float64 { return r.StorePut }),
		EchoGet:  column(func(r Round) float64 { return r.EchoGet }),
		StoreGet: column(func(r Round) float64 { return r.StoreGet }),
		PutRatio: column(func(r Round) float64 { return r.PutRatio }),
		GetRatio: column(func(r Round) float64 { return r.GetRatio }),
	}

	c.PutPass = c.Median.PutRatio >= c.PutGoal
	c.GetPass = c.Median.GetRatio >= c.GetGoal
	c.Pass = c.PutPass && c.GetPass && c.Errors == 0
}

// Median returns the median of values, which need not be sorted, or 0 if there are none.
func Median(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	values = slices.Sorted(slices.Values(values))
	return (values[(len(values)-1)/2] + values[len(values)/2]) / 2
}

// Echo returns a minimal HTTP handler that serves as a baseline. It responds to every GET with
// valueBytes bytes, and reads and discards the body of every PUT. Any additional time that a store
// takes is the cost of the store itself.
func Echo(valueBytes int) http.Handler {
	value := make([]byte, valueBytes)
	for i := range value {
		value[i] = byte('a' + i%26)
	}

	contentType := []string{"application/octet-stream"}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.Method {
		case http.MethodGet:
			w.Header()["Content-Type"] = contentType
			_, _ = w.Write(value) // ignore clients that have disconnected
		case http.MethodPut:
			if _, err := io.Copy(io.Discard, r.Body); err == nil {
				w.WriteHeader(http.StatusNoContent)
			}
		default:
			w.WriteHeader(http.StatusMethodNotAllowed)
		}
	})
}
