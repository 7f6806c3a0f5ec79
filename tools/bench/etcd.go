package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os/exec"
	"path/filepath"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"starling/lab"
	"starling/lab/load"
	"starling/tools/harness"
)

// compareEtcd compares a linearizable bucket with strict quorums and with etcd, in alternating
// trials.
func compareEtcd(b *harness.Bench, f *flag.FlagSet) func(context.Context) error {
	r := defineRounds(f, 9)
	program := f.String("etcd", "etcd", "path of the etcd `executable`")
	return func(ctx context.Context) error {
		members, stop, err := startEtcd(ctx, b, *program)
		defer stop()
		if err != nil {
			return err
		}

		strict, agreed := harness.StandardTraffic(harness.OpUpdate), harness.StandardTraffic(harness.OpUpdate)
		strict.Query = "?sloppy=false"
		agreed.Mode = "linearizable"
		if err := r.prepare(ctx, strict, b); err != nil {
			return err
		}

		declareErr := lab.Declare(ctx, b.Endpoints[0], agreed.Bucket(), agreed.Mode)
		if err := errors.Join(declareErr, b.Fill(ctx, agreed)); err != nil {
			return err
		}

		// After this warm-up, most updates arrive at the node that last wrote the key.
		if _, err := b.Drive(ctx, agreed, r.warmUp); err != nil {
			return err
		}

		b.Row("\tBUCKET\t%sOVER STRICT (QUARTILES)\t", harness.TrialHeadings)
		for _, op := range harness.Operations {
			lab.Logf("measuring: %s", op)
			strict.Op, agreed.Op = op, op
			trials, err := r.driveAlternately(ctx, contender{b, agreed}, contender{b, strict})
			if err != nil {
				return err
			}

			ratio, text := speedup(trials[0], trials[1])
			b.Row("%s\tstrict\t%v\t", op, harness.MedianOf(trials[1]))
			b.Row("%s\tlinearizable\t%v%s\t", op, harness.MedianOf(trials[0]), text)
			if ratio < 0.5 && op != harness.OpGet {
				b.RecordSpeedMiss("%s: %.2f of the strict throughput, wanted 0.5", op, ratio)
			}
		}

		return errors.Join(
			measureAgainstEtcd(ctx, b, r, members, agreed, harness.OpUpdate),
			measureAgainstEtcd(ctx, b, r, members, agreed, harness.OpInsert),
		)
	}
}

// measureAgainstEtcd drives both stores with net/http's client, which gRPC requires. Clients are
// spread over the three nodes of each store. etcd is also measured in its best case, with all puts
// sent to its leader, members[0].
func measureAgainstEtcd(
	ctx context.Context, b *harness.Bench, r *rounds, members []string, t harness.Traffic, op harness.Operation,
) error {
	lab.Logf("measuring against etcd: %s", op)
	var h2c http.Protocols
	h2c.SetUnencryptedHTTP2(true)
	http1 := &http.Transport{MaxIdleConnsPerHost: t.Connections}
	grpc := &http.Transport{Protocols: &h2c, MaxConnsPerHost: 1}
	value := t.Values()
	share := t.Keys / t.Connections

	transports := []func(ctx context.Context, client int, key string) error{
		func(ctx context.Context, i int, key string) error {
			_, err := roundTrip(ctx, http1, http.MethodPut,
				b.Endpoints[i%len(b.Endpoints)]+"/v1/buckets/"+t.Bucket()+"/keys/"+key, value())
			return err
		},
		func(ctx context.Context, i int, key string) error {
			return putEtcd(ctx, grpc, members[i%len(members)], key, value())
		},
		func(ctx context.Context, _ int, key string) error {
			return putEtcd(ctx, grpc, members[0], key, value())
		},
	}

	trials, err := alternate(r, len(transports), func(transport int) (harness.TrialResult, error) {
		engine := load.Engine{Workers: t.Connections, Duration: r.length}
		began := time.Now()
		err := engine.Run(ctx, func(s load.Slot) (load.Outcome, error) {
			key := fmt.Sprint(s.Worker*t.Keys/t.Connections + rand.N(share))
			if op == harness.OpInsert {
				key = fmt.Sprint(rand.Uint64())
			}
			return load.Succeeded, transports[transport](ctx, s.Worker, key)
		})

		return harness.TrialResult{
			PerSecond: float64(engine.Counts().Operations) / time.Since(began).Seconds(),
		}, cmp.Or(context.Cause(ctx), err)
	})
	if err != nil {
		return err
	}

	ratio, text := speedup(trials[0], trials[1])
	leaderRatio, overLeader := speedup(trials[0], trials[2])
	b.Note("%s via net/http: %.0f per second; etcd %.0f, ratio %s; etcd leader only %.0f, ratio %s", op,
		harness.MedianOf(trials[0]).PerSecond, harness.MedianOf(trials[1]).PerSecond, text,
		harness.MedianOf(trials[2]).PerSecond, overLeader)

	ratio = min(ratio, leaderRatio)
	if ratio <= 1 {
		b.RecordSpeedMiss("%s: %.2f of etcd's throughput, wanted more than 1", op, ratio)
	}
	return nil
}

