package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"starling/internal/rpc"
	"starling/ring"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/replica"
)

// A listing gives the keys of one bucket in byte order. Keys are hashed to
// partitions, so each page is merged from all of them: from R owners of each, as
// a read of every key of it would be. One node is asked once for all the
// partitions that it is asked for, and merges those itself (listmerge.go).
//
// Fallbacks and hints are not asked, whatever the request allows: a node that
// stands in for an owner holds some keys of a partition and not the others, so it
// has no vote about which there are. A listing is therefore as strict a read as
// sloppy=false makes one: with too few owners in reach it fails. A write that was
// taken by fallbacks alone is listed once it was brought to an owner.
//
// # Bounds
//
// A page is gathered in at most maxListRounds rounds. In each every partition is
// read by R owners, and a node reads no more than its share of [MaxListRows] rows
// or two rows a partition, whichever is more, be they live, deleted or expired.
// When that was not enough the page is shorter than was asked for, and says where
// to go on.

// Bounds of a listing.
const (
	// MaxListLimit is the most keys of one page.
	MaxListLimit = 1000
	// MaxListRows is how many rows the R copies of all partitions are read up to,
	// each, in one round; see "Bounds".
	MaxListRows = 8192
	// MaxListBytes is the size of keys and objects at which a page ends, and of a
	// node's answers the share by its partitions. It is passed by one object at
	// most, at each of the nodes.
	MaxListBytes = 4 << 20
	// maxListRounds bounds how often the nodes are asked for one page.
	maxListRounds = 4
)

// ListRequest asks for a page of the keys of a bucket.
type ListRequest struct {
	// Bucket is the name under which its objects are stored. The keys are those
	// that begin with Prefix and are greater than After, in byte order.
	Bucket, Prefix, After string
	// From and To, unless To is 0, keep the listing to the partitions From to To-1.
	From, To int
	// Limit is the most keys that are wanted, 1 to [MaxListLimit].
	Limit int
	// Consistency says by its level, R or PR how many owners of each partition
	// are read. It is strict, whatever it says.
	Consistency Consistency
	// Values asks for the values too; without, the siblings of the answer have
	// none, and neither content types nor metadata.
	Values bool
}

// ListPage is a page of keys.
type ListPage struct {
	// Entries are in byte order of their keys, which are all that is set of their
	// Refs. Each has something live.
	Entries []object.Entry
	// More: there may be keys greater than Next, which is greater than the
	// request's After and not less than any key of the page. Not more: these
	// were all. A page without any key may have more.
	More bool
	Next string
}

// ListWithin lists a page of the keys that have one of several prefixes, which take the place of
// req.Prefix. They must be sorted, and none may begin with another. Not even the page's Next
// tells of any other key.
func ListWithin(ctx context.Context, list func(context.Context, ListRequest) (ListPage, error), prefixes []string, req ListRequest) (page ListPage, err error) {
	for i, prefix := range prefixes {
		last := i == len(prefixes)-1
		if !last && req.After > prefix && !strings.HasPrefix(req.After, prefix) {
			continue // an earlier page has passed it
		}
		req.Prefix = prefix
		if page, err = list(ctx, req); err != nil || page.More || last {
			break
		}
		if n := len(page.Entries); n > 0 {
			page.More, page.Next = true, page.Entries[n-1].Ref.Key
			break
		}
	}
	return page, err
}

// Empty reports whether a listing at the given level finds no key in a bucket, named as it is stored.
func Empty(ctx context.Context, list func(context.Context, ListRequest) (ListPage, error), bucket string, level Level) (bool, error) {
	for req := (ListRequest{Bucket: bucket, Limit: 1, Consistency: Consistency{Level: level}}); ; {
		page, err := list(ctx, req)
		if err != nil || len(page.Entries) > 0 {
			return false, err
		}
		if req.After = page.Next; !page.More {
			return true, nil
		}
	}
}

