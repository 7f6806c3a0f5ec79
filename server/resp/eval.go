package resp

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"starling/client/admin"
	"starling/server/resp/script"
	"starling/store/datatype/redisvalue"
)

var (
	errNoScript    = reject("NOSCRIPT No matching script. Please use EVAL.")
	errNotInScript = reject("ERR This Redis command is not allowed from script")
)

// splitScriptArgs parses the arguments of EVAL, which are script numkeys [key ...] [arg ...].
func splitScriptArgs(args [][]byte) (keys, rest [][]byte, _ error) {
	switch n, ok := redisvalue.ParseInt(args[1]); {
	case !ok:
		return nil, nil, errNotInteger
	case n < 0:
		return nil, nil, reject("ERR Number of keys can't be negative")
	case n > int64(len(args)-2):
		return nil, nil, reject("ERR Number of keys can't be greater than number of args")
	default:
		return args[2 : 2+n], args[2+n:], nil
	}
}

// eval implements EVAL, EVALSHA and their read-only forms. The node that receives the command
// submits it as a program, whose evaluation calls eval again.
func eval(c *conn, args [][]byte) error {
	if e := c.db.evaluation; e != nil {
		return e.runScript(c, args)
	}

	keys, resolved, err := c.resolveScript(c.cmd, args)
	if err != nil {
		return err
	}
	return c.runAsProgram(resolved, keys)
}

// resolveScript checks a command of the EVAL family. It returns the script's distinct keys, and an
// equivalent EVAL or EVAL_RO command.
func (c *conn) resolveScript(cmd *command, args [][]byte) (keys, resolved [][]byte, err error) {
	if keys, _, err = splitScriptArgs(args); err != nil {
		return nil, nil, err
	}

	if keys = distinct(keys); len(keys) == 1 {
		err = c.db.requireLinearizable(strings.ToUpper(cmd.name), noAtomicity, keys[0])
	} else if len(keys) > 1 {
		err = c.db.requireAtomic(strings.ToUpper(cmd.name), keys)
	}
	if err != nil {
		return nil, nil, err
	}

	name := strings.Replace(cmd.name, "sha", "", 1)
	resolved = withName(name, args...)
	if name == cmd.name {
		_, err = c.compile(args[0], publish)
		return keys, resolved, err
	}

	source, ok := c.scripts.find(c.ctx, args[0])
	if !ok {
		return nil, nil, errNoScript
	}

	resolved[1] = []byte(source)
	return keys, resolved, c.hold(len(source))
}

// compile returns a compiled script. The compiler's memory is charged only until it returns.
func (c *conn) compile(source []byte, v visibility) (*script.Script, error) {
	account := conn{Server: c.Server, origin: c.root()}
	defer account.releaseBytes()

	compiled, err := c.scripts.compile(string(source), v, account.hold)
	if err == nil || errors.As(err, new(*errorReply)) {
		return compiled, err
	}

	text := fmt.Sprintf("Error compiling script (new function): %.512s", strings.TrimSpace(err.Error()))
	if errors.Is(err, script.ErrFlags) {
		return nil, refuse("%s", text).
			refusing("EVAL", "No setting allows script flags. Remove the #! line from the script.")
	}
	if limit, ok := errors.AsType[script.LimitError](err); ok {
		return nil, refuse("%s", text).refusing("EVAL", fmt.Sprintf("No setting allows this: %v.", limit))
	}
	return nil, reject("ERR %s", text)
}

