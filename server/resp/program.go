package resp

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"starling/coordinator"
	"starling/gossip/state"
	"starling/server/resp/script"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/datatype/crdt"
	"starling/store/datatype/register"
)

// A program is a list of commands that an owner of their key applies as one write. Scripts and
// transactions both run as programs. docs/design/scripts.md lists the invariants.
type program struct {
	// Key is empty for a script without keys.
	Key string
	// Commands holds the name and the arguments of each command.
	Commands [][][]byte
	// Rights are the caller's rights on Key.
	Rights rights
	RESP3  bool
	Seed   uint64
	// TTL and MaxValueBytes are the properties of the key's bucket.
	TTL           time.Duration
	MaxValueBytes uint64
}

// programResult is the result of one evaluation of a program.
type programResult struct {
	// Replies has the encoded reply to each command, unless Failure is set. Failure is an error reply, and
	// means that nothing was written. IsTemporary is true if a retry may succeed.
	Replies     [][]byte
	Failure     string
	IsTemporary bool
	// Denied and Refusal report the rights that commands lacked and the last command that was refused.
	Denied  rights
	Refusal refusal
}

// checkProgramsEnabled rejects the named command while a member runs a release without programs.
func (c *conn) checkProgramsEnabled(name string) error {
	if err := c.opts.Cluster.Map().CheckFeatures(state.RedisScripts); err != nil {
		return reject("ERR %s is not available yet: %v", name, err).refusing(name, "Upgrade all members, so that the feature redis-scripts is enabled.")
	}
	return nil
}

// newProgram returns an empty program with the caller's current rights on key.
func (c *conn) newProgram(key []byte) (*program, error) {
	grants, err := c.opts.Guard.Grants(&c.caller)
	if err != nil {
		return nil, authErrorReply(err)
	}
	properties := c.db.properties(key)
	p := &program{Key: string(key), RESP3: c.out.resp3, Seed: rand.Uint64(), TTL: properties.TTL, MaxValueBytes: properties.MaxValueBytes}
	for bit, right := range rightByBit {
		if grants.Allows(right, c.db.bucketOf(p.Key), p.Key) {
			p.Rights |= 1 << bit
		}
	}
	return p, nil
}

// runProgram runs p atomically, and returns the reply to each of its commands. The key, if there is one,
// must be in a linearizable bucket. Several programs of one command may run concurrently.
func (db *database) runProgram(p *program) ([][]byte, error) {
	c := db.c
	result, err := db.submit(p)
	if err != nil {
		return nil, c.coordinatorError(err, c.cmd.isWrite())
	}
	c.refusals.count(result.Refusal)
	if result.Denied != 0 {
		auditor := conn{Server: c.Server, identity: c.identity, cmd: c.cmd}
		_ = auditor.require(result.Denied, db.bucketOf(p.Key), p.Key) // The script has already received the error.
	}
	switch {
	case result.IsTemporary:
		return nil, &errorReply{outcome: unavailable, text: result.Failure}
	case result.Failure != "":
		return nil, reject("%s", result.Failure)
	}
	return result.Replies, c.holdReplies(result.Replies...)
}

func (db *database) submit(p *program) (programResult, error) {
	if p.Key == "" {
		return db.c.evaluate(db.ctx, p, &register.Draft{NowMS: db.c.nowMS()}), nil
	}
	req := coordinator.Write{Key: p.Key, Mutation: datatype.Mutation{Op: &datatype.Program{Code: programEncoding.Append(nil, *p)}}}
	req.Bucket, req.Consistency = db.resolveBucket(db.bucketOf(p.Key))
	res, err := db.c.opts.KV.Put(writeContext{db.ctx, db.deadline}, req)
	if err != nil {
		return programResult{}, err
	}
	return resultEncoding.Decode(res.Reply)
}

// holdReplies charges the large replies of commands that have already run to the current command.
func (c *conn) holdReplies(replies ...[]byte) error {
	for _, reply := range replies {
		switch {
		case len(reply) <= smallReplyBytes || c.hold(len(reply)) == nil:
		case c.cmd.isWrite():
			return maybeApplied("this node has no memory for the reply")
		default:
			return errNoBytes
		}
	}
	return nil
}

// Interpret evaluates a program that any node has submitted; see [register.Interpreter].
func (s *Server) Interpret(ctx context.Context, code []byte, d *register.Draft) (reply []byte, commit bool) {
	result := programResult{Failure: "ERR the key's owner cannot decode the commands"}
	if p, err := programEncoding.Decode(code); err == nil {
		result = s.evaluate(ctx, &p, d)
	}
	return resultEncoding.Append(nil, result), result.Failure == ""
}

// evaluation is the state of one evaluation of a program.
type evaluation struct {
	*program
	draft    *register.Draft
	deadline time.Time
	result   programResult
}

func (e *evaluation) properties() bucket.Properties {
	return bucket.Properties{Mode: datatype.Linearizable, TTL: e.TTL, MaxValueBytes: e.MaxValueBytes}
}

// errSlowProgram is checked for on each access, because one command can name its key many times.
var errSlowProgram = reject("ERR the commands for one key exceeded their limit of %v; nothing was written", script.MaxTime).aborting()

func (e *evaluation) read() (crdt.Value, error) {
	if time.Until(e.deadline) < 0 {
		return crdt.Value{}, errSlowProgram
	}
	return crdt.Read(register.ToCRDT(e.draft.Value()), 0), nil
}

func (e *evaluation) write(m datatype.Mutation) (result crdt.Result, _ error) {
	if time.Until(e.deadline) < 0 {
		return result, errSlowProgram
	}
	change, err := m.Change(register.Condition{})
	if err == nil {
		result, err = e.draft.Apply(change)
	}
	if err != nil {
		return result, errorReplyFor(err, false)
	}
	return result, nil
}

