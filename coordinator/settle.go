package coordinator

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"starling/coordinator/peers"
	"starling/coordinator/quorum"
	"starling/internal/invariant"
	"starling/internal/rpc"
	"starling/ring"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

// Settling decides which run of each operation on a map or counter counts, so that the key can
// forget the operation's ID. One Paxos ballot decides a batch of operations, and an ordinary write
// then folds the verdicts into the key. "Settling" in docs/design/maps.md has the safety argument,
// and settler.go decides when to settle.

// MaxSettleBatch is the maximum number of operations that one ballot decides.
const MaxSettleBatch = 1024

// ballotTimeout limits both phases of a ballot and the write that follows.
const ballotTimeout = 5 * time.Second

// extraVoteTimeout is how long a quorum with a provisional vote waits for one more vote. The wait
// is limited, because a busy key must keep settling while its third owner hangs.
const extraVoteTimeout = 500 * time.Millisecond

// SettleRequest asks an owner to promise a ballot or, if Object is set, to accept its proposal.
type SettleRequest struct {
	Ref           object.Ref
	PlacementHash uint64
	Ballot        datatype.Ballot
	// Records lists up to MaxSettleBatch tags, with the proposed records if Object is set.
	Records []TaggedRecord
	// Object holds the runs that the proposal refers to.
	Object object.Object
	// KnownHash is the hash of the sender's object, which the owner need not return.
	KnownHash uint64
}

// SettleReply is the response to a [SettleRequest].
type SettleReply struct {
	// Promised is the highest ballot that the owner has seen for the key. The owner has rejected
	// the request unless this is the request's ballot.
	Promised datatype.Ballot
	// Records and Object are set in the response to a promise. They hold the owner's records of the
	// requested tags, and its replica unless that has the KnownHash.
	Records []TaggedRecord
	Object  object.Object
	// IsProvisional is true if the owner may have lost an earlier vote by a rollback.
	IsProvisional bool
}

// A TaggedRecord is an encoded [datatype.Record] and its tag.
type TaggedRecord struct {
	Tag    datatype.Tag
	Record []byte
}

// HandleSettle handles either phase of a ballot at an owner. It returns once its vote is durable.
func (c *Coordinator) HandleSettle(_ context.Context, req SettleRequest) (reply SettleReply, err error) {
	// Store the runs first. A retry that finds a record is acknowledged without being applied.
	isAccept := !req.Object.Absent()
	if isAccept {
		if _, err := c.replica.Merge(req.Ref, req.PlacementHash, req.Object); err != nil {
			return reply, err
		}
	}

	var wait func() error
	err = c.replica.WithPlacement(req.Ref, req.PlacementHash, func() (err error) {
		pl := c.replica.View().Placement(int(req.Ref.Partition))
		if !pl.IsWriter(c.self) {
			return replica.StaleRingError(req.Ref.Partition)
		}

		reply.IsProvisional = c.recovery.mayLackVotes(pl)
		wait, err = c.recordVote(&req, &reply)
		return err
	})
	if err != nil {
		return SettleReply{}, err
	}

	if isAccept {
		c.settler.markChanged(req.Ref, nil) // The replica may have runs that the sender has not seen.
	} else if reply.Object, err = c.replica.Read(req.Ref, req.PlacementHash); err != nil {
		return SettleReply{}, err
	}

	if reply.Object.Hash(req.Ref.Bucket, req.Ref.Key) == req.KnownHash {
		reply.Object = object.Object{}
	}
	return reply, wait()
}

