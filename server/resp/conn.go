package resp

import (
	"bufio"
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
	"starling/store/datatype/crdt"
)

const (
	// maxCommandBytes and maxArgs bound a command.
	maxCommandBytes = 8 << 20
	maxArgs         = crdt.MaxFields
	// freeBytes is how much a command may hold without asking the node's budget.
	freeBytes = 16 << 10
	// transferTimeout is how long a client may take to send a command or read a reply.
	transferTimeout = time.Minute
	// flushEvery is how long replies wait for those to the rest of a pipeline.
	flushEvery = 5 * time.Millisecond
	// probeTime is enough to read what the kernel has already received.
	probeTime = 20 * time.Millisecond
	// noDatabase is selected after a SELECT was refused.
	noDatabase = -1
)

// conn is one client's connection.
type conn struct {
	*Server
	ctx    context.Context // ends when the connection is cut
	hangUp func()          // any goroutine may call it
	socket *socket
	in     reader
	out    writer

	identity
	id       int64
	name     string
	selected int  // database
	inMulti  bool // between a refused MULTI and its end
	closing  bool

	// Of the current command:
	cmd        *command
	db         database
	ttlStartMS int64        // the Unix time from which relative expiries are counted
	used, held atomic.Int64 // bytes in all, and of the node's budget
}

func newConn(ctx context.Context, s *Server, nc net.Conn) *conn {
	c := &conn{Server: s, ctx: ctx, id: s.lastID.Add(1), socket: &socket{Conn: nc}}
	c.hangUp = func() { _ = nc.Close() }
	c.socket.abort = c.hangUp
	c.in = reader{bufio.NewReaderSize(c.socket, bufferBytes), c.reserve}
	c.out = writer{Writer: bufio.NewWriterSize(c.socket, bufferBytes)}
	c.socket.flush = c.out.Flush
	return c
}

// serve answers commands until the client leaves or accepting ends.
func (c *conn) serve(accepting context.Context) {
	defer c.hangUp()
	defer c.trust(true) // which frees its place in the lobby
	defer context.AfterFunc(c.ctx, c.hangUp)()
	defer func() {
		if v := recover(); v != nil {
			c.reportPanic(v)
		}
	}()
	defer c.out.Flush()
	greeted := context.AfterFunc(accepting, c.hangUp)
	if ok := c.greet(); !greeted() || !ok {
		return
	}
	defer context.AfterFunc(accepting, c.socket.stop)()
	room := make([][]byte, 8) // for the arguments of most commands
	for !c.closing && c.await() {
		c.answer(room[:0])
		clear(room)
		if c.flushDue() && c.out.Flush() != nil {
			return
		}
	}
}

func (c *conn) reportPanic(v any) {
	c.opts.Logger.Error("resp: panic while serving", "panic", fmt.Sprint(v), "stack", string(debug.Stack()))
}

// flushDue reports whether replies have waited long enough for the rest of their pipeline.
// Those to a transaction leave together: a client that stops reading at the refusal of MULTI
// then finds the others in its buffer, and does not take them for later replies.
func (c *conn) flushDue() bool {
	return c.in.Buffered() > 0 && !c.inMulti && time.Since(c.socket.wrote) > flushEvery
}

// await waits for the first byte of a command.
func (c *conn) await() bool {
	c.socket.readBy = time.Time{}
	c.socket.idle.Store(true)
	_, err := c.in.Peek(1)
	c.socket.idle.Store(false)
	c.socket.readBy = time.Now().Add(transferTimeout)
	return err == nil
}

// answer reads one command and replies to it.
func (c *conn) answer(room [][]byte) {
	c.socket.ticket = c.opts.Queue.Ticket()
	defer c.release()
	c.db = database{} // only an authorized command gets one
	args, err := c.in.command(room)
	start, class, result := time.Now(), classOther, done
	if err == nil && len(args) > 0 {
		c.cmd = lookUp(args[0])
		class, err = c.cmd.class(), c.dispatch(args[1:])
	}
	switch err := err.(type) {
	case nil:
	case *failure:
		c.out.error(err)
		result = err.outcome
	case protocolError:
		c.out.error(err)
		result, c.closing = rejected, true
	default: // the client is gone
		c.closing = true
		return
	}
	c.metrics.observe(class, result, time.Since(start))
}

// dispatch checks the current command and runs it.
func (c *conn) dispatch(args [][]byte) error {
	// These two take effect whatever they are refused for.
	switch c.cmd.name {
	case "multi":
		c.inMulti = true
	case "select":
		c.selected = noDatabase
	}
	c.caller.Action = c.cmd.action
	if !c.cmd.public {
		if err := c.authenticate(); err != nil {
			return err
		}
	}
	switch {
	case c.inMulti && !c.cmd.inMulti:
		return reject("EXECABORT not carried out, because it follows a refused MULTI; EXEC or DISCARD ends that")
	case !c.cmd.takes(len(args)):
		return wrongArity(c.cmd.name)
	case c.cmd.on == noKeys:
		return c.cmd.run(c, args)
	case c.selected == noDatabase:
		return reject("NODB no database is selected, because the last SELECT was refused")
	}
	if err := c.check(args); err != nil {
		return err
	}
	// Wait first, because the results of the next two checks could change during the wait.
	if err := c.awaitTurn(args); err != nil {
		return err
	}
	if c.cmd.writes() && c.abandoned() {
		return io.EOF
	}
	if err := c.authorize(args); err != nil {
		return err
	}
	return c.runAdmitted(args)
}