func (s *Server) evaluate(ctx context.Context, p *program, d *register.Draft) programResult {
	e := &evaluation{program: p, draft: d, deadline: time.Now().Add(script.MaxTime)}
	c := &conn{Server: s, ctx: ctx, cmd: &command{}, db: database{evaluation: e}}
	defer c.releaseBytes()
	if err := c.runBatched(nil, func() error { return e.runCommands(c) }); err != nil {
		e.result.Replies, e.result.Failure, e.result.IsTemporary = nil, err.Error(), outcomeOf(err) == unavailable
	}
	return e.result
}

// runCommands runs the commands of the program. If it returns an error, the draft must be discarded.
func (e *evaluation) runCommands(c *conn) error {
	ttlStart, err := c.opts.TTLStart(c.ctx)
	if err != nil {
		return errorReplyFor(err, false)
	}
	// Add only the uncertainty of the clock, so that PTTL normally returns exactly what PEXPIRE has set.
	c.ttlStartMS = e.draft.NowMS + max(0, ttlStart.Sub(c.opts.Now()).Milliseconds())
	replyBytes := 0
	for _, args := range e.Commands {
		reply, err := e.call(c, lookupCommand(args[0]), args[1:], e.RESP3)
		if err != nil {
			return err
		}
		if replyBytes += len(reply); replyBytes > script.MaxReplyBytes {
			return reject("ERR the replies for one key exceed %d bytes; nothing was written", script.MaxReplyBytes)
		}
		if err := c.hold(len(reply)); err != nil {
			return err
		}
		e.result.Replies = append(e.result.Replies, reply)
	}
	return nil
}

// call checks one command and runs it on the draft. It returns the results of [database.capture].
func (e *evaluation) call(c *conn, cmd *command, args [][]byte, resp3 bool) ([]byte, error) {
	return c.db.capture(c, cmd, resp3, func(c *conn) error {
		err := e.check(cmd, args)
		if err == nil {
			err = cmd.run(c, args)
		}
		e.result.Refusal = cmp.Or(refusalOf(err), e.result.Refusal)
		return err
	})
}

// check is the counterpart of [conn.dispatch] for a command in a program.
func (e *evaluation) check(cmd *command, args [][]byte) error {
	switch {
	case !cmd.acceptsArgCount(len(args)):
		return wrongArity(cmd.name)
	case cmd.name == "select" || cmd.name == "info": // Redis allows these in scripts.
		return reject("%v", errNotInScript).refusing(strings.ToUpper(cmd.name), "Send the command outside the script.")
	case cmd.scope == noKeys && !cmd.isStateless && !cmd.isUnsupported:
		return errNotInScript
	case cmd.rights&lists != 0:
		return unsupported(strings.ToUpper(cmd.name), "a script can access only its one declared key")
	}
	for key := range cmd.keys(args) {
		if e.Key == "" || string(key) != e.Key {
			return reject("ERR a script can access only the one key that it declares in KEYS").refusing("EVAL", oneKeyRemedy)
		}
		if lacking := cmd.rightsFor(args) &^ e.Rights; lacking != 0 {
			e.result.Denied |= lacking
			return reject("NOPERM %s requires the %s right on the key", strings.ToUpper(cmd.name), lacking.first())
		}
	}
	return nil
}

// capture calls run with a copy of the state of parent that commands on keys use, and returns the reply
// instead of sending it. An ordinary error is returned as a reply. capture returns an error only if the
// command was unavailable, is uncertain, or has exceeded a limit.
func (db *database) capture(parent *conn, cmd *command, resp3 bool, run func(*conn) error) ([]byte, error) {
	c := &conn{Server: parent.Server, ctx: parent.ctx, cmd: cmd, db: *db, ttlStartMS: parent.ttlStartMS}
	defer c.releaseBytes()
	out := &limitedReply{hold: c.hold}
	c.db.c, c.out = c, writer{out, resp3}
	err := run(c)
	if reply, ok := errors.AsType[*errorReply](err); ok && reply.outcome == rejected && !reply.abortsProgram {
		return encodeError(err), nil
	}
	if err == nil {
		err = partialWriteError(out.Flush(), db.evaluation == nil && cmd.isWrite())
	}
	return out.bytes, err
}

// limitedReply collects a reply in memory. It has a limit because a command such as HMGET can repeat a
// large value many times.
type limitedReply struct {
	hold  func(int) error
	bytes []byte
	err   error
}

// Write implements replySink.
func (r *limitedReply) Write(b []byte) (int, error) {
	if r.err == nil && len(r.bytes)+len(b) > script.MaxReplyBytes {
		r.err = reject("ERR the reply to a command in a script or transaction exceeds %d bytes", script.MaxReplyBytes).aborting()
	}
	if r.err == nil {
		r.err = r.hold(len(b))
	}
	if r.err != nil {
		return 0, r.err
	}
	r.bytes = append(r.bytes, b...)
	return len(b), nil
}

// WriteString implements replySink.
func (r *limitedReply) WriteString(s string) (int, error) { return r.Write([]byte(s)) }

// AvailableBuffer implements replySink.
func (r *limitedReply) AvailableBuffer() []byte { return r.bytes[len(r.bytes):] }

// Flush implements replySink.
func (r *limitedReply) Flush() error { return r.err }

func encodeError(err error) []byte { return []byte("-" + oneLine.Replace(err.Error()) + "\r\n") }

// withName returns a command in the form of [program].Commands.
func withName(name string, args ...[]byte) [][]byte {
	return slices.Concat([][]byte{[]byte(name)}, args)
}