// recordVote atomically raises the key's promise, and reads or writes the records of the request.
func (c *Coordinator) recordVote(req *SettleRequest, reply *SettleReply) (wait func() error, err error) {
	tags := []uint64{uint64(datatype.PromiseTag)}
	for _, r := range req.Records {
		tags = append(tags, uint64(r.Tag))
	}

	var malformed error
	decode := func(encoded []byte) datatype.Record {
		r, err := datatype.DecodeRecord(encoded)
		malformed = errors.Join(malformed, err)
		return r
	}

	reply.Promised = req.Ballot
	vote := datatype.Record{ChangedMS: c.NowMS(), Ballot: req.Ballot}
	wait, err = c.replica.Records().Update(req.Ref, tags, func(i int, encoded []byte) []byte {
		stored := decode(encoded)
		if stored.Ballot.Compare(reply.Promised) > 0 {
			reply.Promised = stored.Ballot
		}

		switch {
		case malformed != nil || reply.Promised != req.Ballot:
		case i == 0:
			return vote.Append(nil)
		case !req.Object.Absent():
			return stored.Merge(decode(req.Records[i-1].Record)).Merge(vote).Append(nil)
		case len(encoded) > 0:
			reply.Records = append(reply.Records, TaggedRecord{req.Records[i-1].Tag, encoded})
		}
		return nil
	})

	return wait, errors.Join(err, malformed)
}

// canSettle reports whether this node is an owner, and enough replicas are up to vote in a ballot.
func (c *Coordinator) canSettle(pl ring.Placement) bool {
	q := c.replica.View().SettleQuorum(pl)
	return !q.InDoubt && ownerIndex(pl, c.self) >= 0 && q.IsMetBy(c.peers.MayBeUp)
}

var (
	errCannotSettle = fmt.Errorf("%w: too few owners are up to settle the key", rpc.ErrUnreachable)
	errPreempted    = errors.New("coordinator: another owner is settling the key")
)

// A ballot is one attempt to settle a batch of operations.
type ballot struct {
	c   *Coordinator
	ref object.Ref
	pl  ring.Placement
	// number is the ballot's number or, after errPreempted, the higher number that an owner
	// reported.
	number datatype.Ballot
}

// run settles the given tags with a number above b.number. o is this node's replica, which must
// have been read under b.pl.
func (b *ballot) run(ctx context.Context, o object.Object, tags []datatype.Tag) error {
	ctx, cancel := context.WithTimeout(ctx, ballotTimeout)
	defer cancel()

	b.number = datatype.Ballot{Round: b.c.settler.nextRound(b.number.Round), Nonce: rand.Uint64()}

	o, found, err := b.prepare(ctx, o, tags)
	if err != nil {
		return err
	}

	proposal := datatype.Propose(o, found, b.number)
	accept := SettleRequest{Object: o}
	for _, tag := range slices.Sorted(maps.Keys(proposal)) {
		accept.Records = append(accept.Records, TaggedRecord{tag, proposal[tag].Append(nil)})
	}
	if _, err := b.collectVotes(ctx, accept); err != nil {
		return err
	}

	return b.fold(ctx, o, proposal)
}

// prepare collects the promises of a majority, and returns the merge of their objects and records.
func (b *ballot) prepare(
	ctx context.Context, o object.Object, tags []datatype.Tag,
) (object.Object, map[datatype.Tag]datatype.Record, error) {
	req := SettleRequest{KnownHash: o.Hash(b.ref.Bucket, b.ref.Key)}
	found := make(map[datatype.Tag]datatype.Record, len(tags))
	for _, tag := range tags {
		req.Records = append(req.Records, TaggedRecord{Tag: tag})
		found[tag] = datatype.Record{}
	}

	promises, err := b.collectVotes(ctx, req)
	for _, promise := range promises {
		o = object.Merge(o, promise.Object)

		for _, r := range promise.Records {
			record, decodeErr := datatype.DecodeRecord(r.Record)
			err = errors.Join(err, decodeErr)
			found[r.Tag] = found[r.Tag].Merge(record)
		}
	}

	return o, found, err
}

