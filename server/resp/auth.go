package resp

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"slices"

	"starling/client"
	"starling/internal/certs"
	"starling/server/auth"
)

// identity is who is at the other end of a connection.
type identity struct {
	caller      auth.Caller
	encrypted   bool
	certificate *certs.Peer
	sentAuth    bool   // from then on the certificate does not count
	leaveLobby  func() // nil unless it is a stranger
}

// greet completes the TLS handshake if the client begins one, and reports whether to go on.
func (c *conn) greet() bool {
	guard, raw := c.opts.Guard, c.socket.Conn
	if guard.Certs() == nil {
		return true
	}
	c.caller = auth.Caller{From: raw.RemoteAddr().String(), Action: "connect to the Redis port"}
	required := guard.Certs().Level() == certs.Require
	c.trust(!required)
	sniffed, err := certs.Sniff(raw)
	if err != nil {
		return false
	}
	if c.socket.Conn = sniffed; !sniffed.TLS {
		if required {
			c.out.error(c.refusePlain())
		}
		return !required
	}
	secure := tls.Server(sniffed, c.tls)
	if err := secure.Handshake(); err != nil {
		if !errors.Is(err, io.EOF) && !errors.As(err, new(net.Error)) { // else the client went away
			guard.RefusePeer(c.caller, nil, err)
		}
		return false
	}
	c.socket.Conn, c.encrypted = secure, true
	if c.certificate = guard.Certs().Peer(secure.ConnectionState()); c.certificate != nil {
		// Its first command may be large. If the certificate is refused, that may still be AUTH.
		c.trust(guard.Identify(c.ctx, &c.caller, auth.Credentials{Certificate: c.certificate}) == nil)
	}
	return true
}

// refusePlain ends a connection that needed TLS.
func (c *conn) refusePlain() error {
	c.closing = true
	return denied(c.opts.Guard.Refuse(&c.caller, &auth.Refusal{
		Kind: auth.ErrUnauthenticated, Reason: "no TLS",
		Detail: "This needs TLS: use rediss:// or --tls. Replace any password or token that was sent without it.",
	}))
}

// authCommand is AUTH [user] secret.
func authCommand(c *conn, args [][]byte) error {
	user := []byte("default")
	if len(args) == 2 {
		user = args[0]
	}
	return c.okUnless(c.signIn(user, args[len(args)-1]))
}

// signIn takes a password, or a token under any user name. Whatever the outcome, the
// connection has lost its earlier identity.
func (c *conn) signIn(user, secret []byte) error {
	if c.opts.Guard.Certs() != nil && !c.encrypted {
		return c.refusePlain()
	}
	with := auth.Credentials{User: string(user), Password: string(secret)}
	if auth.FindToken(with.Password) != "" {
		with = auth.Credentials{Token: with.Password}
	}
	c.sentAuth = true
	err := c.opts.Guard.Identify(c.ctx, &c.caller, with)
	if c.trust(err == nil); errors.Is(err, auth.ErrUnauthenticated) {
		return reject("WRONGPASS %v", err)
	}
	return denied(err)
}

// authenticate checks that the client's credential is good now.
func (c *conn) authenticate() (err error) {
	if c.sentAuth {
		_, err = c.opts.Guard.Grants(&c.caller)
	} else {
		err = c.opts.Guard.Identify(c.ctx, &c.caller, auth.Credentials{Certificate: c.certificate})
		// Only a new connection can bring a renewed certificate.
		c.closing = c.certificate != nil && errors.Is(err, auth.ErrUnauthenticated)
	}
	c.trust(err == nil)
	return denied(err)
}

// trust moves the connection out of the lobby, or into it.
func (c *conn) trust(good bool) {
	switch {
	case good && c.stranger():
		c.leaveLobby()
		c.leaveLobby = nil
	case !good && !c.stranger():
		c.leaveLobby = c.lobby.enter(c.hangUp)
	}
}

func (c *conn) stranger() bool { return c.leaveLobby != nil }

// authorize refuses the current command unless the caller may do all that the table declares.
func (c *conn) authorize(args [][]byte) error {
	needs, selected := c.cmd.rightsFor(args), c.layouts[c.selected]
	switch c.cmd.on {
	case listedKeys:
		_, err := c.listableBuckets("")
		return err
	case oneDatabase, allDatabases:
		from, to := c.databases()
		for _, l := range c.layouts[from:to] {
			for _, bucket := range l.buckets {
				if err := c.require(needs, bucket, ""); err != nil { // no grant on a prefix covers ""
					return err
				}
			}
		}
	}
	for arg := range c.cmd.keys(args) {
		key := string(arg)
		if err := c.require(needs, selected.bucketOf(key), key); err != nil {
			return err
		}
	}
	return nil
}

// rightsFor adds the one right that depends on an option: SET … GET reads.
func (cmd *command) rightsFor(args [][]byte) rights {
	if cmd.name == "set" && slices.ContainsFunc(args[2:], func(arg []byte) bool { return keyword(arg) == "GET" }) {
		return cmd.does | reads
	}
	return cmd.does
}

// grantable has the name of each bit of [rights].
var grantable = [...]client.Right{client.RightRead, client.RightWrite, client.RightDelete, client.RightList}

func (c *conn) require(needs rights, bucket, key string) error {
	for bit, right := range grantable {
		if needs&(1<<bit) == 0 {
			continue
		}
		if err := c.opts.Guard.Check(&c.caller, right, bucket, key); err != nil {
			return denied(err)
		}
	}
	return nil
}

// requireAny refuses a caller who has no right at all in any of the buckets.
func (c *conn) requireAny(buckets []string) error {
	grants, err := c.opts.Guard.Grants(&c.caller)
	if err == nil && !slices.ContainsFunc(buckets, grants.Reveal) {
		err = c.opts.Guard.CheckBucket(&c.caller, buckets[0]) // it words and audits the refusal
	}
	return denied(err)
}

// listableBuckets returns those buckets of the selected database in which the caller may list
// keys with a prefix. It refuses a caller for whom there are none.
func (c *conn) listableBuckets(prefix string) (buckets []string, err error) {
	grants, err := c.opts.Guard.Grants(&c.caller)
	if err != nil {
		return nil, denied(err)
	}
	l := c.layouts[c.selected]
	for _, bucket := range l.buckets {
		if l.mayHold(bucket, prefix) && len(grants.Narrow(client.RightList, bucket, []string{prefix})) > 0 {
			buckets = append(buckets, bucket)
		}
	}
	if len(buckets) == 0 {
		buckets = []string{l.bucketOf(prefix)}
		_, err = c.listable(buckets[0], prefix) // it words and audits the refusal
	}
	return buckets, err
}

// listable narrows a prefix to the parts that the caller may list now.
func (c *conn) listable(bucket, prefix string) ([]string, error) {
	parts, err := c.opts.Guard.Listable(&c.caller, bucket, prefix, false)
	return parts, denied(err)
}

// denied is the reply to a refusal of the guard's, or nil.
func denied(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, auth.ErrForbidden):
		return reject("NOPERM %v", err)
	case errors.Is(err, auth.ErrUnauthenticated):
		return reject("NOAUTH %v", err)
	}
	return reject("TRYAGAIN %v", err)
}
