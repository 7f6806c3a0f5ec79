package source

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"unicode/utf8"

	"golang.org/x/sync/errgroup"
)

// Riak is a running cluster of Riak KV 2 or 3 without its security. A bucket of the default type
// keeps its name, and any other is named TYPE.BUCKET.
//
// Keys and values are read through protocol buffers, because HTTP garbles metadata and cannot
// list keys that are not UTF-8.
type Riak struct {
	// Nodes are the host:port of protocol buffers, of at least one node and best of all.
	Nodes []string
	// HTTP is the URL of one node, for the properties of buckets.
	HTTP string
	// Buckets are TYPE, for all buckets of a type, or TYPE/BUCKET. Riak cannot list its types.
	Buckets []string
	// Readers is how many keys are read at once, at least 1.
	Readers int
}

// riakBucket is a bucket with the properties that matter here.
type riakBucket struct {
	typ, name string
	Props     struct {
		Datatype              string
		Replicas              int  `json:"n_val"`
		AllowMult             bool `json:"allow_mult"`
		LastWriteWins         bool `json:"last_write_wins"`
		Consistent            bool
		Precommit, Postcommit []json.RawMessage
	}
}

// Read implements [Source].
func (s Riak) Read(ctx context.Context, emit func(Record) error) error {
	for _, wanted := range slices.Compact(slices.Sorted(slices.Values(s.Buckets))) {
		var err error
		if typ, name, one := strings.Cut(wanted, "/"); !one {
			err = s.readType(ctx, typ, emit)
		} else if !slices.Contains(s.Buckets, typ) {
			err = s.readBucket(ctx, &riakBucket{typ: typ, name: name}, emit)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (s Riak) readType(ctx context.Context, typ string, emit func(Record) error) error {
	return withKeySet(func(names *keySet) error {
		const timeout, stream, bucketType = 1, 2, 3
		req := request{}.uint(timeout, uint64(riakListTimeout.Milliseconds())).uint(stream, 1).text(bucketType, typ)
		notes, err := s.list(ctx, riakListBuckets, req, names)
		if err == nil && notes != nil {
			err = emit(Record{Bucket: Bucket{Origin: typ}, Notes: notes})
		}
		if err != nil {
			return err
		}
		return names.each(func(name string) error { return s.readBucket(ctx, &riakBucket{typ: typ, name: name}, emit) })
	})
}

func (s Riak) readBucket(ctx context.Context, b *riakBucket, emit func(Record) error) error {
	if err := s.properties(ctx, b); err != nil {
		return fmt.Errorf("the properties of %s/%s: %w", b.typ, b.name, err)
	}
	return withKeySet(func(keys *keySet) error {
		const bucket, timeout, bucketType = 1, 2, 3
		req := request{}.text(bucket, b.name).uint(timeout, uint64(riakListTimeout.Milliseconds())).text(bucketType, b.typ)
		notes, err := s.list(ctx, riakListKeys, req, keys)
		about := Record{Bucket: b.home(b.Props.Datatype), Notes: notes}
		if len(b.Props.Precommit)+len(b.Props.Postcommit) > 0 {
			about.Note(Changed, "the bucket's commit hooks no longer run", "")
		}
		if b.Props.Consistent {
			about.Note(Changed, "the bucket is no longer strongly consistent", "")
		}
		if err == nil && about.Notes != nil {
			err = emit(about)
		}
		if err != nil {
			return err
		}
		return s.readKeys(ctx, b, keys, emit)
	})
}

// list takes the union of listings, because each asks only one copy of each key. It goes from node to
// node until all have been asked, and the last few have found nothing new.
func (s Riak) list(ctx context.Context, code byte, req request, names *keySet) ([]Note, error) {
	const agreeing, patience = 2, 8
	for i, quiet := 0, 0; i < len(s.Nodes) || quiet < agreeing; i++ {
		if i == len(s.Nodes)+patience {
			return []Note{{Outcome: LeftOut, Reason: "keys may be missing, for listings kept growing: stop writes, and wait for handoffs"}}, nil
		}
		before, c := names.len, riakConn{address: s.Nodes[i%len(s.Nodes)]}
		err := c.list(ctx, code, req, names)
		if c.close(); err != nil {
			return nil, err
		}
		if quiet++; names.len > before {
			quiet = 0
		}
	}
	if names.len == 0 {
		return []Note{{Outcome: Skipped, Reason: "Riak lists nothing under this name"}}, nil
	}
	return nil, nil
}

func (s Riak) readKeys(ctx context.Context, b *riakBucket, keys *keySet, emit func(Record) error) error {
	readers, ctx := errgroup.WithContext(ctx)
	var emitting sync.Mutex
	queue := make(chan string)
	for i := range s.Readers {
		readers.Go(func() error {
			c := riakConn{address: s.Nodes[i%len(s.Nodes)]}
			defer c.close()
			for key := range queue {
				records, err := b.read(ctx, &c, key)
				emitting.Lock()
				for i := 0; i < len(records) && err == nil; i++ {
					err = emit(records[i])
				}
				emitting.Unlock()
				if err != nil {
					return err
				}
			}
			return nil
		})
	}
	err := keys.each(func(key string) error {
		select {
		case queue <- key:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	})
	close(queue)
	return cmp.Or(readers.Wait(), err)
}

func (s Riak) properties(ctx context.Context, b *riakBucket) error {
	ctx, cancel := context.WithTimeout(ctx, riakReadTimeout)
	defer cancel()
	escape := func(name string) string { return strings.ReplaceAll(url.QueryEscape(name), "+", "%20") }
	where := strings.TrimSuffix(s.HTTP, "/") + "/types/" + escape(b.typ) + "/buckets/" + escape(b.name) + "/props"
	if !utf8.ValidString(b.name) { // Riak fails to put the name into JSON
		where = strings.TrimSuffix(s.HTTP, "/") + "/types/" + escape(b.typ) + "/props"
		defer func() { b.Props.AllowMult, b.Props.LastWriteWins = true, false }() // which loses nothing
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, where, nil)
	if err != nil {
		return err
	}
	req.Close = true
	answer, err := http.DefaultClient.Do(req)
	if err != nil {
		return fmt.Errorf("%w (--riak-http says where Riak serves HTTP)", err)
	}
	defer func() { _ = answer.Body.Close() }() // only read from
	body, err := io.ReadAll(io.LimitReader(answer.Body, 1<<20))
	if err == nil && (json.Unmarshal(body, b) != nil || b.Props.Replicas == 0) {
		err = fmt.Errorf("%s answered %s: %.100q", where, answer.Status, body)
	}
	return err
}

// home is where a value of a datatype belongs, or a plain one. Riak mixes them in a bucket, which
// Starling cannot: those that are not of the bucket's own kind get a bucket beside it.
func (b *riakBucket) home(datatype string) Bucket {
	home := Bucket{Origin: b.typ + "/" + b.name, Name: b.name, Mode: riakModes[datatype]}
	if b.typ != "default" {
		home.Name = b.typ + "." + b.name
	}
	if datatype != b.Props.Datatype {
		kind := cmp.Or(datatype, "value") + "s"
		home.Origin += " (" + kind + ")"
		home.Name += "." + kind
	}
	if datatype == "" {
		if home.Mode = "lww"; b.Props.AllowMult && !b.Props.LastWriteWins {
			home.Mode = "siblings"
		}
	}
	return home
}

// riakModes has the mode for each datatype. Maps do not get json-merge, which would silently keep
// only one of two concurrent changes of a counter or set in them.
var riakModes = map[string]string{"counter": "counter", "set": "union", "gset": "union", "map": "siblings", "hll": "max"}
