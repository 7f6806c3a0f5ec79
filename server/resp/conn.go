package resp

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime/debug"
	"sync/atomic"
	"time"

	"starling/coordinator/admit"
	"starling/server/health/traffic"
	"starling/store/datatype/redisvalue"
)

const (
	// maxCommandBytes and maxArgs limit the size of a command.
	maxCommandBytes = 8 << 20
	maxArgs         = redisvalue.MaxFields
	// unchargedBytes is how much memory a command may use before it is charged to the node's
	// budget.
	unchargedBytes = 16 << 10
	// transferTimeout is how long a client may take to send a command or read a reply.
	transferTimeout = time.Minute
	// flushInterval is how long replies stay buffered while the rest of a pipeline is processed.
	flushInterval = 5 * time.Millisecond
	// probeTime is a read timeout just long enough to read the data that the kernel has already
	// received.
	probeTime = 20 * time.Millisecond
	// noDatabase is the selected database after a rejected SELECT.
	noDatabase = -1
)

// conn is one client's connection.
type conn struct {
	*Server
	ctx        context.Context // Canceled when the server forcibly closes its connections.
	disconnect func()          // Closes the connection. It may be called from any goroutine.
	socket     *socket
	in         reader
	out        writer
	unsent     *bufio.Writer // The buffer between out and socket.

	identity
	id       int64
	name     string
	selected int          // The selected database.
	tx       *transaction // Set from MULTI, even if it was rejected, until EXEC or DISCARD.
	watched  watchSet
	closing  bool
	// cancelLoading is set once the client has been sent errLoading. It ends the wait for the
	// start.
	cancelLoading context.CancelFunc
	// maxWave limits the commands of the next wave of a pipeline; see adjustMaxWave.
	maxWave int

	// The remaining fields describe the current command.
	cmd        *command
	db         database
	ttlStartMS int64        // the Unix time from which relative expiries are counted
	used, held atomic.Int64 // Total bytes in use, and the part charged to the node's budget.
	// waveSnapshot is set if the command is a part of a wave that has read its keys in advance.
	waveSnapshot snapshot
	// origin is set in a conn that runs a part of another conn's command. The origin's charged
	// field is the sum that the command, its parts and its transaction have charged to the node's
	// budget.
	origin  *conn
	charged atomic.Int64
	// buffers holds the charges of the client's connection. It is nil if origin is set.
	buffers *admit.Buffers
}

func newConn(ctx context.Context, s *Server, nc net.Conn) *conn {
	c := &conn{
		Server:  s,
		ctx:     ctx,
		id:      s.lastID.Add(1),
		socket:  &socket{Conn: nc, raw: nc},
		maxWave: firstMaxWave,
		buffers: new(s.opts.Admission.Buffers(admit.Tenant{})),
	}

	c.disconnect = func() { _ = nc.Close() }
	c.socket.client = s.opts.Admission.Client(c.socket)
	c.socket.client.Ticket, c.socket.client.Buffers = &c.socket.ticket, c.buffers
	c.socket.isBlocked.Store(true) // The handshake does not use the socket's methods.
	c.socket.commandAt.Store(int64(time.Since(s.started)))
	c.in = reader{bufio.NewReaderSize(c.socket, bufferBytes), c.reserve}
	c.unsent = bufio.NewWriterSize(c.socket, bufferBytes)
	c.out = writer{replySink: c.unsent}
	c.socket.flush = c.out.Flush
	c.socket.backlog = backlog{budget: s.opts.Admission.Backlog(), user: c.chargeableUser}
	return c
}

// serve handles commands until the client disconnects or accepting is canceled.
func (c *conn) serve(accepting context.Context) {
	defer c.disconnect()
	defer c.leavePlace()
	defer c.endWatch()
	defer c.endTransaction()
	defer c.setAuthenticated(true) // Remove the connection from the set of unauthenticated connections.
	defer context.AfterFunc(c.ctx, c.disconnect)()
	defer func() {
		if v := recover(); v != nil {
			c.reportPanic(v)
		}
		if c.cancelLoading != nil {
			c.cancelLoading()
		}
	}()
	defer c.socket.backlog.drop()
	defer c.socket.linger()
	defer c.out.Flush()

	stopAbort := context.AfterFunc(accepting, c.disconnect)
	if ok := c.handshake(); !stopAbort() || !ok {
		return
	}
	defer context.AfterFunc(accepting, func() { c.socket.stop(c.opts.ShutdownGrace / 2) })()
	c.awaitStart()

	argBuf := make([][]byte, 8) // Large enough for the arguments of most commands.
	var tenant admit.Tenant
	for !c.closing && !c.socket.isOverdue() && c.awaitCommand() {
		if current := c.tenant(""); current != tenant {
			tenant = current
			c.buffers.SetTenant(tenant)
			c.socket.client.Tenant.User = tenant.User
		}

		if p := c.readPipeline(argBuf[:0]); p != nil {
			p.run()
		} else {
			c.serveCommand(argBuf[:0])
		}
		clear(argBuf)
		if c.flushDue() && c.out.Flush() != nil {
			return
		}
	}
}

