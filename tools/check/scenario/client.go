package scenario

import (
	"fmt"
	"math/rand/v2"
	"time"

	"starling/tools/check/oracle"
)

// Client timeouts and retry limits, shared by the simulator of the full server and the one in
// test/sim/cores.
const (
	// Timeout is the server-side timeout of a request. Patience is how long the client waits before
	// it disconnects.
	Timeout  = 2 * time.Second
	Patience = 3 * time.Second
	// Tries is the maximum number of attempts for a write. No attempt starts later than Patience
	// after the first.
	Tries = 3
	// TombstoneAge is how long tombstones are kept. It exceeds the time for which a client may
	// retry a write.
	TombstoneAge = 2 * Patience
)

// Buckets with special behavior. All other buckets keep siblings.
const (
	Counters = "counters"
	Scratch  = "scratch" // may be dropped by a fault
)

// A Client repeats one access pattern. All clients of a bucket share its keys.
type Client struct {
	Habit  Habit
	Level  oracle.Level
	Bucket string
	Every  time.Duration // mean delay between calls
}

// String formats the client as a line of a scenario file.
func (c Client) String() string {
	return fmt.Sprintf("client %s %s %s every %v", c.Habit, c.Level, c.Bucket, c.Every)
}

// Habit is a client's access pattern. On average, one in three of its overwrites is a delete.
type Habit string

// The habits.
const (
	Own     Habit = "own"     // overwrites its own last write, and never reads
	Careful Habit = "careful" // reads a key, then overwrites the value it read
	Plain   Habit = "plain"   // writes without a context
	Session Habit = "session" // writes, and reads from single replicas, always with its latest context
	Expire  Habit = "expire"  // like Own, but with a TTL
	Count   Habit = "count"   // increments counters
	Sweep   Habit = "sweep"   // reads and deletes keys that other clients have stopped using
	Audit   Habit = "audit"   // reads any key
)

var habits = []Habit{Own, Careful, Plain, Session, Expire, Count, Sweep, Audit}

// A User is the runtime state of a Client.
type User struct {
	Client
	// Rand is the source of all the user's random choices.
	Rand *rand.Rand
	name string
	keys time.Duration
	last *oracle.Call // last is the latest call, and seen is the latest acknowledged call
	seen *oracle.Call
}

// Users returns a new User for each of the scenario's clients.
func (s Scenario) Users() (users []*User) {
	for i, c := range s.Clients {
		users = append(users, &User{Client: c, Rand: rand.New(rand.NewPCG(s.Seed, uint64(100+i))),
			name: fmt.Sprint(c.Habit, i+1), keys: s.Keys, last: &oracle.Call{}, seen: &oracle.Call{}})
	}
	return users
}

// Pause returns how long to wait before the next call.
func (u *User) Pause() time.Duration { return Between(u.Rand, time.Microsecond, 2*u.Every) }

// Next begins the user's next call. The previous call must have ended.
func (u *User) Next(h *oracle.History, now time.Duration) *oracle.Call {
	if u.last.Outcome == oracle.Acknowledged {
		u.seen = u.last
	}
	key, hasRead := int(now/u.keys), u.seen == u.last && u.last.Kind == oracle.Get
	if u.Habit == Sweep || u.Habit == Audit {
		key = max(0, key-int(3*u.Rand.ExpFloat64()))
	}
	c := oracle.Call{Client: u.name, Kind: oracle.Put, Level: u.Level, Bucket: u.Bucket, Key: fmt.Sprint("k", key)}
	if hasRead && (u.Habit == Careful || u.Habit == Sweep) {
		c.Key = u.seen.Key
	}
	if c.Key == u.seen.Key {
		c.Context = u.seen.ID
	}
	switch {
	case u.Habit == Audit, u.Habit == Careful && !hasRead, u.Habit == Sweep && (!hasRead || len(u.seen.Values) == 0):
		c.Kind, c.Context = oracle.Get, 0
		c.Key = fmt.Sprint("k", key)
	case u.Habit == Session && u.Rand.IntN(3) > 0:
		c.Kind, c.Level = oracle.Get, oracle.One
	case u.Habit == Count:
		c.Kind, c.Context = oracle.Add, 0
	case u.Habit == Sweep, c.Context > 0 && u.Rand.IntN(3) == 0:
		c.Kind = oracle.Delete
	case u.Habit == Expire:
		c.TTL = Between(u.Rand, 100*time.Millisecond, 5*time.Second).Round(time.Millisecond)
	}
	if u.Habit == Plain {
		c.Blind, c.Context = true, 0
	}
	u.last = h.Begin(c, now)
	return u.last
}

// Between returns a random duration in [lo, hi).
func Between(rng *rand.Rand, lo, hi time.Duration) time.Duration {
	return lo + time.Duration(rng.Int64N(int64(max(1, hi-lo))))
}