// collectVotes sends one phase of the ballot to all usable replicas, and returns the replies of the
// first quorum that votes for it. If a vote is provisional, it waits for one more.
func (b *ballot) collectVotes(ctx context.Context, req SettleRequest) (votes []SettleReply, err error) {
	req.Ref, req.PlacementHash, req.Ballot = b.ref, b.pl.Hash, b.number
	q := b.c.replica.View().SettleQuorum(b.pl)
	if q.InDoubt {
		return nil, errCannotSettle
	}

	type response struct {
		from ring.NodeID
		SettleReply
		err error
	}

	tally := quorum.NewTally(q)
	responses := make(chan response, len(q.Voters))
	for _, id := range q.Voters {
		if b.c.peers.IsDown(id) || !b.c.tasks.Start(1) {
			tally.Fail(id)
			continue
		}

		b.send(ctx, id, req, func(reply SettleReply, err error) {
			responses <- response{id, reply, err}
			b.c.tasks.Done(1)
		})
	}

	err = errCannotSettle
	var extraVoteDue <-chan time.Time

	for tally.Status() != quorum.Impossible {
		if tally.Status() == quorum.Done {
			if !tally.NeedsExtraVote() || !tally.HasAwaited() {
				return votes, nil
			}
			extraVoteDue = time.After(extraVoteTimeout)
		}

		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-extraVoteDue:
			invariant.Rare("settle: a provisional vote stays uncorroborated")
			return votes, nil
		case r := <-responses:
			switch {
			case r.err != nil:
				tally.Fail(r.from)
				err = r.err
			case r.Promised != b.number:
				invariant.Rare("settle: another owner preempts a ballot")
				b.number = r.Promised
				return nil, errPreempted
			default:
				tally.Vote(r.from, r.IsProvisional)
				votes = append(votes, r.SettleReply)
			}
		}
	}

	return nil, err
}

// send starts a request to one replica, which may be this node. The request outlives ctx until its
// deadline, so that the replicas outside the quorum store the records too.
func (b *ballot) send(ctx context.Context, to ring.NodeID, req SettleRequest, onDone func(SettleReply, error)) {
	if to == b.c.self {
		b.c.tasks.Spawn(func() { onDone(b.c.HandleSettle(ctx, req)) })
		return
	}

	d := &dispatch[SettleRequest, SettleReply]{
		method:        settleMethod,
		ref:           &b.ref,
		placementHash: b.pl.Hash,
		onDone:        onDone,
	}
	d.req = req
	d.deadline, _ = ctx.Deadline()
	d.start(b.c, to, peers.OpSettle)
}

// fold applies the verdicts to this node's replica, and replicates the result like any other write.
// proposed is the object that the verdicts refer to.
func (b *ballot) fold(ctx context.Context, proposed object.Object, decided map[datatype.Tag]datatype.Record) error {
	// Losing the write is harmless, because the next ballot reaches the same verdicts.
	req := Write{Bucket: b.ref.Bucket, Key: b.ref.Key, Consistency: Consistency{W: 1}}
	a := &attempt{c: b.c, ref: b.ref, pl: b.pl, req: req, self: ownerIndex(b.pl, b.c.self)}
	a.updated.Result = func() datatype.Result { return datatype.Result{} }

	var folded datatype.Folded
	update := func(o object.Object, dot version.Dot) (version.Vector, object.Sibling, error) {
		var ok bool
		if folded, ok = datatype.Fold(object.Merge(o, proposed), decided, dot); ok {
			return folded.Supersedes, folded.Sibling, nil
		}
		return nil, object.Sibling{}, datatype.ErrUnchanged
	}

	_, err := a.newPut().run(ctx, func(context.Context) (object.WriteResult, error) {
		w, err := b.c.replica.Update(b.ref, b.pl.Hash, object.OpID{}, update)
		if errors.Is(err, datatype.ErrUnchanged) { // Another owner has folded these operations.
			return b.c.replica.Merge(b.ref, b.pl.Hash, proposed)
		}

		if err == nil {
			b.c.metrics.settled.Add(float64(folded.Winners))
			b.c.metrics.duplicates.Add(float64(folded.Losers))
		}
		return w, err
	})

	return err
}
