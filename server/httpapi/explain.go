package httpapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"starling/client"
	"starling/coordinator"
	"starling/gossip/state"
	"starling/internal/words"
	"starling/ring"
	"starling/store"
	"starling/store/datatype"
	"starling/store/datatype/register"
)

const (
	// maxDiagnoses bounds the requests that ask other members, each of which
	// is many.
	maxDiagnoses = 64
	// statusTimeout bounds the wait for the members' statuses.
	statusTimeout = time.Second
)

// diagnose takes a place among those who ask other members; done gives it back.
func (s *Server) diagnose() (done func(), p *problem) {
	select {
	case s.diagnoses <- struct{}{}:
		return func() { <-s.diagnoses }, nil
	default:
		s.metrics.refuse(refusedRequests)
		return nil, refusal(&kindOverloaded, opAdmin, fmt.Sprintf("This node's limit of %d questions to the other members at once is reached.", maxDiagnoses))
	}
}

// notOffered answers for what the node was made without.
func notOffered() *problem {
	return refusal(&kindNotReady, opAdmin, "This node does not offer that.")
}

// keyName names a key in a document.
func keyName(bucket, key string) client.KeyName {
	d := client.KeyName{Bucket: bucket}
	encoding, text := textOf([]byte(key))
	d.Key = text
	if encoding != "utf-8" {
		d.KeyEncoding = encoding
	}
	return d
}

func (s *Server) getExplanation(w http.ResponseWriter, r *http.Request) *problem {
	bucket, key, p := parseKeyPath(r.URL, "/v1/explain/", "/")
	if p != nil {
		return p
	}
	if err := s.opts.Guard.Check(&visitOf(r).Caller, client.RightList, bucket, key); err != nil {
		return refused(err)
	}
	if s.opts.Cluster.View() == nil {
		return s.notReady(opAdmin)
	}
	if s.opts.Diagnostics == nil {
		return notOffered()
	}
	done, p := s.diagnose()
	if p != nil {
		return p
	}
	defer done()
	ctx, cancel := context.WithTimeout(r.Context(), s.opts.DefaultTimeout)
	defer cancel()
	record := s.opts.Cluster.Map().Buckets.Find(bucket)
	e, err := s.opts.Diagnostics.Explain(ctx, record.StoredName(), key)
	m := s.opts.Cluster.Map()
	if err != nil {
		return s.problemOf(err, false, m)
	}
	doc := client.Explanation{
		KeyName: keyName(bucket, key), Node: s.opts.Name, Partition: e.Partition, Agree: e.Agree,
		Verdict: verdict(&e, record.Properties.Mode, m), Replicas: make([]client.ExplainedReplica, len(e.Replicas)),
	}
	for i := range e.Replicas {
		doc.Replicas[i] = explainNode(&e.Replicas[i], m)
	}
	return answerFresh(w, doc)
}

func explainNode(r *coordinator.ExplainedReplica, m state.Map) client.ExplainedReplica {
	d := client.ExplainedReplica{
		Node: nodeName(m, r.Node), Role: r.Role.String(),
		Vector: map[string]uint64{}, Siblings: []client.ExplainedSibling{}, HeldFor: []client.HeldFor{},
	}
	if r.Err != nil {
		d.Error = named(m, causeText(r.Err))
		return d
	}
	shown := r.Reply.Copy
	if shown.Hash == 0 && len(r.Reply.Hints) > 0 {
		shown, d.Hinted = r.Reply.Hints[0].Copy, true
	}
	d.Hash = copyHash(shown.Hash)
	if b := register.BallotsOf(shown.Vector); b.Promised != 0 {
		d.Promised, d.Accepted = b.Promised.String(), b.Accepted.String()
	} else {
		for _, dot := range shown.Vector {
			d.Vector[dot.Actor.String()] = dot.Seq
		}
	}
	for _, sib := range shown.Siblings {
		d.Siblings = append(d.Siblings, explainValue(sib))
	}
	d.Hints = len(r.Reply.Hints)
	for _, h := range r.Reply.Hints {
		d.HeldFor = append(d.HeldFor, client.HeldFor{Node: nodeName(m, h.For), Hash: copyHash(h.Copy.Hash)})
	}
	if r.Role != coordinator.RoleFallback {
		d.Leaf = &client.Leaf{Number: r.Reply.Leaf, Keys: r.Reply.LeafKeys, Sum: hexHash(r.Reply.LeafSum)}
	}
	return d
}

func explainValue(s coordinator.SiblingInfo) client.ExplainedSibling {
	v := client.ExplainedSibling{Dot: s.Dot.String(), Bytes: s.Bytes, Modified: timeOf(s.ModifiedMS), Deleted: s.Tombstone && s.ExpiresMS == 0}
	if s.ExpiresMS != 0 {
		v.Expires = timeOf(s.ExpiresMS)
	}
	return v
}

// copyHash is an object's hash; empty for the object that is not there.
func copyHash(h uint64) string {
	if h == 0 {
		return ""
	}
	return hexHash(h)
}

// verdict says in a sentence what an explanation comes to, for the person who
// has to decide whether something is wrong.
func verdict(e *coordinator.Explanation, mode datatype.Mode, m state.Map) string {
	v := verdictOf{e: e, mode: mode, m: m}
	v.compareOwners()
	v.compareOthers()
	v.namePromises()
	if mode == datatype.Linearizable {
		v.countBackers()
	}
	return strings.Join(v.clauses, "; ")
}

