package admit

import "container/list"

// A Tenant is the unit of fairness. User is empty for a caller without credentials.
type Tenant struct{ User, Bucket string }

// A resource is a quantity that tenants share.
type resource int

const (
	entries      resource = iota // holders of an account, whether admitted or queued
	load                         // cost of the admitted requests whose leases have not ended
	slots                        // admitted requests
	listings                     // admitted pages of listings
	censuses                     // admitted counts of keys
	windowBytes                  // estimated memory of the admitted requests
	queued                       // queued requests
	bufferBytes                  // bytes in [Buffers]
	backlogBytes                 // the part of bufferBytes that is in a [Backlog]
	numResources
)

// usage holds an amount of each resource.
type usage [numResources]int64

// reserveDivisor is the ratio of a limit to its reserve.
const reserveDivisor = 8

// A ledger is a tree of accounts: the node, its users, their buckets, and optionally their lanes.
// Each account includes the usage of its children. A ledger is not safe for concurrent use.
type ledger struct {
	root     account
	accounts map[accountKey]*account
	free     []*account // closed accounts, which save a quiet node an allocation for each request
}

type accountKey struct {
	parent *account
	name   string
}

type account struct {
	accountKey
	children []*account
	index    int // in parent.children
	used     usage
	// lastTurn orders accounts of equal load by the time when they were last served.
	lastTurn uint64
	// queue holds the queued tickets of a lane, or the places of a bucket in a pool.
	queue list.List
}

// open adds an entry to the account with the given path, which it creates if necessary.
func (l *ledger) open(path ...string) *account {
	a := &l.root
	for _, name := range path {
		key := accountKey{a, name}
		if a = l.accounts[key]; a == nil {
			a = l.create(key)
		}
	}

	a.add(entries, 1)
	return a
}

func (l *ledger) create(key accountKey) (a *account) {
	if last := len(l.free) - 1; last >= 0 {
		a, l.free = l.free[last], l.free[:last]
	} else {
		a = new(account)
	}
	if l.accounts == nil {
		l.accounts = make(map[accountKey]*account)
	}

	// A new account goes behind those that are waiting, or a stream of new ones could starve them.
	l.root.lastTurn++
	a.accountKey, a.index, a.lastTurn = key, len(key.parent.children), l.root.lastTurn
	a.parent.children = append(a.parent.children, a)
	l.accounts[key] = a
	return a
}

// close removes an entry from a, and deletes the accounts that have none left.
func (l *ledger) close(a *account) {
	a.add(entries, -1)

	for a.parent != nil && a.used[entries] == 0 {
		parent := a.parent
		last := parent.children[len(parent.children)-1]
		parent.children[a.index], last.index = last, a.index
		parent.children = parent.children[:len(parent.children)-1]

		delete(l.accounts, a.accountKey)
		*a = account{children: a.children}
		if len(l.free) < maxFreeAccounts {
			l.free = append(l.free, a)
		}
		a = parent
	}
}

const maxFreeAccounts = 64

// fits reports whether a may take n more of a resource with the given limit.
func (l *ledger) fits(a *account, r resource, n, limit int64) bool {
	return n == 0 || l.root.used[r]+n <= limit || l.fitsReserve(a, r, n, limit)
}

// fitsReserve reports whether a may take n more of a resource although that exceeds the limit.
func (l *ledger) fitsReserve(a *account, r resource, n, limit int64) bool {
	user := a
	for user.parent != &l.root {
		user = user.parent
	}

	// The further buckets and lanes of a user who has a full share leave half to the other users.
	reserve := limit / reserveDivisor
	if user.name != "" && !user.isWithinShare(r, n, limit) {
		reserve -= reserve / 2
	}
	return l.root.used[r]+n <= limit+reserve && a.isWithinShare(r, n, limit)
}

// add adds n to a resource of a and its ancestors.
func (a *account) add(r resource, n int64) {
	for ; a != nil && n != 0; a = a.parent {
		a.used[r] += n
	}
}

// isWithinShare reports whether a stays within its share of total if it takes n more. Each account
// divides its share equally among its children.
func (a *account) isWithinShare(r resource, n, total int64) bool {
	for p := a.parent; p != nil; p = p.parent {
		total /= int64(len(p.children))
	}
	return a.used[r]+n <= total
}

// precedes reports whether a is served before its sibling b.
func (a *account) precedes(b *account) bool {
	if a.used[load] != b.used[load] {
		return a.used[load] < b.used[load]
	}
	return a.lastTurn < b.lastTurn
}
