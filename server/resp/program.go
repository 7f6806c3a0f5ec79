package resp

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/server/resp/script"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/datatype/redisvalue"
	"starling/store/datatype/register"
)

// A program is a list of commands that an owner of their key applies as one write. Scripts and
// transactions both run as programs. docs/design/scripts.md lists the invariants.
type program struct {
	// Key is empty if the commands have no key, or several; see [database.runAcross].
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
	// Watched, unless nil, is the mark that Key had at WATCH.
	Watched *register.Mark
}

// programResult is the result of one evaluation of a program.
type programResult struct {
	// Replies has the encoded reply to each command, unless Failure is set. Failure is an error
	// reply, and means that nothing was written. IsTemporary is true if a retry may succeed.
	Replies     [][]byte
	Failure     string
	IsTemporary bool
	// Denied and Refusals report the rights that commands lacked, and the distinct refusals.
	Denied   rights
	Refusals []refusal
	// IsStale is true if no command has run, because a watched key has changed.
	IsStale bool

	// deniedKey is a key on which rights were lacking. It is not sent to other nodes.
	deniedKey string
}

func (r *programResult) succeeded() bool { return r.Failure == "" && !r.IsStale }

// maxProgramRefusals limits the refusals that one evaluation reports.
const maxProgramRefusals = 32

// addRefusal records the refusal in an error of cmd, if there is one.
func (r *programResult) addRefusal(cmd *command, err error) {
	refused := refusalOf(cmd, err)
	if refused.Command != "" && len(r.Refusals) < maxProgramRefusals && !slices.Contains(r.Refusals, refused) {
		r.Refusals = append(r.Refusals, refused)
	}
}

// newProgram returns an empty program with the caller's current rights on key.
func (c *conn) newProgram(key []byte) (*program, error) {
	grants, err := c.opts.Guard.Grants(&c.caller)
	if err != nil {
		return nil, authErrorReply(err)
	}

	b := c.db.bucket(key)
	p := &program{
		Key:           string(key),
		RESP3:         c.out.resp3,
		Seed:          rand.Uint64(),
		TTL:           b.TTL,
		MaxValueBytes: b.MaxValueBytes,
	}

	for bit, right := range rightByBit {
		if grants.Allows(right, b.Name, p.Key) {
			p.Rights |= 1 << bit
		}
	}
	if mark, isWatched := c.watched.marks[p.Key]; isWatched && c.tx != nil {
		p.Watched = &mark
	}

	return p, nil
}

// runProgram runs p atomically, and returns the reply to each of its commands. The key, if there is
// one, must be in a linearizable bucket. Several programs of one command may run concurrently.
func (db *database) runProgram(p *program) ([][]byte, error) {
	c := db.c
	result, err := db.submit(p)
	if err != nil {
		return nil, c.coordinatorError(err, c.cmd.isWrite())
	}

	if err := db.report(p.Key, &result); err != nil {
		return nil, err
	}
	return result.Replies, c.holdReplies(result.Replies...)
}

// report counts and audits what a program on key was denied, and returns its failure.
func (db *database) report(key string, result *programResult) error {
	c := db.c
	for _, refused := range result.Refusals {
		c.refusals.count(refused)
	}

	if result.Denied != 0 {
		auditor := conn{Server: c.Server, identity: c.identity, cmd: c.cmd}
		_ = auditor.require(result.Denied, db.bucketOf(key), key) // The script has already received the error.
	}

	switch {
	case result.IsStale:
		return errStaleWatch
	case result.IsTemporary:
		return &errorReply{outcome: unavailable, text: result.Failure}
	case result.Failure != "":
		return reject("%s", result.Failure)
	}
	return nil
}

func (db *database) submit(p *program) (programResult, error) {
	if p.Key == "" {
		c := &conn{Server: db.c.Server, ctx: db.ctx, origin: db.c.root()}
		defer c.releaseBytes()
		return c.evaluate(p, []*program{p}, []*register.Draft{{NowMS: db.c.nowMS()}}), nil
	}

	req := coordinator.Write{
		Key:      p.Key,
		Mutation: datatype.Mutation{Op: &datatype.Program{Code: programEncoding.Append(nil, *p)}},
	}

	req.Bucket, req.Consistency = db.address(db.bucketOf(p.Key))
	res, err := db.c.opts.KV.Put(db.transactionContext(), req)
	if err != nil {
		return programResult{}, err
	}
	return resultEncoding.Decode(res.Reply)
}

