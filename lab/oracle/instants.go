package oracle

import (
	"fmt"
	"slices"
	"time"
)

// Torn is the rule that [Instant.Check] applies: a backup holds a state that never existed.
const Torn Rule = "torn"

// A UniqueWrite is a put of keys that no other call puts, or a delete of such keys. It is a
// transaction if it has several keys.
type UniqueWrite struct {
	Keys     []string // each with its bucket, as BUCKET/KEY
	IsDelete bool
	Level    Level
	// Acknowledged is 0 unless the write has succeeded.
	Began, Acknowledged time.Duration
}

// String formats the write for a report.
func (w *UniqueWrite) String() string {
	kind := Put
	if w.IsDelete {
		kind = Delete
	}
	return fmt.Sprintf("the %s %s of %v at %.4f-%.4f",
		w.Level, kind, w.Keys, w.Began.Seconds(), w.Acknowledged.Seconds())
}

// An Instant is a complete backup.
type Instant struct {
	Began time.Duration
	// Includes reports whether the backup includes the bucket of a key. Has holds the keys that
	// have a value in it.
	Includes func(key string) bool
	Has      map[string]bool
	// HasAllMembers is true if the backup has read every member. It must then have the writes of
	// all levels.
	HasAllMembers bool
}

// Check verifies that the backup has each transaction whole or not at all. It must also have every
// strict write that was acknowledged before the backup, or any write that it has, began. writes
// holds all writes that began before the backup ended.
func (b Instant) Check(writes []*UniqueWrite) (violations []Violation) {
	report := func(format string, args ...any) {
		violations = append(violations, Violation{Rule: Torn, Text: fmt.Sprintf(format, args...)})
	}

	latest, witness := b.Began, fmt.Sprintf("it began at %.4f", b.Began.Seconds())
	mayBeDeleted := map[string]bool{}
	for _, w := range writes {
		for _, key := range w.Keys {
			if w.IsDelete {
				mayBeDeleted[key] = true
			} else if b.Has[key] && w.Began > latest {
				latest, witness = w.Began, fmt.Sprint("it has ", w)
			}
		}
	}

	for _, w := range writes {
		isLacking := func(key string) bool {
			return b.Includes(key) && b.Has[key] == w.IsDelete && (w.IsDelete || !mayBeDeleted[key])
		}
		isRequired := w.Acknowledged > 0 && w.Acknowledged < latest && (w.Level == Strict || b.HasAllMembers)

		switch {
		case !slices.ContainsFunc(w.Keys, isLacking):
		case !w.IsDelete && slices.ContainsFunc(w.Keys, func(key string) bool { return b.Has[key] }):
			report("a backup has only a part of %v", w)
		case isRequired:
			report("a backup lacks %v, although %s", w, witness)
		}
	}

	return violations
}