// roundTrip sends a request and returns the response's trailer, or an error unless the status is
// 2xx. A POST is sent as a gRPC call.
func roundTrip(ctx context.Context, via *http.Transport, method, url string, body []byte) (http.Header, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	if method == http.MethodPost {
		req.Header = grpcHeader()
	}

	resp, err := via.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()

	if _, err = io.Copy(io.Discard, resp.Body); err == nil && resp.StatusCode/100 != 2 {
		err = fmt.Errorf("%s: %s", url, resp.Status)
	}
	return resp.Trailer, err
}

// grpcHeadBytes is the size of the header of a gRPC frame: a compression flag and a length.
const grpcHeadBytes = 5

func grpcHeader() http.Header {
	return http.Header{"Content-Type": {"application/grpc"}, "Te": {"trailers"}}
}

func putEtcd(ctx context.Context, via *http.Transport, endpoint, key string, value []byte) error {
	message := make([]byte, grpcHeadBytes, 32+len(key)+len(value))
	message = protowire.AppendString(protowire.AppendTag(message, 1, protowire.BytesType), key)
	message = protowire.AppendBytes(protowire.AppendTag(message, 2, protowire.BytesType), value)
	binary.BigEndian.PutUint32(message[1:], uint32(len(message)-grpcHeadBytes))

	trailer, err := roundTrip(ctx, via, http.MethodPost, endpoint+"/etcdserverpb.KV/Put", message)
	if err == nil && trailer.Get("Grpc-Status") != "0" {
		err = fmt.Errorf("etcd rejected a put: %v", trailer)
	}
	return err
}

// startEtcd starts three etcd members with default settings and returns their URLs, leader first.
// The caller must call stop, even after an error.
func startEtcd(ctx context.Context, b *harness.Bench, program string) (urls []string, stop func(), err error) {
	var members []*exec.Cmd
	stop = func() { harness.Kill(members...) }

	url := func(member, port int) string { return fmt.Sprint("http://127.0.0.1:", b.Base+50+10*member+port) }
	for i := range 3 {
		name := fmt.Sprint("etcd", i)
		m := exec.CommandContext(ctx, program, "--name", name, "--data-dir", filepath.Join(b.Home, name),
			"--listen-client-urls", url(i, 0), "--advertise-client-urls", url(i, 0),
			"--listen-peer-urls", url(i, 1), "--initial-advertise-peer-urls", url(i, 1),
			"--initial-cluster", fmt.Sprintf("etcd0=%s,etcd1=%s,etcd2=%s", url(0, 1), url(1, 1), url(2, 1)))
		if err := m.Start(); err != nil {
			return nil, stop, fmt.Errorf("%w: install etcd, or pass its path with -etcd", err)
		}
		members = append(members, m)
	}

	err = lab.Within(ctx, time.Minute, time.Second/4, func(ctx context.Context) error {
		for i := range members {
			if m, _ := lab.Scrape(ctx, url(i, 0)); m.Sum("etcd_server_is_leader") == 1 {
				urls = []string{url(i, 0), url((i+1)%3, 0), url((i+2)%3, 0)}
				return nil
			}
		}
		return errors.New("etcd has no leader")
	})

	return urls, stop, err
}