// runScript runs an EVAL or EVAL_RO command on the draft.
func (e *evaluation) runScript(c *conn, args [][]byte) error {
	compiled, err := c.compile(args[0], keepPrivate)
	if err != nil {
		return err
	}

	env := script.Env{
		RESP3:    c.out.resp3,
		Seed:     e.Seed + uint64(len(e.result.Replies)),
		Deadline: e.deadline,
		Hold:     c.hold,
	}

	if env.Keys, env.Args, err = splitScriptArgs(args); err != nil {
		return err
	}

	env.Call = func(args [][]byte, resp3 bool) ([]byte, error) {
		switch cmd := lookupCommand(args[0]); {
		case cmd.scope == scriptKeys:
			return encodeError(errNotInScript), nil
		case cmd.isWrite() && !c.cmd.isWrite():
			return encodeError(reject("ERR Write commands are not allowed from read-only scripts.")), nil
		default:
			return e.call(c, cmd, args[1:], resp3)
		}
	}

	reply, err := compiled.Run(env)
	switch err := err.(type) {
	case nil:
		_, _ = c.out.Write(reply) // Flush returns the error.
		return nil
	case *errorReply:
		return err
	case script.Failure:
		failure := reject("%v", err)
		if text, ok := strings.CutPrefix(failure.text, "ERR "); ok && e.wasRefused {
			failure = refuse("%s", text) // The script has caught the refusal, and failed later.
		}

		failure.abortsProgram = len(e.result.Refusals) > 0
		return failure
	default:
		return refuse("%v; nothing was written", err).aborting().
			refusing("EVAL", fmt.Sprintf("No setting allows this: %s.", abortReason(err)))
	}
}

// abortReason describes why a script was aborted, without quoting any of its data.
func abortReason(err error) string {
	if errors.As(err, new(script.LimitError)) || errors.As(err, new(script.MissingError)) {
		return err.Error()
	}
	return "the Lua interpreter failed"
}

// scriptCommand implements SCRIPT LOAD, SCRIPT EXISTS and SCRIPT FLUSH.
func scriptCommand(c *conn, args [][]byte) error {
	switch sub := keyword(args[0]); {
	case sub == "LOAD" && len(args) == 2:
		return c.loadScript(args[1])
	case sub == "EXISTS" && len(args) > 1:
		if err := c.requireScriptRight(); err != nil {
			return err
		}
		if len(args)-1 > maxScriptsPerQuery {
			return refuse("SCRIPT EXISTS takes at most %d scripts", maxScriptsPerQuery).
				remediedBy("No setting allows SCRIPT EXISTS with this many scripts.")
		}

		c.out.array(len(args) - 1)
		for _, exists := range c.scripts.exist(c.ctx, args[1:]) {
			c.out.bool(exists)
		}
		return nil
	case sub == "FLUSH" &&
		(len(args) == 1 || len(args) == 2 && slices.Contains([]string{"SYNC", "ASYNC"}, keyword(args[1]))):
		if err := c.opts.Guard.Check(&c.caller, admin.RightAdmin, "", ""); err != nil {
			return authErrorReply(err)
		}
		return c.replyOK(c.scripts.flush(c.ctx))
	case sub == "KILL" || sub == "DEBUG" || sub == "HELP":
		return unsupported("SCRIPT "+sub, notImplemented)
	default:
		return reject(
			"ERR unknown subcommand or wrong number of arguments for '%s': SCRIPT supports LOAD, EXISTS and FLUSH",
			sub)
	}
}

func (c *conn) loadScript(source []byte) error {
	if err := c.requireScriptRight(); err != nil {
		return err
	}

	compiled, err := c.compile(source, publish)
	if err != nil {
		return err
	}
	if err := c.scripts.load(c.ctx, compiled.Source); err != nil {
		return c.coordinatorError(err, false)
	}

	c.out.text(compiled.SHA)
	return nil
}

// requireScriptRight rejects a caller that may not run scripts on any key of the selected database.
func (c *conn) requireScriptRight() error {
	buckets := c.layouts[max(c.selected, 0)].buckets
	grants, err := c.opts.Guard.Grants(&c.caller)
	mayRunScripts := func(b string) bool { return len(grants.Narrow(admin.RightScript, b, []string{""})) > 0 }
	if err != nil || slices.ContainsFunc(buckets, mayRunScripts) {
		return authErrorReply(err)
	}
	return c.require(scripts, buckets[0], "") // require builds and audits the rejection.
}