func (c *conn) reportPanic(v any) {
	c.opts.Traffic.CountPanic()
	c.opts.Logger.Error("panic while serving a Redis connection",
		"panic", fmt.Sprint(v), "stack", string(debug.Stack()))
}

// flushDue reports whether buffered replies should be sent before the rest of the pipeline is
// processed.
//
// The replies to a transaction are always sent together. A client that stops reading at a rejected
// command then finds the remaining replies already in its buffer, and does not mistake them for
// replies to later commands.
func (c *conn) flushDue() bool {
	return c.in.Buffered() > 0 && c.tx == nil && time.Since(c.socket.lastWrite) > flushInterval
}

// awaitCommand waits for the first byte of the next command, and reports whether it arrived. A
// command that the backlog has dropped has arrived too.
func (c *conn) awaitCommand() bool {
	c.socket.readDeadline = time.Time{}
	c.socket.commandAt.Store(int64(time.Since(c.started)))
	// An idle client must not keep a part of the node's budget.
	if c.tx != nil && c.tx.heldBytes > 0 || c.watched.heldBytes > 0 {
		c.socket.readDeadline = time.Now().Add(transferTimeout)
	}

	c.socket.idle.Store(true)
	_, err := c.in.Peek(1)
	c.socket.idle.Store(false)
	c.socket.readDeadline = time.Now().Add(transferTimeout)
	return err == nil || err == errBacklogFull
}

// serveCommand reads one command and replies to it.
func (c *conn) serveCommand(argBuf [][]byte) {
	defer c.release()
	c.socket.ticket = c.opts.Admission.Ticket(c.tenant(""))
	args, err := c.in.command(argBuf)
	if outcomeOf(err) == unavailable {
		c.recordUnread()
	}
	if err == errBacklogFull {
		c.socket.backlog.dropped--
		c.endTransaction() // The dropped commands may include its EXEC.
	}
	c.execute(args, err)
}

// execute runs the command whose name and arguments are args, and replies to it. If err is not nil,
// the command could not be read.
func (c *conn) execute(args [][]byte, err error) {
	c.db = database{} // The database is set only after the command is authorized.
	start := time.Now()
	class := classOther
	result := succeeded
	tx := c.tx // EXEC clears c.tx before its error is written.
	c.cmd = nil
	if len(args) > 0 {
		c.cmd = lookupCommand(args[0])
	}
	if err == nil && len(args) > 0 {
		err = c.dispatch(args[1:])
		if c.tx == nil { // Queuing a command is neither a read nor a write.
			class = c.cmd.class()
		}
	}

	switch err := err.(type) {
	case nil:
	case *errorReply:
		c.replyError(cmp.Or(tx, c.tx), err)
		result = err.outcome
		c.refusals.count(refusalOf(c.cmd, err))
	case protocolError:
		c.out.error(err)
		result, c.closing = rejected, true
	default: // The client has disconnected.
		c.closing = true
		return
	}
	c.metrics.observe(class, result, time.Since(start))
}

// dispatch checks the current command and runs it.
func (c *conn) dispatch(args [][]byte) (err error) {
	// These commands change the connection's state even if they are rejected, for any reason.
	switch c.cmd.name {
	case "multi":
		c.tx = cmp.Or(c.tx, &transaction{})
	case "exec", "discard":
		defer c.endTransaction()
	case "watch":
		if c.tx != nil {
			return errWatchInMulti
		}
		defer func() { c.watched.hasFailed = c.watched.hasFailed || err != nil }()
	case "select":
		c.selected = noDatabase
	}

	c.caller.Action = c.cmd.action
	if err := c.checkLoading(); err != nil {
		return err
	}
	if !c.cmd.public {
		if err := c.authenticate(); err != nil {
			return err
		}
	}

	switch {
	case c.tx != nil && !c.tx.isAccepted && !c.cmd.inMulti:
		return reject(
			"EXECABORT command not executed because it follows a rejected MULTI; send EXEC or DISCARD to continue")
	case !c.cmd.acceptsArgCount(len(args)):
		return wrongArity(c.cmd.name)
	case c.tx != nil && !c.cmd.inMulti:
		return c.enqueue(args)
	case c.cmd.scope == noKeys:
		return c.cmd.run(c, args)
	}

	return c.runOnKeys(args)
}