type verdictOf struct {
	e       *coordinator.Explanation
	mode    datatype.Mode
	m       state.Map
	clauses []string
	// newest is what the others are compared with; nil if nobody answered.
	newest *coordinator.Copy
}

func (v *verdictOf) say(format string, args ...any) {
	v.clauses = append(v.clauses, fmt.Sprintf(format, args...))
}

// compareOwners says how many owners hold the newest version, and what that is.
func (v *verdictOf) compareOwners() {
	owners, answered, same := 0, 0, 0
	for i := range v.e.Replicas {
		r := &v.e.Replicas[i]
		if r.Role != coordinator.RoleOwner {
			continue
		}
		owners++
		if r.Err != nil {
			continue
		}
		answered++
		switch c := &r.Reply.Copy; {
		case v.newest == nil || c.Hash != v.newest.Hash && c.Vector.Descends(v.newest.Vector):
			v.newest, same = c, 1
		case c.Hash == v.newest.Hash:
			same++
		}
	}
	switch {
	case answered == 0:
		v.say("none of %d owners answered", owners)
	case v.newest.Hash == 0:
		v.say("%d of %d owners %s no version", same, owners, words.Form(same, "holds", "hold"))
	case same == answered:
		v.say("%d of %d owners %s the same version%s", same, owners, words.Form(same, "holds", "hold"), describe(v.newest.Siblings, v.mode))
	default:
		v.say("%d of %d owners %s version %s%s", same, owners, words.Form(same, "holds", "hold"), copyHash(v.newest.Hash), describe(v.newest.Siblings, v.mode))
	}
}

// describe adds what is unusual about a version. Several stored values are called
// siblings only in the mode in which a reader gets them all.
func describe(stored []coordinator.SiblingInfo, mode datatype.Mode) string {
	if mode == datatype.LWW && len(stored) > 1 {
		winner := slices.MaxFunc(stored, func(s, t coordinator.SiblingInfo) int {
			return cmp.Or(cmp.Compare(s.ModifiedMS, t.ModifiedMS), s.Dot.Compare(t.Dot))
		})
		return describe([]coordinator.SiblingInfo{winner}, mode) + ", with " + words.Count(len(stored)-1, "earlier write") + " that lost to the last"
	}
	live, expired := 0, false
	for _, s := range stored {
		if !s.Tombstone {
			live++
		}
		expired = expired || s.Tombstone && s.ExpiresMS != 0
	}
	switch {
	case len(stored) == 0 && mode == datatype.Linearizable:
		return ", a promise without a value"
	case live == 0 && expired:
		return ", expired"
	case live == 0:
		return ", a delete"
	case live > 1 && mode.Type().MergesValues():
		return fmt.Sprintf(", in %d parts that a read merges", live)
	case live > 1:
		return fmt.Sprintf(", with %d siblings", live)
	default:
		return ""
	}
}

// compareOthers says who did not answer and who holds another version. It calls
// nobody down: other members may reach a node that this one does not.
func (v *verdictOf) compareOthers() {
	for i := range v.e.Replicas {
		r := &v.e.Replicas[i]
		if r.Role == coordinator.RoleFallback {
			continue
		}
		name := nodeName(v.m, r.Node)
		if r.Role != coordinator.RoleOwner {
			name = r.Role.String() + " " + name
		}
		switch c := &r.Reply.Copy; {
		case errors.Is(r.Err, store.ErrCorrupt):
			v.say("%s cannot read its copy", name)
		case r.Err != nil:
			v.say("%s did not answer", name)
		case v.newest == nil || c.Hash == v.newest.Hash:
		case c.Hash == 0:
			v.say("%s holds no version", name)
		case v.newest.Vector.Descends(c.Vector):
			v.say("%s holds an older version", name)
		default:
			v.say("%s holds a version that has seen other writes", name)
		}
	}
}

// countBackers says whether the latest proposal for a register is known to be chosen.
func (v *verdictOf) countBackers() {
	var latest register.Ballot
	for _, r := range v.e.Replicas {
		latest = max(latest, register.BallotsOf(r.Reply.Copy.Vector).Accepted)
	}
	owners, others := 0, 0
	for _, r := range v.e.Replicas {
		if r.Role == coordinator.RoleOwner {
			owners++
		}
		if r.Role != coordinator.RoleFallback && !register.BallotsOf(r.Reply.Copy.Vector).Backs(latest) {
			others++
		}
	}
	switch {
	case latest == 0:
	case 2*others < owners:
		v.say("ballot %v is chosen", latest)
	default:
		v.say("ballot %v may not be chosen yet: the next request for the key settles that", latest)
	}
}

// namePromises says who holds hints for whom.
func (v *verdictOf) namePromises() {
	holders := map[ring.NodeID][]string{}
	var targets []ring.NodeID // in the order of the ring
	for i := range v.e.Replicas {
		r := &v.e.Replicas[i]
		if r.Err != nil {
			continue
		}
		for _, h := range r.Reply.Hints {
			if holders[h.For] == nil {
				targets = append(targets, h.For)
			}
			holders[h.For] = append(holders[h.For], nodeName(v.m, r.Node))
		}
	}
	for _, id := range targets {
		names := holders[id]
		v.say("%s %s a hint for %s", strings.Join(names, ", "), words.Form(len(names), "holds", "hold"), nodeName(v.m, id))
	}
}
