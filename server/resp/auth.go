package resp

import (
	"crypto/tls"
	"errors"
	"io"
	"math/bits"
	"net"
	"slices"

	"starling/client/admin"
	"starling/coordinator/admit"
	"starling/internal/certs"
	"starling/server/auth"
)

// identity holds the authentication state of a connection.
type identity struct {
	caller      auth.Caller
	encrypted   bool
	certificate *certs.Peer
	sentAuth    bool   // The client has sent AUTH, so its certificate is ignored.
	untrack     func() // Nil unless the connection is unauthenticated.

	// vacate is nil unless the connection has one of the server's places, in the name of placeUser.
	vacate    func()
	placeUser string
}

// handshake performs the TLS handshake if the client starts one. It reports whether the connection
// should be served.
func (c *conn) handshake() bool {
	guard, raw := c.opts.Guard, c.socket.Conn
	if guard.Certs() == nil {
		return true
	}

	c.caller = auth.Caller{From: raw.RemoteAddr().String(), Action: "connect to the Redis port"}
	required := guard.Certs().Level() == certs.Require
	c.setAuthenticated(!required)
	sniffed, err := certs.Sniff(raw)
	if err != nil {
		return false
	}

	c.socket.Conn = sniffed
	if !sniffed.TLS {
		if required {
			c.out.error(c.rejectPlaintext())
		}
		return !required
	}

	secure := tls.Server(sniffed, c.tls)
	if err := secure.Handshake(); err != nil {
		// EOF and network errors only mean that the client disconnected.
		if !errors.Is(err, io.EOF) && !errors.As(err, new(net.Error)) {
			guard.RejectPeer(c.caller, nil, err)
		}
		return false
	}

	c.socket.Conn, c.encrypted = secure, true
	if c.certificate = guard.Certs().Peer(secure.ConnectionState()); c.certificate != nil {
		// Authenticate now, because the first command may exceed the size limit for unauthenticated
		// clients. If the certificate is rejected, the client can still send AUTH.
		c.setAuthenticated(guard.Identify(c.ctx, &c.caller, auth.Credentials{Certificate: c.certificate}) == nil)
	}

	if err := c.takePlace(); err != nil {
		c.out.error(err)
		return false
	}
	return true
}

// takePlace counts an authenticated connection towards its user's share. On a full server, the
// newest connection of the user with the most is closed, once its commands are complete.
func (c *conn) takePlace() error {
	if c.isUnauthenticated() || c.caller.User == c.placeUser {
		return nil
	}

	c.leavePlace()
	vacate, ok := c.places.Enter(admit.Tenant{User: c.caller.User}, c.socket.evict)
	if !ok {
		c.metrics.rejectedConns.Inc()
		c.closing = true
		return reject(tooManyClientsText)
	}

	c.vacate, c.placeUser = vacate, c.caller.User
	return nil
}

func (c *conn) leavePlace() {
	if c.vacate != nil {
		c.vacate()
		c.vacate, c.placeUser = nil, ""
	}
}

// rejectPlaintext marks a connection that should have used TLS for closing, and returns the error
// reply.
func (c *conn) rejectPlaintext() error {
	c.closing = true
	return authErrorReply(c.opts.Guard.Reject(&c.caller, &auth.Rejection{
		Kind:   auth.ErrUnauthenticated,
		Reason: "no TLS",
		Detail: "TLS is required: use rediss:// or --tls. Replace any password or token that was sent without TLS.",
	}))
}

// authCommand implements AUTH [user] secret.
func authCommand(c *conn, args [][]byte) error {
	user := []byte("default")
	if len(args) == 2 {
		user = args[0]
	}
	return c.replyOK(c.signIn(user, args[len(args)-1]))
}

// signIn authenticates the connection with a password, or with a token and any user name. The
// connection loses its previous identity even if authentication fails.
func (c *conn) signIn(user, secret []byte) error {
	if c.opts.Guard.Certs() != nil && !c.encrypted {
		return c.rejectPlaintext()
	}

	creds := auth.Credentials{User: string(user), Password: string(secret)}
	if auth.FindToken(creds.Password) != "" {
		creds = auth.Credentials{Token: creds.Password}
	}

	c.sentAuth = true
	err := c.opts.Guard.Identify(c.ctx, &c.caller, creds)
	c.setAuthenticated(err == nil)
	if errors.Is(err, auth.ErrUnauthenticated) {
		return reject("WRONGPASS %v", err)
	}
	if err != nil {
		return authErrorReply(err)
	}
	return c.takePlace()
}

// authenticate checks that the client's credential is still valid.
func (c *conn) authenticate() (err error) {
	if c.sentAuth {
		_, err = c.opts.Guard.Grants(&c.caller)
	} else {
		err = c.opts.Guard.Identify(c.ctx, &c.caller, auth.Credentials{Certificate: c.certificate})
		// Close the connection, because the client must reconnect to present a renewed certificate.
		c.closing = c.certificate != nil && errors.Is(err, auth.ErrUnauthenticated)
	}

	c.setAuthenticated(err == nil)
	return authErrorReply(err)
}