var errNoDatabase = reject("NODB no database is selected because the last SELECT was rejected")

// runOnKeys admits, authorizes and runs the current command, which accesses keys.
func (c *conn) runOnKeys(args [][]byte) (err error) {
	if c.selected == noDatabase {
		return errNoDatabase
	}
	if err := c.checkKeys(args); err != nil {
		return err
	}

	start, replied := time.Now().Add(-c.socket.ticket.Waited), c.repliedBytes()
	defer func() { c.recordUsage(args, err, time.Since(start), c.repliedBytes()-replied) }()

	// Wait first, because the results of the next two checks could change during the wait.
	if err := c.awaitAdmission(args); err != nil {
		return err
	}
	if c.cmd.isWrite() && c.isAbandoned() {
		return io.EOF
	}
	if err := c.authorize(args); err != nil {
		return err
	}

	return c.runAdmitted(args)
}

// tenant returns the tenant that is charged for accessing key in the selected database.
func (c *conn) tenant(key string) admit.Tenant {
	return admit.Tenant{User: c.caller.User, Bucket: c.layouts[max(c.selected, 0)].bucketOf(key)}
}

// scriptKeysCost is the cost of running a script, as a number of keys.
const scriptKeysCost = 4

// awaitAdmission waits until the current command may run. The bucket of its first key is charged.
func (c *conn) awaitAdmission(args [][]byte) error {
	ticket, admission := &c.socket.ticket, c.opts.Admission

	var work admit.Work
	var first string
	for key := range c.cmd.keys(args) {
		if work.Keys++; work.Keys == 1 {
			first = string(key)
			ticket.Tenant = c.tenant(first)
		}
	}

	if work.Keys == 1 && c.isLinearizable(first) {
		work.SerialKey = first
	}

	rows := work.Keys
	if c.cmd.name != "mget" { // Only MGET holds all of its rows at once.
		rows = min(rows, admission.Parallelism(fanOut))
	}
	if ticket.Bytes() > 0 && rows > 0 { // reserve has already accounted for one row.
		rows--
	}

	work.Bytes = admission.BucketRowBytes(ticket.Tenant.Bucket, rows)
	if c.cmd.isWrite() {
		work.Kind = admit.Write
	}
	if c.tx != nil {
		work.Keys = max(work.Keys, len(c.tx.commands))
	}
	if c.cmd.scope == scriptKeys {
		work.Keys += scriptKeysCost
	}
	return c.queue(work)
}

// queue waits until the current command may do the given work.
func (c *conn) queue(work admit.Work) error {
	err := c.socket.ticket.Wait(c.ctx, work, c.opts.Timeout)
	if err == nil {
		return nil
	}

	c.opts.Traffic.CountRejection(err)
	if work.Kind != admit.Listing { // A page belongs to a command that runAdmitted counts.
		c.opts.Traffic.Count(
			traffic.Request{Write: work.Kind == admit.Write, Failed: true, Duration: c.socket.ticket.Waited})
	}

	switch err {
	case admit.ErrTooManyRequests:
		return errNoSlot
	case admit.ErrNoMemory, admit.ErrLowMemory:
		return errNoMemory
	}
	return errSaturated
}

// runAdmitted runs a command that accesses keys, and records it in the node's statistics.
func (c *conn) runAdmitted(args [][]byte) (err error) {
	start := time.Now().Add(-c.socket.ticket.Waited)
	defer func() { c.opts.Traffic.Count(c.cmd.trafficRequest(err, time.Since(start))) }()
	return c.runInDatabase(args)
}

// trafficRequest describes a command that has returned err for the node's traffic statistics.
func (cmd *command) trafficRequest(err error, elapsed time.Duration) traffic.Request {
	return traffic.Request{
		Write:    cmd.isWrite(),
		Bulk:     cmd.class() == classList,
		Failed:   outcomeOf(err) >= unavailable,
		Duration: elapsed,
	}
}