// awaitTurn queues a command for the stored rows that it will load.
func (c *conn) awaitTurn(args [][]byte) error {
	if c.opts.Queue == nil {
		return nil
	}
	rows := 0
	for range c.cmd.keys(args) {
		rows++
	}
	if c.cmd.name != "mget" { // Only MGET holds all of its rows at once.
		rows = min(rows, c.opts.Queue.Parallelism(fanOut))
	}
	if c.socket.ticket.Bytes() > 0 { // reserve has counted one row
		rows--
	}
	c.socket.ticket.ReadOnly = rows == 1 && !c.cmd.writes()
	return c.queue(c.opts.Queue.RowBytes(rows))
}

// queue waits until the current command has acquired n more bytes of the admission window.
func (c *conn) queue(n int64) error {
	if !c.socket.ticket.Wait(c.ctx, n, c.opts.Timeout) {
		c.opts.Admission.CountRejection()
		return errNoMemory
	}
	return nil
}

// runAdmitted runs a command on keys within the node's limit of requests.
func (c *conn) runAdmitted(args [][]byte) (err error) {
	if !c.opts.Admission.Enter() {
		return tryAgain("this node has reached its limit of requests in progress")
	}
	defer func(start time.Time) {
		c.opts.Admission.Leave(traffic.Request{
			Write: c.cmd.writes(), Bulk: c.cmd.class() == classList,
			Failed: outcomeOf(err) >= unavailable, Took: time.Since(start),
		})
	}(time.Now())
	if c.db, err = c.database(c.selected); err != nil {
		return err
	}
	for key := range c.cmd.keys(args) {
		if err := c.db.declared(c.db.bucketOf(string(key))); err != nil {
			return err
		}
	}
	ttlStart, err := c.opts.TTLStart(c.ctx)
	if err != nil {
		return c.failed(err, false)
	}
	c.ttlStartMS = ttlStart.UnixMilli()
	return c.cmd.run(c, args)
}

// abandoned reports whether the client may have given up while this process stood still. It
// may have written through another node since, and its old command would undo that.
func (c *conn) abandoned() bool {
	if late, err := c.opts.KV.Awake(c.ctx); late == 0 {
		return err != nil
	}
	// Only silence proves that the connection is open: its end may lie behind a full buffer.
	c.socket.readBy = time.Now().Add(probeTime)
	_, err := c.in.Peek(bufferBytes)
	return !errors.Is(err, os.ErrDeadlineExceeded)
}

// reserve makes room for an argument.
func (c *conn) reserve(i, count, n int) error {
	if c.stranger() && c.used.Load()+int64(n) > strangerBytes {
		c.closing = true
		return reject("NOAUTH Authenticate before sending a command of more than %d bytes.", strangerBytes)
	}
	if used := c.used.Load(); used <= freeBytes && used+int64(n) > freeBytes { // the budget is for those who have business here
		if err := c.requireAny(c.layouts[max(c.selected, 0)].buckets); err != nil {
			return err
		}
		// Assume that the remaining arguments are pairs of a name and a value like this one.
		values := min(used+int64(n)*int64((count-i+1)/2), maxCommandBytes)
		if err := c.queue(values + c.opts.Queue.RowBytes(1)); err != nil {
			return err
		}
	}
	if i >= maxArgs || c.used.Load()+int64(n) > maxCommandBytes {
		return reject("ERR a command may have at most %d arguments and %d bytes", maxArgs, maxCommandBytes)
	}
	return c.hold(n)
}

var (
	errNoBytes  = tryAgain("this node has reached its limit of bytes for requests in progress")
	errNoMemory = tryAgain("this node has no room for the command within its memory limit")
)

// hold accounts for n bytes until the current command is answered.
func (c *conn) hold(n int) error {
	if c.used.Add(int64(n)) <= freeBytes {
		return nil
	}
	if !c.opts.Admission.Hold(int64(n)) {
		return errNoBytes
	}
	c.held.Add(int64(n))
	return nil
}

func (c *conn) release() {
	c.socket.ticket.Release()
	c.used.Store(0)
	if n := c.held.Swap(0); n > 0 {
		c.opts.Admission.Hold(-n)
	}
}

// socket lies under a connection's buffers. It applies deadlines, and sends pending replies
// before it waits for input.
type socket struct {
	net.Conn
	flush         func() error
	readBy, wrote time.Time
	idle, stopped atomic.Bool // idle: between two commands
	// ticket belongs to the current command. It calls abort if the client is slow while other
	// requests are waiting for admission.
	ticket admit.Ticket
	abort  func()
}

func (s *socket) Read(b []byte) (n int, err error) {
	if err := errors.Join(s.flush(), s.SetReadDeadline(s.readBy)); err != nil {
		return 0, err
	}
	if s.stopped.Load() && s.idle.Load() { // checked last, since we may have undone stop's deadline
		return 0, io.EOF
	}
	s.ticket.Transfer(func() { n, err = s.Conn.Read(b) }, s.abort)
	return n, err
}

func (s *socket) Write(b []byte) (n int, err error) {
	s.wrote = time.Now()
	if err := s.SetWriteDeadline(s.wrote.Add(transferTimeout)); err != nil {
		return 0, err
	}
	s.ticket.Transfer(func() { n, err = s.Conn.Write(b) }, s.abort)
	return n, err
}

// stop ends the input before the next command.
func (s *socket) stop() {
	if s.stopped.Store(true); s.idle.Load() {
		_ = s.SetReadDeadline(time.Now()) // it fails only if the connection is closed
	}
}