// setAuthenticated removes the connection from the set of unauthenticated connections, or adds it
// to that set.
func (c *conn) setAuthenticated(authenticated bool) {
	switch {
	case authenticated && c.isUnauthenticated():
		c.untrack()
		c.untrack = nil
	case !authenticated && !c.isUnauthenticated():
		c.untrack = c.unauth.add(c.disconnect)
	}
}

func (c *conn) isUnauthenticated() bool { return c.untrack != nil }

// authorize rejects the current command unless the caller has all the rights that the command table
// declares for it.
func (c *conn) authorize(args [][]byte) error {
	needed := c.cmd.rightsFor(args)
	selected := c.layouts[c.selected]
	switch c.cmd.scope {
	case listedKeys:
		_, err := c.listableBuckets("")
		return err
	case scriptKeys:
		if keys, _, _ := splitScriptArgs(args); len(keys) == 0 {
			return c.requireScriptRight()
		}
	case oneDatabase, allDatabases:
		from, to := c.databases()
		for _, l := range c.layouts[from:to] {
			for _, bucket := range l.buckets {
				// Only a grant on the whole bucket covers the empty key.
				if err := c.require(needed, bucket, ""); err != nil {
					return err
				}
			}
		}
	}

	for arg := range c.cmd.keys(args) {
		key := string(arg)
		if err := c.require(needed, selected.bucketOf(key), key); err != nil {
			return err
		}
	}

	return nil
}

// rightsFor returns the rights that the command requires with these arguments. Only SET depends on
// its arguments: with the GET option, it also reads.
func (cmd *command) rightsFor(args [][]byte) rights {
	if cmd.name == "set" && slices.ContainsFunc(args[2:], func(arg []byte) bool { return keyword(arg) == "GET" }) {
		return cmd.rights | reads
	}
	return cmd.rights
}

// rightByBit maps each bit position of [rights] to the corresponding right.
var rightByBit = [...]admin.Right{
	admin.RightRead, admin.RightWrite, admin.RightDelete, admin.RightList, admin.RightScript,
}

// first returns one of the rights in a non-empty set.
func (r rights) first() admin.Right { return rightByBit[bits.TrailingZeros8(uint8(r))] }

func (c *conn) require(needed rights, bucket, key string) error {
	for bit, right := range rightByBit {
		if needed&(1<<bit) == 0 {
			continue
		}
		switch err := c.opts.Guard.Check(&c.caller, right, bucket, key); {
		case errors.Is(err, auth.ErrForbidden):
			return reject("NOPERM %v", err).remediedBy(grantRemedy(right, bucket))
		case err != nil:
			return authErrorReply(err)
		}
	}

	return nil
}

const anyGrantRemedy = "The audit log names the user, and the right that must be granted."

func grantRemedy(right admin.Right, bucket string) string {
	return "Grant the right " + string(right) + " on bucket " + bucket + " to the user that the audit log names."
}

// requireAny rejects a caller that has no rights on any of the buckets.
func (c *conn) requireAny(buckets []string) error {
	grants, err := c.opts.Guard.Grants(&c.caller)
	if err == nil && !slices.ContainsFunc(buckets, grants.AllowsAny) {
		err = c.opts.Guard.CheckBucket(&c.caller, buckets[0]) // CheckBucket builds and audits the rejection.
	}
	return authErrorReply(err)
}

// listableBuckets returns the buckets of the selected database in which the caller may list keys
// that start with prefix. It returns an error if the caller may not list any of the buckets.
func (c *conn) listableBuckets(prefix string) (buckets []string, err error) {
	grants, err := c.opts.Guard.Grants(&c.caller)
	if err != nil {
		return nil, authErrorReply(err)
	}

	l := c.layouts[c.selected]
	for _, bucket := range l.buckets {
		if l.mayHold(bucket, prefix) && len(grants.Narrow(admin.RightList, bucket, []string{prefix})) > 0 {
			buckets = append(buckets, bucket)
		}
	}

	if len(buckets) == 0 {
		buckets = []string{l.bucketOf(prefix)}
		_, err = c.listable(buckets[0], prefix) // listable builds and audits the rejection.
	}
	return buckets, err
}

// listable returns the prefixes within prefix that the caller may currently list.
func (c *conn) listable(bucket, prefix string) ([]string, error) {
	parts, err := c.opts.Guard.AuthorizeList(&c.caller, bucket, prefix, false)
	return parts, authErrorReply(err)
}

// authErrorReply converts an error from the guard into a Redis error reply. It returns nil if err
// is nil.
func authErrorReply(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, auth.ErrForbidden):
		return reject("NOPERM %v", err).remediedBy(anyGrantRemedy)
	case errors.Is(err, auth.ErrUnauthenticated):
		return reject("NOAUTH %v", err)
	}

	return reject("UNAVAILABLE %v", err)
}
