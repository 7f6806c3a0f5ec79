package link

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"starling/coordinator/census"
	"starling/coordinator/feed"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/store/bucket"
)

// This file serves the requests of other sites.

const (
	// frameInterval is the pause after a frame while the feed has no backlog. It adds to the lag,
	// but without it the headers of frames and packets would be larger than the changes.
	frameInterval = 100 * time.Millisecond
	// cursorInterval is the time after which a frame with changes includes the cursor again.
	cursorInterval = time.Second
	// countTimeout limits the estimate of a bucket's size.
	countTimeout = 3 * time.Second
)

// A Request is a request of another site of a link.
type Request struct {
	Bucket, Operation string
	// Authorization is the value of the HTTP header of that name.
	Authorization string
	// Body has BodyBytes bytes, or an unknown number if BodyBytes is negative.
	Body      io.Reader
	BodyBytes int64
}

// Serve handles a request of another site. It calls send with each part of the response, which must
// reach the other site without delay. A change feed lasts until ctx is done or send fails.
//
// If Serve returns an error before it has called send, the caller must report that error to the
// other site. It is one of this package's errors, [rpc.ErrNotReady], or any other error that a
// retry may overcome.
func (s *Service) Serve(ctx context.Context, req Request, send func([]byte) error) error {
	r, err := s.Authenticate(req)
	switch {
	case err != nil:
		return err
	case r.Link.IsPausedFor(req.sender()) && req.Operation != opPair && req.Operation != opSites:
		return ErrPaused
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	sendMessage := func(b []byte) error { return send(append(binary.AppendUvarint(nil, uint64(len(b))), b...)) }
	release, err := s.reserveMemory(ctx, req, cancel)
	if err != nil {
		return err
	}
	defer release()

	body := make([]byte, req.BodyBytes)
	if _, err := io.ReadFull(req.Body, body); err != nil {
		return fmt.Errorf("%w: the request body was cut off or timed out", ErrInvalid)
	}

	if body, err = cutRequestPrefix(body); err != nil {
		return err
	}

	var reply []byte
	from, _ := r.Link.Peer(req.sender())
	switch req.Operation {
	case opChanges:
		return s.serveChanges(ctx, req, body, sendMessage)
	case opPair:
		reply, err = s.servePair(ctx, r, body)
	case opSites:
		reply, err = s.serveSites(r, body)
	case opFetch:
		reply, err = s.serveFetch(ctx, r, body)
	case opCheck, opFinish:
		reply, err = s.servePurge(ctx, r, from, req.Operation, body)
	case opVerify:
		reply, err = s.serveVerify(ctx, r, from, body)
	default:
		err = fmt.Errorf("%w: unknown operation; this site may run an older release", ErrInvalid)
	}

	// A credential may have been revoked while the request waited for its body.
	if _, revoked := s.Authenticate(req); revoked != nil {
		return revoked
	}
	if req.Operation == opFetch && s.isPaused(source{r.Name, from.ID}) { // The reply may hold later writes.
		return ErrPaused
	}
	if err != nil {
		return err
	}
	return sendMessage(reply)
}

// reserveMemory checks the size of a request, and reserves the memory for reading and serving it.
// Unless it returns an error, the caller must call release after the response.
// If a link with fewer requests takes the reservation, evict is called.
func (s *Service) reserveMemory(ctx context.Context, req Request, evict func()) (release func(), err error) {
	maxBytes := int64(maxSmallRequestBytes)
	if req.Operation == opFetch || req.Operation == opCheck || req.Operation == opFinish {
		maxBytes = maxRequestBytes
	}
	if req.Operation == opSites {
		maxBytes = maxListRequestBytes
	}
	if req.BodyBytes < 0 || req.BodyBytes > maxBytes {
		return nil, fmt.Errorf("%w: the request must have a Content-Length of at most %d", ErrInvalid, maxBytes)
	}

	switch req.Operation {
	case opSites: // The response is a copy of a record that is in memory anyway.
		return func() {}, nil
	case opFetch:
		return s.exports.acquire(ctx, req.Tenant(), 1)
	case opCheck, opFinish:
		return s.requestBytes.acquire(ctx, req.Tenant(), req.BodyBytes)
	case opChanges: // Streams rarely end, so the other site should try another node instead of waiting.
		if leave, ok := s.streams.Enter(req.Tenant(), evict); ok {
			return leave, nil
		}
		return nil, fmt.Errorf(
			"this node has reached its limit of %d change streams for links; "+
				"raise its memory_limit, or renew the link with the URLs of more nodes of its site",
			s.opts.MaxStreams)
	}

	if leave, ok := s.smallRequests.Enter(req.Tenant(), evict); ok {
		return leave, nil
	}
	return nil, fmt.Errorf(
		"this node is already serving %d requests to pair or verify links; try again later", maxSmallRequests)
}

// cutRequestPrefix returns the message in a request's body, or an error if the other site uses
// another version of the protocol.
func cutRequestPrefix(body []byte) ([]byte, error) {
	var theirs byte
	if len(body) >= len(requestPrefix) && body[0] == 0 {
		theirs = body[1]
	}

	if theirs != protocolVersion {
		return nil, fmt.Errorf(
			"%w: the request uses link protocol %d, but the site that received it uses %d; upgrade the older site",
			ErrInvalid, theirs, protocolVersion)
	}
	return body[len(requestPrefix):], nil
}

func decodeRequest[T any](encoding rpc.Encoding[T], body []byte) (T, error) {
	req, err := encoding.Decode(body)
	if err != nil {
		return req, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	return req, nil
}

func (s *Service) pressurePercent() uint8 { return uint8(100 * min(1, s.opts.Pressure())) }

// serveFetch returns the objects of as many of the requested keys as fit in a reply.
func (s *Service) serveFetch(ctx context.Context, r bucket.Record, body []byte) ([]byte, error) {
	keys, err := decodeRequest(fetchRequestEncoding, body)
	if err != nil {
		return nil, err
	}

	var mu sync.Mutex
	reply := fetchReply{Pressure: s.pressurePercent()}
	bytes := 0

	// add appends objects to the reply unless it is full, and reports whether it still has room.
	add := func(objects ...fetchedObject) (hasRoom bool) {
		mu.Lock()
		defer mu.Unlock()
		for _, o := range objects {
			bytes += o.Object.Size()
			if bytes <= maxFetchBytes || len(reply.Objects) == 0 {
				reply.Objects = append(reply.Objects, o)
			}
		}
		return bytes <= maxFetchBytes
	}

	err = s.forEachKey(ctx, len(keys), maxConcurrentKeys, func(ctx context.Context, i int) error {
		if !add() {
			return nil
		}
		o, err := s.read(ctx, r.StoredName(), keys[i].Key)
		if err == nil {
			add(fetchedObject{i, o.OmitValues(keys[i].Have)})
		}
		return err
	})
	if len(reply.Objects) == 0 && err != nil { // Otherwise the puller requests the missing keys again.
		return nil, err
	}

	return fetchReplyEncoding.Append(nil, reply), nil
}

// serveChanges sends the change feed of a shard.
func (s *Service) serveChanges(ctx context.Context, req Request, body []byte, send func([]byte) error) error {
	q, err := decodeRequest(changesRequestEncoding, body)
	if err == nil && q.Shard >= q.Shards {
		err = fmt.Errorf("%w: shard %d of %d does not exist", ErrInvalid, q.Shard, q.Shards)
	}
	if err != nil {
		return err
	}

	sendFailure := func(err error) error {
		isExpired := errors.Is(err, feed.ErrExpired) || errors.Is(err, feed.ErrBadCursor)
		return send(changesFrameEncoding.Append(nil, changesFrame{Failure: err.Error(), IsExpired: isExpired}))
	}

	stream, err := s.opts.Feeds.Open(ctx, feed.Request{
		Bucket:      req.Bucket,
		Since:       q.Cursor,
		Shard:       q.Shard,
		Shards:      q.Shards,
		Tombstones:  true,
		SharedReads: s.versionReads,
	})
	if err != nil {
		return sendFailure(err)
	}
	defer stream.Close()

	var cursorSentAt time.Time
	for {
		batch, err := stream.Next(ctx)
		r, revoked := s.Authenticate(req)
		if revoked != nil || r.Link.IsPausedFor(req.sender()) {
			return nil // The puller learns the reason when it reconnects.
		}
		if err != nil {
			return sendFailure(err)
		}

		f := s.frameOf(batch)
		if cursorSentAt.IsZero() && f.InSnapshot && q.Shard == 0 {
			f.TotalKeys = s.estimateKeys(ctx, req.Bucket)
		}
		if len(f.Changes) == 0 || f.InSnapshot || batch.SnapshotEnd || time.Since(cursorSentAt) >= cursorInterval {
			f.Cursor = batch.Checkpoint.Cursor
			f.Properties = encodeProperties(r.Properties)
			cursorSentAt = time.Now()
		}

		// The frame may share memory with the values, so it must not be used after a send that can
		// block.
		shouldPause := len(f.Changes) > 0 && f.Backlog == 0 && !f.InSnapshot
		if err := send(changesFrameEncoding.Append(nil, f)); err != nil {
			return err
		}
		if shouldPause {
			_ = sleep.For(ctx, frameInterval) // Next checks ctx.
		}
	}
}

// frameOf returns the frame for a batch, without its cursor.
func (s *Service) frameOf(batch feed.Batch) changesFrame {
	c := &batch.Checkpoint
	f := changesFrame{
		InSnapshot:  c.InSnapshot,
		HasCaughtUp: c.HasCaughtUp,
		Backlog:     c.Backlog,
		OldestMS:    s.opts.Now().Add(-c.Lag).UnixMilli(),
		Pressure:    s.pressurePercent(),
	}

	if !c.Through.IsZero() {
		f.ThroughMS = c.Through.UnixMilli()
	}
	if c.Blocked != nil {
		f.Blocked = "cannot read its feed: " + c.Blocked.Error()
	}

	for _, change := range batch.Changes {
		if o := change.Result.Object; !o.Absent() {
			f.Changes = append(f.Changes, keyVersion{
				Key:    change.Key,
				Object: o.WithoutValues(),
				Size:   o.Size(),
			})
		}
	}

	if c.InSnapshot || batch.SnapshotEnd {
		f.SnapshotKeys = int64(len(f.Changes))
	}
	return f
}

// estimateKeys returns the approximate number of keys in a bucket, or 0 if it cannot be determined
// quickly.
func (s *Service) estimateKeys(ctx context.Context, name string) int64 {
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()

	page, err := s.opts.Census.Count(ctx, census.Request{Patterns: []string{name}})
	i := slices.IndexFunc(page.Buckets, func(b census.BucketCount) bool { return b.Name == name })
	if err == nil && i >= 0 {
		return page.Buckets[i].Keys
	}
	return 0
}