// holdReplies charges the large replies of commands that have already run to the current command.
func (c *conn) holdReplies(replies ...[]byte) error {
	for _, reply := range replies {
		if len(reply) <= smallReplyBytes {
			continue
		}
		if err := c.hold(len(reply)); err != nil && c.cmd.isWrite() {
			return maybeApplied("this node has no memory for the reply")
		} else if err != nil {
			return err
		}
	}

	return nil
}

// originKey is the context key of the conn that has submitted a program. The value is present only
// if the same node evaluates the program.
type originKey struct{}

// NewInterpreter returns an interpreter for the evaluations of one program, which any node may have
// submitted. The proposer keeps each reply until it knows which proposal was chosen, so the replies
// stay charged to the node's budget until release is called.
func (s *Server) NewInterpreter(ctx context.Context) (_ register.Interpreter, release func()) {
	c := &conn{Server: s, ctx: ctx}
	c.origin, _ = ctx.Value(originKey{}).(*conn)
	if c.origin == nil {
		c.buffers = new(s.opts.Admission.Buffers(admit.Tenant{}))
	}

	return func(code []byte, d *register.Draft) ([]byte, bool) {
		result := programResult{Failure: "REFUSED the key's owner cannot decode the commands"}
		if p, err := programEncoding.Decode(code); err == nil {
			result = c.evaluate(&p, []*program{&p}, []*register.Draft{d})
		}
		return resultEncoding.Append(nil, result), result.succeeded()
	}, c.releaseBytes
}

// evaluation is the state of one evaluation of a program.
type evaluation struct {
	*program
	// keys is sorted by name.
	keys     []draftKey
	nowMS    int64
	deadline time.Time
	result   programResult
	// wasRefused is true once a command has returned REFUSED.
	wasRefused bool
}

// A draftKey is a key that a program may access.
type draftKey struct {
	name   string
	rights rights
	// bucket has only the properties that a program carries.
	bucket bucket.Handle
	draft  *register.Draft
}

// find returns one of the program's keys, or nil.
func (e *evaluation) find(key []byte) *draftKey {
	i, ok := slices.BinarySearchFunc(e.keys, string(key), func(k draftKey, name string) int {
		return strings.Compare(k.name, name)
	})
	if !ok || len(key) == 0 {
		return nil
	}
	return &e.keys[i]
}

// errSlowProgram is checked for on each access, because one command can name its key many times.
var errSlowProgram = refuse("the commands for one key exceeded their limit of %v; nothing was written",
	script.MaxTime).
	aborting().remediedBy("No setting gives the commands for one key more time. Send fewer commands at once.")

func (e *evaluation) read(key []byte) (redisvalue.Value, error) {
	if time.Until(e.deadline) < 0 {
		return redisvalue.Value{}, errSlowProgram
	}
	return e.find(key).draft.Redis(), nil
}

func (e *evaluation) write(key []byte, m datatype.Mutation) (result redisvalue.Result, _ error) {
	if time.Until(e.deadline) < 0 {
		return result, errSlowProgram
	}

	report, err := e.find(key).draft.Apply(m.Change(register.Condition{}))
	if err != nil {
		return report.Edited, errorReplyFor(err, false)
	}
	return report.Edited, nil
}

// evaluate runs the commands of p, and charges the replies to c. c must not belong to a client.
// keys describes the key of each draft, and is sorted.
func (c *conn) evaluate(p *program, keys []*program, drafts []*register.Draft) programResult {
	e := &evaluation{program: p, nowMS: drafts[0].NowMS, deadline: time.Now().Add(script.MaxTime)}
	documents := new(redisvalue.Cache)
	for i, k := range keys {
		drafts[i].Documents = documents
		if k.Watched != nil && !isUnchanged(*k.Watched, drafts[i].Mark) {
			return programResult{IsStale: true}
		}

		b := bucket.Handle{Mode: datatype.Linearizable, TTL: k.TTL, MaxValueBytes: k.MaxValueBytes}
		e.keys = append(e.keys, draftKey{k.Key, k.Rights, b, drafts[i]})
	}

	c.cmd = &command{}
	c.db = database{evaluation: e}
	defer func() { c.db = database{} }() // Only the replies may outlive the evaluation.

	if err := c.runBatched(nil, func() error { return e.runCommands(c) }); err != nil {
		e.result.addRefusal(c.cmd, err)
		e.result.Replies = nil
		e.result.Failure = err.Error()
		e.result.IsTemporary = outcomeOf(err) == unavailable
	}
	return e.result
}

