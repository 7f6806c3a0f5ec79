package resp

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/server/health/diagnosis"
)

// A refusal describes a command that Redis would have run, or that lacks a grant. Many libraries
// hide the error, so refusals are reported to the operator. Neither field contains text from a
// client, which could be confidential.
type refusal struct {
	// Command is an upper-case name, and is empty if nothing was refused.
	Command string
	// Remedy says what would allow the command. It is empty for commands that tools only probe for.
	Remedy string
}

const (
	// unknownCommand stands for all names that are not in the command table.
	unknownCommand = "unknown"
	// refusalRetention is how long a refusal is reported after it last occurred.
	refusalRetention = time.Hour
)

// refusalOf returns the refusal in an error of cmd, or zero if err is not a refusal. cmd is nil if
// the name of the command could not be read.
func refusalOf(cmd *command, err error) refusal {
	reply, ok := errors.AsType[*errorReply](err)
	switch {
	case !ok:
		return refusal{}
	case reply.refusal.Command != "" || reply.refusal.Remedy == "":
		return reply.refusal
	case cmd == nil || cmd.name == "":
		return refusal{unknownCommand, reply.refusal.Remedy}
	}

	return refusal{strings.ToUpper(cmd.name), reply.refusal.Remedy}
}

// refusalLog counts refusals. It is safe for concurrent use.
type refusalLog struct {
	total *prometheus.CounterVec

	mu     sync.Mutex
	recent []recentRefusal // latest first
}

type recentRefusal struct {
	refusal
	count uint64
	last  time.Time
}

// count records r, unless it is zero.
func (l *refusalLog) count(r refusal) {
	if r.Command == "" {
		return
	}

	l.total.WithLabelValues(r.Command).Inc()
	if r.Remedy == "" {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	entry := recentRefusal{r, 1, time.Now()}
	if i := slices.IndexFunc(l.recent, func(old recentRefusal) bool { return old.refusal == r }); i >= 0 {
		entry.count += l.recent[i].count
		l.recent = slices.Delete(l.recent, i, i+1)
	}
	l.recent = slices.Insert(l.recent[:min(len(l.recent), diagnosis.MaxRefusals-1)], 0, entry)
}

// Refusals returns up to [diagnosis.MaxRefusals] kinds of commands that were refused in the last
// hour.
func (s *Server) Refusals() (refusals []diagnosis.Refusal) {
	l := &s.refusals
	l.mu.Lock()
	defer l.mu.Unlock()

	l.recent = slices.DeleteFunc(l.recent, func(r recentRefusal) bool {
		return time.Since(r.last) > refusalRetention
	})
	for _, r := range l.recent {
		refusals = append(refusals, diagnosis.Refusal{
			Command: r.Command,
			Remedy:  r.Remedy,
			Count:   r.count,
			Age:     time.Since(r.last),
		})
	}

	return refusals
}
