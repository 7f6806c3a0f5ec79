package registry

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"starling/client"
	"starling/store/version"
)

// Why a change is refused. The errors that wrap these read as a sentence for whoever asked.
var (
	ErrInvalid  = errors.New("registry: invalid")
	ErrNotFound = errors.New("registry: not found")
	// ErrConflict is a limit that was reached, or a change that would leave no admin.
	ErrConflict = errors.New("registry: conflict")
)

type changeError struct {
	kind error
	text string
}

func (e *changeError) Error() string { return e.text }
func (e *changeError) Unwrap() error { return e.kind }

func fail(kind error, format string, args ...any) error {
	return &changeError{kind, fmt.Sprintf(format, args...)}
}

// Bounds of what belongs to one user.
const (
	maxGrants    = 256 // each request walks them
	maxNoteBytes = 128
	// maxSessions bounds those of one password or token, so that signing in cannot fill the registry.
	maxSessions = 256
)

// Change collects edits that one node makes together. The first edit that fails fails them all.
type Change struct {
	before  *Registry
	by      version.Actor
	now     time.Time
	records []Record
	err     error
}

// Change begins a change by a node.
func (r *Registry) Change(by version.Actor, now time.Time) *Change {
	return &Change{before: r, by: by, now: now}
}

// Done returns the changed registry, and the records that tell other nodes of the change.
func (c *Change) Done() (*Registry, []Record, error) {
	if c.err != nil {
		return nil, nil, c.err
	}
	after := c.before.Merge(c.records, c.now)
	if c.before.hasAdmin() && !after.hasAdmin() {
		return nil, nil, fail(ErrConflict, "that would leave the cluster without an admin: grant admin to another user first")
	}
	for _, r := range c.records {
		switch {
		case r.Kind == Grant && r.IsSet() && len(after.Grants(r.Parent.Name)) > maxGrants:
			return nil, nil, fail(ErrConflict, "a user may have %d grants: replace some with a shorter prefix, or with a bucket pattern", maxGrants)
		case c.before.Has(r.Key):
		case r.IsSet() && r.Kind != GossipKey && after.Len() > MaxRecords, !after.Has(r.Key):
			return nil, nil, fail(ErrConflict, "the limit of %d users, grants, tokens and sessions is reached: remove users that are not needed, which frees all that belongs to them", MaxRecords)
		}
	}
	return after, c.records, nil
}

func (r *Registry) hasAdmin() bool {
	for user := range r.grants {
		if r.Grants(user).Allow(client.RightAdmin, "", "") {
			return true
		}
	}
	return false
}

func (c *Change) refuse(kind error, format string, args ...any) {
	c.err = cmp.Or(c.err, fail(kind, format, args...))
}

// get returns a record as the edits so far have left it.
func (c *Change) get(key Key) Record {
	for _, r := range slices.Backward(c.records) {
		if r.Key == key {
			return r
		}
	}
	return c.before.Get(key)
}

func (c *Change) set(r Record, secret, text string) {
	r.Value = Value{SetMS: max(c.now.UnixMilli(), r.SetMS+1), Secret: secret, Text: text}
	c.records = append(c.records, r)
}

// revoke counts by the clock, so that a node on an older copy of its disk does not repeat a number.
func (c *Change) revoke(r Record) {
	seq := max(uint64(c.now.UnixMilli()), r.Revocations.Max(c.by)+1)
	r.Revocations, r.Value = version.Merge(r.Revocations, version.Vector{{Actor: c.by, Seq: seq}}), Value{}
	c.records = append(c.records, r)
}

// under returns the record with a key, as a child of another.
func (c *Change) under(parent Record, key Key) Record {
	r := c.get(key)
	r.Parent, r.Generation = parent.Key, parent.Current()
	return r
}

// user returns one that must exist.
func (c *Change) user(name string) Record {
	user := c.get(Key{User, name})
	if !user.IsSet() {
		c.refuse(ErrNotFound, "there is no user %.64q: starling user ls lists them, and starling user create adds one", name)
	}
	return user
}

// child returns a user's grant or password.
func (c *Change) child(user string, kind Kind, name string) Record {
	parent := c.user(user)
	return c.under(parent, childKey(parent, kind, name))
}