// runCommands runs the commands of the program. If it returns an error, the draft must be
// discarded.
func (e *evaluation) runCommands(c *conn) error {
	ttlStart, err := c.opts.TTLStart(c.ctx)
	if err != nil {
		return errorReplyFor(err, false)
	}

	// Add only the uncertainty of the clock, so that PTTL normally returns exactly what PEXPIRE has
	// set.
	c.ttlStartMS = e.nowMS + max(0, ttlStart.Sub(c.opts.Now()).Milliseconds())

	replyBytes := 0
	for _, args := range e.Commands {
		c.cmd = lookupCommand(args[0])
		reply, err := e.call(c, c.cmd, args[1:], e.RESP3)
		if err != nil {
			return err
		}

		replyBytes += len(reply)
		if limit := e.replyLimit(); replyBytes > limit {
			return refuse("the replies of these commands exceed %d bytes; nothing was written", limit).
				remediedBy(largeReplyRemedy)
		}

		if err := c.hold(len(reply)); err != nil {
			return err
		}
		e.result.Replies = append(e.result.Replies, reply)
	}

	return nil
}

// replyLimit returns the total size that the replies may have. e may be nil.
func (e *evaluation) replyLimit() int {
	if e == nil {
		return script.MaxReplyBytes
	}
	return len(e.keys) * script.MaxReplyBytes
}

// call checks one command and runs it on the draft. It returns the results of [database.capture].
func (e *evaluation) call(c *conn, cmd *command, args [][]byte, resp3 bool) ([]byte, error) {
	return c.db.capture(c, cmd, resp3, func(c *conn) error {
		err := e.check(cmd, args)
		if err == nil {
			err = cmd.run(c, args)
		}
		// Otherwise evaluate records the refusal.
		if reply, ok := errors.AsType[*errorReply](err); ok && !reply.abortsProgram {
			e.result.addRefusal(cmd, err)
			e.wasRefused = e.wasRefused || strings.HasPrefix(reply.text, "REFUSED ")
		}
		return err
	})
}

// check is the counterpart of [conn.dispatch] for a command in a program.
func (e *evaluation) check(cmd *command, args [][]byte) error {
	switch {
	case !cmd.acceptsArgCount(len(args)):
		return wrongArity(cmd.name)
	case cmd.name == "select" || cmd.name == "info": // Redis allows these in scripts.
		return refuse("Starling does not support %s in a script", strings.ToUpper(cmd.name)).
			refusing(strings.ToUpper(cmd.name), "Send the command outside the script.")
	case cmd.inMulti, cmd.scope == noKeys && !cmd.isStateless && !cmd.isUnsupported:
		return errNotInScript
	case cmd.rights&lists != 0:
		return unsupported(strings.ToUpper(cmd.name), "a script can access only its declared keys")
	}

	for key := range cmd.keys(args) {
		declared := e.find(key)
		if declared == nil {
			return refuse("a script can access only the keys that it declares in KEYS").
				refusing("EVAL", "No setting allows a script to use an undeclared key. Pass all its keys in KEYS.")
		}
		if lacking := cmd.rightsFor(args) &^ declared.rights; lacking != 0 {
			if e.result.deniedKey != declared.name {
				e.result.Denied, e.result.deniedKey = 0, declared.name
			}
			e.result.Denied |= lacking
			return reject("NOPERM %s requires the %s right on the key",
				strings.ToUpper(cmd.name), lacking.first()).
				remediedBy(anyGrantRemedy)
		}
	}

	return nil
}

// capture calls run with a copy of the state of parent that commands on keys use, and returns the
// reply instead of sending it. An ordinary error is returned as a reply. capture returns an error
// only if the command was unavailable, is uncertain, or has exceeded a limit.
func (db *database) capture(parent *conn, cmd *command, resp3 bool, run func(*conn) error) ([]byte, error) {
	c := &conn{
		Server:     parent.Server,
		ctx:        parent.ctx,
		cmd:        cmd,
		db:         *db,
		ttlStartMS: parent.ttlStartMS,
		origin:     parent.root(),
	}
	defer c.releaseBytes()

	out := &limitedReply{limit: db.evaluation.replyLimit(), hold: c.hold}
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

const largeReplyRemedy = "No setting allows replies of this size in a script or transaction."

// limitedReply collects a reply in memory. It has a limit because a command such as HMGET can
// repeat a large value many times.
type limitedReply struct {
	limit int
	hold  func(int) error
	bytes []byte
	err   error
}

// Write implements replySink.
func (r *limitedReply) Write(b []byte) (int, error) {
	if r.err == nil && len(r.bytes)+len(b) > r.limit {
		r.err = refuse("the reply to a command in a script or transaction exceeds %d bytes",
			r.limit).aborting().remediedBy(largeReplyRemedy)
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