// ScanRequest asks one owner for its rows of some partitions.
type ScanRequest struct {
	Bucket, Prefix, After string
	// Claims are in ascending order of their partitions.
	Claims []ring.PartitionVersion
	// Limit is how many rows with something live are enough, MaxRows how many
	// rows may be read, but one of each partition always is, and MaxBytes the
	// size of keys and objects at which the answer ends. Each is 1 or more.
	Limit, MaxRows, MaxBytes uint32
	// Values: objects come whole. Else without values, content types and metadata.
	Values bool
}

// Bounds of a [ScanRequest].
const (
	MaxScanRows  = 1 << 17
	MaxScanBytes = 16 << 20
)

// ScanReply is what an owner has.
type ScanReply struct {
	// Rows are in byte order of their keys, which are all that is set of their
	// Refs. Deleted and expired objects are among them: another owner may not
	// know of the delete.
	Rows []object.Entry
	// Done: there are no more rows. Else UpTo, which is greater than the
	// request's After, is the key up to which all the partitions that were not
	// refused were gone through; there is no row behind it.
	Done bool
	UpTo string
	// Refused are the partitions, ascending, that the node does not own under
	// the stamp that was claimed. No row is of these.
	Refused []uint32
}

// ListStore opens this node's keys of a bucket that have a prefix, as they are
// now.
type ListStore func(bucket, prefix string) (ListReader, error)

// ListReader reads what a [ListStore] opened.
type ListReader interface {
	// Read gives the first rows of a partition whose keys are greater than after,
	// in byte order: at most limit, and all that there are if fewer. Siblings
	// have neither values, content types nor metadata.
	Read(partition uint32, after string, limit int) ([]object.Entry, error)
	Close() error
}

// ListerOptions configures a [Lister]. Coordinator and Store must be set.
type ListerOptions struct {
	Coordinator *Coordinator
	Store       ListStore
	// MaxReaders bounds the open readers of Store, each of which keeps a block of every level in
	// memory. Further scans wait for a reader. 0 is no bound.
	MaxReaders int
}

// ScanRows is about how many stored rows the scan for one page has in memory at once, even if the
// page has no values: a row from each level of the store.
const ScanRows = 16

// maxScans bounds the scans that a node does at once for all that ask it.
const maxScans = 64

// Lister lists the keys of buckets, for this node's clients and, as a replica,
// for other nodes. Make it with [NewLister]. What it starts [Coordinator.Run]
// waits for.
type Lister struct {
	c       *Coordinator
	opts    ListerOptions
	scans   chan struct{} // an element for each scan under way
	readers chan struct{} // an element for each scan that has a reader open
	bounds  listBounds
}

// listBounds are those of a page: rows of each copy of all partitions in a round,
// bytes, and rounds.
type listBounds struct{ rows, bytes, rounds int }

// NewLister makes a lister.
func NewLister(o ListerOptions) (*Lister, error) {
	if o.Coordinator == nil || o.Store == nil {
		return nil, errors.New("coordinator: Coordinator and Store of a lister must be set")
	}
	return &Lister{c: o.Coordinator, opts: o, scans: make(chan struct{}, maxScans), readers: make(chan struct{}, cmp.Or(o.MaxReaders, maxScans)),
		bounds: listBounds{rows: MaxListRows, bytes: MaxListBytes, rounds: maxListRounds}}, nil
}

// List gives a page of keys. Its errors are those of [Coordinator.Get] but for
// [ErrNotVisible], and [rpc.ErrInvalid] for a request out of bounds. The context
// must have a deadline. Where it passes, or owners fail, after part of the page
// was gathered, that part is the page.
func (l *Lister) List(ctx context.Context, req ListRequest) (ListPage, error) {
	if v := l.c.replica.View(); v != nil && (req.Consistency.linearizable && len(v.PartitionsInDoubt()) > 0 || v.CountLogLosses(ring.MinorityLost) > 0) {
		return ListPage{}, ErrInDoubt
	}
	if _, ok := ctx.Deadline(); !ok || req.Bucket == "" || req.Limit < 1 || req.Limit > MaxListLimit {
		return ListPage{}, fmt.Errorf("%w: a listing needs a deadline, a bucket and a limit of 1 to %d", rpc.ErrInvalid, MaxListLimit)
	}
	p := pageOf{req: req, mode: l.c.properties(req.Bucket).Mode, bounds: l.bounds, after: req.After}
	for range l.bounds.rounds {
		err := l.untilPlaced(ctx, &p)
		switch {
		case err != nil && p.after > req.After && !errors.Is(err, replica.ErrGone):
			return p.page(), nil
		case err != nil:
			return ListPage{}, l.c.metrics.failure("list", err)
		case p.full():
			return p.page(), nil
		}
	}
	return p.page(), nil
}