// runInDatabase runs an authorized and admitted command in the selected database.
func (c *conn) runInDatabase(args [][]byte) (err error) {
	if c.db, err = c.database(c.selected); err != nil {
		return err
	}

	for key := range c.cmd.keys(args) {
		if err := c.db.checkBucketModes(c.db.bucketOf(string(key))); err != nil {
			return err
		}
	}

	ttlStart, err := c.opts.TTLStart(c.ctx)
	if err != nil {
		return c.coordinatorError(err, false)
	}

	c.ttlStartMS, c.db.snapshot = ttlStart.UnixMilli(), c.waveSnapshot
	return c.cmd.run(c, args)
}

// isAbandoned reports whether the client may have disconnected during a process pause. The client
// may since have written through another node, and executing its old command would overwrite that
// write.
func (c *conn) isAbandoned() bool {
	if delay, err := c.opts.KV.WaitAfterPause(c.ctx); delay == 0 {
		return err != nil
	}

	// Only a read timeout proves that the connection is still open, because an EOF may be queued
	// behind a full buffer.
	c.socket.readDeadline = time.Now().Add(probeTime)
	_, err := c.in.Peek(bufferBytes)
	return !errors.Is(err, os.ErrDeadlineExceeded)
}

// reserve accounts for n bytes for argument i of count before they are allocated. It returns an
// error reply if the command exceeds a limit.
func (c *conn) reserve(i, count, n int) error {
	if c.isUnauthenticated() && c.used.Load()+int64(n) > maxUnauthBytes {
		c.closing = true
		return reject("NOAUTH Authenticate before sending a command of more than %d bytes.", maxUnauthBytes)
	}

	// Only callers with rights on the database may use the node's budget.
	if used := c.used.Load(); used <= unchargedBytes && used+int64(n) > unchargedBytes {
		if err := c.requireAny(c.layouts[max(c.selected, 0)].buckets); err != nil {
			return err
		}
		// Assume that the remaining arguments are pairs of a name and a value like this one.
		values := min(used+int64(n)*int64((count-i+1)/2), maxCommandBytes)
		work := admit.Work{Kind: admit.Write, Bytes: values + c.opts.Admission.RowBytes(1)}
		if err := c.queue(work); err != nil {
			return err
		}
	}

	if i >= maxArgs || c.used.Load()+int64(n) > maxCommandBytes {
		return refuse("a command may have at most %d arguments and %d bytes", maxArgs, maxCommandBytes).
			remediedBy("No setting allows a command of this size. Split it into smaller ones.")
	}
	return c.hold(n)
}

var (
	errNoSlot    = unavailableError("this node has reached its limit of requests in progress")
	errNoBytes   = unavailableError("this node has reached its limit of bytes for requests in progress")
	errNoMemory  = unavailableError("this node has reached its memory limit")
	errSaturated = unavailableError("this node is saturated, and this user has a full share for this bucket")
)

// hold charges n bytes to the current command until it completes.
func (c *conn) hold(n int) error {
	if c.used.Add(int64(n)) <= unchargedBytes {
		return nil
	}
	if err := c.charge(int64(n)); err != nil {
		return err
	}

	c.held.Add(int64(n))
	return nil
}

// root returns the conn on whose behalf c runs, which may be c itself.
func (c *conn) root() *conn { return cmp.Or(c.origin, c) }

// charge takes n bytes from the node's budget. If the command has exhausted the budget by itself, a
// retry would fail too, so the error is permanent. Its prefix is not ERR, because it may be the
// reply to a read.
func (c *conn) charge(n int64) error {
	root := c.root()
	if root.buffers.Overdraw(n) {
		root.charged.Add(n)
		return nil
	}

	c.opts.Traffic.CountRejection(admit.ErrNoMemory)
	if limit := c.opts.Admission.MaxBytes(); root.charged.Load() >= limit {
		return reject(
			"OOM the command needs more memory than max_inflight_bytes allows (%d bytes); nothing was written",
			limit).
			aborting().remediedBy("Raise max_inflight_bytes, and memory_limit if it is set.")
	}

	return errNoBytes
}

// refund returns n charged bytes to the node's budget.
func (c *conn) refund(n int64) {
	if n > 0 {
		c.root().charged.Add(-n)
		c.root().buffers.Release(n)
	}
}

func (c *conn) release() {
	c.socket.ticket.Release()
	c.releaseBytes()
}

// releaseBytes releases the bytes that hold has charged.
func (c *conn) releaseBytes() {
	c.used.Store(0)
	c.refund(c.held.Swap(0))
}