var validUser = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._@-]{0,63}$`)

// CreateUser adds a user without rights. One that exists keeps what it has.
func (c *Change) CreateUser(name string) {
	if !validUser.MatchString(name) {
		c.refuse(ErrInvalid, "a user's name is 1 to 64 of A-Z a-z 0-9 . _ @ -, and begins with a letter or digit")
	}
	c.set(c.get(Key{User, name}), "", "")
}

// RemoveUser revokes a user and all that belongs to it.
func (c *Change) RemoveUser(name string) {
	if key := (Key{User, name}); c.before.Has(key) {
		c.revoke(c.get(key))
		return
	}
	c.refuse(ErrNotFound, "there is no user %.64q: starling user ls lists them", name)
}

// Grant gives a user a right.
func (c *Change) Grant(user string, g client.Grant) {
	c.err = cmp.Or(c.err, checkGrant(g))
	c.set(c.child(user, Grant, g.String()), "", g.String())
}

// Revoke takes a grant back. One that was never given is an error, for whoever mistypes it
// must not believe that a right is gone.
func (c *Change) Revoke(user string, g client.Grant) {
	c.err = cmp.Or(c.err, checkGrant(g))
	r := c.child(user, Grant, g.String())
	if !c.before.Has(r.Key) {
		c.refuse(ErrNotFound, "%s has no grant %q: revoke grants exactly as starling user ls shows them", user, g)
	}
	c.revoke(r)
}

// SetPassword revokes a user's password, and sets one with this hash unless it is empty. So if
// two nodes do this without knowing of each other, neither password works afterwards.
func (c *Change) SetPassword(user, hash string) {
	c.revoke(c.child(user, Password, ""))
	if hash != "" {
		c.set(c.child(user, Password, ""), hash, "")
	}
}

// Credential is what the registry keeps of a token or a session.
type Credential struct {
	// ID is random, and never used again.
	ID, Hash string
	Expires  time.Time
}

// AddToken gives a user a token.
func (c *Change) AddToken(user string, token Credential, note string) {
	if len(note) > maxNoteBytes {
		c.refuse(ErrInvalid, "the note has %d bytes, and the limit is %d", len(note), maxNoteBytes)
	}
	r := c.under(c.user(user), Key{Token, token.ID})
	r.ExpiresMS = token.Expires.UnixMilli()
	c.set(r, token.Hash, note)
}

// AddSession opens a session that ends when the password or token does, at the latest. parent
// is that record as it was when it was verified.
func (c *Change) AddSession(parent Record, session Credential) {
	others := slices.DeleteFunc(c.before.All(Session), func(r Record) bool { return r.Parent != parent.Key })
	if len(others) >= maxSessions {
		c.refuse(ErrConflict, "%s has signed in %d times within a week with this password or token, which is the limit: use a new one", parent.Parent.Name, maxSessions)
	}
	r := c.under(parent, Key{Session, session.ID})
	if r.ExpiresMS = session.Expires.UnixMilli(); parent.ExpiresMS != 0 {
		r.ExpiresMS = min(r.ExpiresMS, parent.ExpiresMS)
	}
	c.set(r, session.Hash, "")
}

// End revokes a token or a session.
func (c *Change) End(key Key) {
	if !c.before.Has(key) {
		c.refuse(ErrNotFound, "this node knows no token with this ID: starling token ls lists them, and one that was made across a partition ends with its user")
	}
	c.revoke(c.get(key))
}

var validFingerprint = regexp.MustCompile(`^[0-9a-f]{64}$`)

// RevokeCertificate bars the certificates of a key for good.
func (c *Change) RevokeCertificate(fingerprint string) {
	if !validFingerprint.MatchString(fingerprint) {
		c.refuse(ErrInvalid, "a fingerprint is 64 lower-case hex digits, as starling cert ls -o json shows them")
	}
	c.revoke(c.get(Key{Certificate, fingerprint}))
}

// AddGossipKey adds a key that is accepted, but not yet used. Its name sorts after that of every
// known key, and ends in a random suffix that tells it from one added concurrently.
func (c *Change) AddGossipKey(secret, suffix string) Key {
	serial := 0
	for _, r := range c.before.All(GossipKey) {
		digits, _, _ := strings.Cut(r.Name, "-")
		n, _ := strconv.Atoi(digits)
		serial = max(serial, n)
	}
	key := Key{GossipKey, fmt.Sprintf("%05d-%s", serial+1, suffix)}
	c.set(Record{Key: key}, secret, "")
	return key
}

// UseGossipKey has a key encrypt, unless a later rotation has overtaken it.
func (c *Change) UseGossipKey(key Key) {
	if r := c.get(key); r.IsSet() {
		c.set(r, r.Secret, activeKey)
	}
}

// RetireGossipKeys revokes the keys before this one. Of concurrent rotations one key is the last, and stays.
func (c *Change) RetireGossipKeys(before Key) {
	for _, r := range c.before.Live(GossipKey) {
		if r.Name < before.Name {
			c.revoke(r)
		}
	}
}