// untilPlaced adds one round to a page. It is repeated where owners refused the
// placement, as a get is.
func (l *Lister) untilPlaced(ctx context.Context, p *pageOf) error {
	for try := 1; ; try++ {
		before := l.c.replica.Changes()
		g, err := l.gather(ctx, p.scan(), p.req)
		if err == nil {
			return p.add(g, func(e object.Entry) (bool, error) { return l.isVisible(ctx, p, e) })
		}
		if !l.c.again(ctx, err, try, before) {
			return err
		}
	}
}

// isVisible reports whether a reader of the key sees a value in e, a merged row of page p.
func (l *Lister) isVisible(ctx context.Context, p *pageOf, e object.Entry) (bool, error) {
	if err := l.c.awaitTimeIf(ctx, p.mode.Type().MayExpire(e.Object)); err != nil {
		return false, err
	}
	o, nowMS := e.Object, l.c.nowMS()
	if visible, certain := p.mode.Type().Visible(o, nowMS); certain {
		return visible, nil
	}
	if !p.req.Values {
		cons := p.req.Consistency
		cons.Strict = true
		res, err := l.c.Get(ctx, GetRequest{Bucket: p.req.Bucket, Key: e.Ref.Key, Consistency: cons})
		if err != nil {
			return false, err
		}
		o = res.Object
	}
	return len(datatype.Read(p.mode, o, nowMS).Live) > 0, nil
}

// pageOf is a page on its way.
type pageOf struct {
	req     ListRequest
	mode    datatype.Mode
	bounds  listBounds
	entries []object.Entry
	bytes   int
	after   string // gone through up to here
	more    bool   // an entry beyond the limit was seen
	done    bool   // gone through to the end
}

// scan is what is still to be asked: one key more than is wanted, so as to know
// whether there is one.
func (p *pageOf) scan() ScanRequest {
	return ScanRequest{
		Bucket: p.req.Bucket, Prefix: p.req.Prefix, After: p.after, Values: p.req.Values,
		Limit: uint32(p.req.Limit-len(p.entries)) + 1, MaxRows: uint32(p.bounds.rows), MaxBytes: uint32(max(1, p.bounds.bytes-p.bytes)),
	}
}

// add takes what a round gathered.
func (p *pageOf) add(g *gathering, isVisible func(object.Entry) (bool, error)) error {
	for _, e := range g.merged() {
		visible, err := isVisible(e)
		if err != nil {
			return err
		}
		if !visible {
			continue
		}
		if len(p.entries) == p.req.Limit || p.bytes >= p.bounds.bytes {
			p.more = true
			return nil
		}
		p.entries = append(p.entries, e)
		p.bytes += rowBytes(e)
		p.after = e.Ref.Key
	}
	if p.done = g.done; !p.done {
		p.after = g.upTo
	}
	return nil
}

func (p *pageOf) full() bool {
	return p.done || p.more || len(p.entries) == p.req.Limit || p.bytes >= p.bounds.bytes
}

func (p *pageOf) page() ListPage {
	if p.done {
		return ListPage{Entries: p.entries}
	}
	return ListPage{Entries: p.entries, More: true, Next: p.after}
}

// rowBytes is what a row counts for in the bounds of bytes.
func rowBytes(e object.Entry) int { return len(e.Ref.Key) + e.Object.Size() }

