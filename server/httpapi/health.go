package httpapi

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"

	"starling/client"
	"starling/server/health/traffic"
)

// Observer judges the cluster's health, and remembers its recent past.
type Observer interface {
	// Health asks all members, and judges. It takes four seconds at most.
	Health(ctx context.Context) (client.Health, error)
	History() client.History
	Events() client.Events
	// Acted records a change that an operator made, in one sentence.
	Acted(text string)
}

func (s *Server) getHealth(w http.ResponseWriter, r *http.Request) *problem {
	if s.opts.Observer == nil {
		return notOffered()
	}
	done, p := s.diagnose()
	if p != nil {
		return p
	}
	defer done()
	doc, err := s.opts.Observer.Health(r.Context())
	if err != nil {
		return s.problemOf(err, false, s.opts.Cluster.Map())
	}
	return answerFresh(w, doc)
}

// remembered answers with a document that the observer has at hand.
func remembered[T any](o Observer, doc func(Observer) T) adminHandler {
	return func(w http.ResponseWriter, _ *http.Request) *problem {
		if o == nil {
			return notOffered()
		}
		return answerFresh(w, doc(o))
	}
}

// acted enters a change that a request has made in the list of events, and describes it
// for the audit log. The text goes on from "Somebody".
func (s *Server) acted(r *http.Request, format string, args ...any) {
	v := visitOf(r)
	v.subject = fmt.Sprintf(format, args...)
	if s.opts.Observer != nil {
		host, _, _ := net.SplitHostPort(r.RemoteAddr)
		s.opts.Observer.Acted(fmt.Sprintf("%s at %s %s.", cmp.Or(v.User, "Somebody"), host, v.subject))
	}
}

// actedOnBucket is acted for a bucket. With security only the audit log names it, because every
// operator sees the events, whatever buckets it may know of.
func (s *Server) actedOnBucket(r *http.Request, verb, name string) {
	if s.opts.Guard.Certs() == nil {
		s.acted(r, "%s the bucket %s", verb, name)
		return
	}
	s.acted(r, "%s a bucket", verb)
	visitOf(r).subject = verb + " the bucket " + name
}

// Traffic counts the requests for keys since the server was made.
func (s *Server) Traffic() (c traffic.Counts) {
	for i := range c {
		c[i] = s.metrics.traffic[i].Load()
	}
	return c
}

// Connections counts the open client connections, and says how many there may be.
func (s *Server) Connections() (open, limit int) {
	return int(s.open.count.Load()), s.opts.MaxConnections
}
