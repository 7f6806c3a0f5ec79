package resp

import (
	"errors"
	"slices"
	"time"

	"starling/client/admin"
	"starling/coordinator/admit"
	"starling/server/health/top"
)

// usageOf describes a command that has returned err. The caller adds the tenant and the sizes.
func (cmd *command) usageOf(err error, elapsed time.Duration) top.Request {
	usage := top.Request{Write: cmd.isWrite(), Failed: outcomeOf(err) >= unavailable, Duration: elapsed}
	usage.OverQuota = errors.Is(err, errOverQuota) || errors.Is(err, errTooMuchBookkeeping)
	if cmd.class() == classList {
		usage.Admitted = admit.Listing
	}
	return usage
}

// recordUsage attributes the current command to its user, buckets and keys. Each key counts as one
// request, with an equal part of the bytes.
func (c *conn) recordUsage(args [][]byte, err error, elapsed time.Duration, replyBytes int) {
	usage := c.cmd.usageOf(err, elapsed)
	usage.Tenant = c.socket.ticket.Tenant
	usage.BytesIn, usage.BytesOut = c.requestBytes(args), replyBytes

	count := 0
	for range c.cmd.keys(args) {
		count++
	}
	if count == 0 {
		c.record(usage, nil, false)
		return
	}

	usage.BytesIn /= count
	usage.BytesOut /= count
	for key := range c.cmd.keys(args) {
		if count > 1 { // The ticket has only the bucket of the first key.
			usage.Tenant = c.tenant(string(key))
		}
		c.record(usage, key, err == nil)
	}
}

// recordUnread records a large command that was rejected because of overload before it had been
// read. Like admission control, it assumes a write to the database's default bucket.
func (c *conn) recordUnread() {
	usage := top.Request{Tenant: c.tenant(""), Write: true, Failed: true, Duration: c.socket.ticket.Waited}
	c.record(usage, nil, false)
}

// recordUsage attributes a finished command of a pipeline to its user, bucket and key.
func (q *pipelined) recordUsage() {
	c := q.pipeline.c

	usage := q.cmd.usageOf(q.err, q.elapsed)
	usage.Tenant = c.tenant(q.key)
	usage.BytesIn, usage.BytesOut = totalBytes(q.args[1:]), len(q.reply)
	c.record(usage, q.args[1], q.err == nil)
}

// record counts a request, but omits its bucket and key if the caller has no rights on them.
// isAuthorized is true if those rights have been verified. The kind of error does not show this,
// because an overloaded node rejects commands before it authorizes them.
func (c *conn) record(usage top.Request, key []byte, isAuthorized bool) {
	if !isAuthorized && !c.hasAnyRight(usage.Bucket, key) {
		usage.Bucket = ""
	}
	c.opts.Top.Record(usage, key)
}

// hasAnyRight reports whether the caller has a right on the key, or on the bucket if key is nil. It
// writes nothing to the audit log.
func (c *conn) hasAnyRight(bucket string, key []byte) bool {
	switch {
	case c.isUnauthenticated():
		return false
	case c.caller.Method == "": // The node accepts anonymous clients.
		return true
	}

	grants := c.opts.Guard.Registry().Grants(c.caller.User)
	if key == nil {
		return grants.AllowsAny(bucket)
	}
	return slices.ContainsFunc(rightByBit[:], func(r admin.Right) bool {
		return grants.Allows(r, bucket, string(key))
	})
}

// requestBytes returns the size of the arguments of the current command or transaction.
func (c *conn) requestBytes(args [][]byte) (n int) {
	if c.tx == nil {
		return totalBytes(args)
	}

	for _, q := range c.tx.commands {
		n += totalBytes(q.args)
	}
	return n
}

// repliedBytes returns the size of all replies on the connection so far.
func (c *conn) repliedBytes() int { return c.socket.written + c.unsent.Buffered() }

func totalBytes(args [][]byte) (n int) {
	for _, arg := range args {
		n += len(arg)
	}
	return n
}