// HandleList reads this node's rows of the partitions that it owns under the
// stamps of the request, and names the others. It is [rpc.ErrOverloaded] while
// maxScans others are under way.
func (l *Lister) HandleList(ctx context.Context, req ScanRequest) (ScanReply, error) {
	if err := checkScan(req); err != nil {
		return ScanReply{}, err
	}
	select {
	case l.scans <- struct{}{}:
	default:
		return ScanReply{}, fmt.Errorf("%w: %d listings are being read", rpc.ErrOverloaded, maxScans)
	}
	defer func() { <-l.scans }()
	select {
	case l.readers <- struct{}{}:
		defer func() { <-l.readers }()
	case <-ctx.Done():
		return ScanReply{}, ctx.Err()
	}
	var reply ScanReply
	err := l.c.replica.RetryIfDropped(func() error {
		partitions, refused, err := l.owned(req)
		if err != nil {
			return err
		}
		reply, err = l.scan(ctx, req, partitions)
		reply.Refused = refused
		return err
	})
	return reply, err
}

// checkScan refuses what no lister asks.
func checkScan(req ScanRequest) error {
	switch {
	case req.Bucket == "":
		return fmt.Errorf("%w: a scan needs a bucket", rpc.ErrInvalid)
	case len(req.Claims) == 0 || len(req.Claims) > ring.MaxPartitions:
		return fmt.Errorf("%w: a scan of %d partitions: 1 to %d", rpc.ErrInvalid, len(req.Claims), ring.MaxPartitions)
	case req.Limit == 0 || req.MaxRows == 0 || req.MaxRows > MaxScanRows || req.MaxBytes == 0 || req.MaxBytes > MaxScanBytes:
		return fmt.Errorf("%w: a scan of %d keys, %d rows, %d bytes: 1 or more, at most %d rows and %d bytes",
			rpc.ErrInvalid, req.Limit, req.MaxRows, req.MaxBytes, MaxScanRows, MaxScanBytes)
	}
	for i := range req.Claims[1:] {
		if req.Claims[i].Partition >= req.Claims[i+1].Partition {
			return fmt.Errorf("%w: the partitions of a scan are not in order", rpc.ErrInvalid)
		}
	}
	return nil
}

// owned tells the partitions that this node owns under the claimed stamps from
// the others.
func (l *Lister) owned(req ScanRequest) (owned, refused []uint32, err error) {
	v := l.c.replica.View()
	if v == nil {
		return nil, nil, rpc.ErrNotReady
	}
	if err := l.c.replica.CheckBucket(req.Bucket); err != nil {
		return nil, nil, err
	}
	if last := req.Claims[len(req.Claims)-1].Partition; int(last) >= v.Ring().Config().Partitions {
		return nil, nil, fmt.Errorf("%w: there is no partition %d", rpc.ErrInvalid, last)
	}
	owned = make([]uint32, 0, len(req.Claims))
	for _, claim := range req.Claims {
		if pl := v.Placement(int(claim.Partition)); pl.Hash == claim.PlacementHash && ownerIndex(pl, l.c.self) >= 0 {
			owned = append(owned, claim.Partition)
		} else {
			refused = append(refused, claim.Partition)
		}
	}
	return owned, refused, nil
}

// scan reads the rows.
func (l *Lister) scan(ctx context.Context, req ScanRequest, partitions []uint32) (_ ScanReply, err error) {
	reader, err := l.opts.Store(req.Bucket, req.Prefix)
	if err != nil {
		return ScanReply{}, err
	}
	defer func() {
		if bad := reader.Close(); err == nil {
			err = bad
		}
	}()
	s := scan{req: req, reader: reader, nowMS: l.c.nowMS(), mode: l.c.properties(req.Bucket).Mode}
	if req.Values {
		s.fetch = func(ref object.Ref) (object.Object, error) { return l.c.replica.Get(ref) }
	}
	defer func() { l.c.metrics.listRows.Add(float64(s.read)) }()
	return s.run(ctx, partitions)
}
