package scenario

import (
	"fmt"
	"math/rand/v2"
	"time"

	"starling/tools/check/oracle"
)

// How clients call, in both layers.
const (
	// Timeout is what a request allows its node, and Patience when the client hangs up.
	Timeout  = 2 * time.Second
	Patience = 3 * time.Second
	// Tries is at how many nodes a write is tried. None is begun later than Patience after the first.
	Tries = 3
	// TombstoneAge is how long deleted keys are kept: longer than anybody retries.
	TombstoneAge = 2 * Patience
)

// Buckets with a meaning. All others keep siblings.
const (
	Counters = "counters"
	Scratch  = "scratch" // it may be dropped
)

// A Client does the same thing again and again. The clients of a bucket share its keys.
type Client struct {
	Habit  Habit
	Level  oracle.Level
	Bucket string
	Every  time.Duration // the mean pause
}

// String is the client's line.
func (c Client) String() string {
	return fmt.Sprintf("client %s %s %s every %v", c.Habit, c.Level, c.Bucket, c.Every)
}

// Habit is what a client does. Of its writes over something every third is a delete.
type Habit string

// The habits.
const (
	Own     Habit = "own"     // writes over its own last write, and never reads
	Careful Habit = "careful" // writes over what it has just read
	Plain   Habit = "plain"   // writes without a context
	Session Habit = "session" // writes, and reads single replicas, always with its last context
	Expire  Habit = "expire"  // is Own with a TTL
	Count   Habit = "count"   // increments counters
	Sweep   Habit = "sweep"   // reads and deletes keys that others have left
	Audit   Habit = "audit"   // reads any key
)

var habits = []Habit{Own, Careful, Plain, Session, Expire, Count, Sweep, Audit}

// A User is a client at work.
type User struct {
	Client
	// Rand is for all of the user's choices.
	Rand *rand.Rand
	name string
	keys time.Duration
	last *oracle.Call // the last call, and the last that was answered
	seen *oracle.Call
}

// Users are the scenario's clients before their first call.
func (s Scenario) Users() (users []*User) {
	for i, c := range s.Clients {
		users = append(users, &User{Client: c, Rand: rand.New(rand.NewPCG(s.Seed, uint64(100+i))),
			name: fmt.Sprint(c.Habit, i+1), keys: s.Keys, last: &oracle.Call{}, seen: &oracle.Call{}})
	}
	return users
}

// Pause is how long to wait before the next call.
func (u *User) Pause() time.Duration { return Between(u.Rand, time.Microsecond, 2*u.Every) }

// Next begins the user's next call. The one before must have ended.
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
		c.Plain, c.Context = true, 0
	}
	u.last = h.Begin(c, now)
	return u.last
}

// Between draws a time from least up to most.
func Between(rng *rand.Rand, least, most time.Duration) time.Duration {
	return least + time.Duration(rng.Int64N(int64(max(1, most-least))))
}
