package adminapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"starling/client/admin"
	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/gossip/state"
	"starling/internal/words"
	"starling/ring"
	"starling/server/httpapi/gate"
	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
	"starling/store"
	"starling/store/datatype"
	"starling/store/datatype/register"
)

// notEnabled returns the problem for a feature that the node's settings have disabled.
func notEnabled() *problem.Problem {
	return problem.Rejection(problem.KindNotReady, op.Admin, "This feature is not enabled on this node.")
}

func (api *API) getExplanation(w http.ResponseWriter, r *http.Request) *problem.Problem {
	bucket, key, p := wire.ParseKeyPath(r.URL, "/v1/explain/", "/")
	if p != nil {
		return p
	}
	if err := api.node.Guard.Check(&requestOf(r).Caller, admin.RightList, bucket, key); err != nil {
		return gate.AuthProblem(err)
	}
	if api.node.Cluster.View() == nil {
		return api.gate.NotReady(op.Admin)
	}

	// An explanation reads the key from every replica.
	replicas := int(api.node.Cluster.Map().Settings.Replicas)
	ticket := api.node.Admission.Ticket(admit.Tenant{User: requestOf(r).Caller.User, Bucket: bucket})
	defer ticket.Release()

	if err := ticket.Wait(r.Context(), admit.Work{Keys: replicas}, api.node.DefaultTimeout); err != nil {
		return api.gate.AdmissionProblem(op.Admin, err)
	}

	done, p := api.acquire(api.explanations)
	if p != nil {
		return p
	}
	defer done()

	ctx, cancel := context.WithTimeout(r.Context(), api.node.DefaultTimeout-ticket.Waited)
	defer cancel()

	record := api.node.Cluster.Map().Buckets.Find(bucket)
	e, err := api.opts.Diagnostics.Explain(ctx, record.StoredName(), key)
	m := api.node.Cluster.Map()
	if err != nil {
		return api.problemOf(err)
	}

	doc := admin.Explanation{
		KeyName:          wire.KeyName(bucket, key),
		PartitionKeyName: partitionKeyName(record.StoredName(), key),
		Node:             api.node.Name,
		Partition:        e.Partition,
		Agree:            e.Agree,
		Summary:          summarize(&e, record.Properties.Mode, m),
		Replicas:         make([]admin.ExplainedReplica, len(e.Replicas)),
	}

	for i := range e.Replicas {
		doc.Replicas[i] = explainNode(&e.Replicas[i], m)
	}

	return wire.RespondNoStore(w, doc)
}

func explainNode(r *coordinator.ExplainedReplica, m state.Map) admin.ExplainedReplica {
	d := admin.ExplainedReplica{
		Node:     problem.NodeName(m, r.Node),
		Role:     r.Role.String(),
		Vector:   map[string]uint64{},
		Siblings: []admin.ExplainedSibling{},
		HeldFor:  []admin.HeldFor{},
	}

	if r.Err != nil {
		d.Error = problem.ReplaceNodeIDs(m, problem.CauseText(r.Err))
		return d
	}

	shown := r.Reply.Object
	if shown.Hash == 0 && len(r.Reply.Hints) > 0 {
		shown, d.Hinted = r.Reply.Hints[0].Object, true
	}

	d.Hash = replicaHash(shown.Hash)
	if b := register.BallotsOf(shown.Vector); b.Promised != 0 {
		d.Promised, d.Accepted = b.Promised.String(), b.Accepted.String()
	} else {
		for _, dot := range shown.Vector {
			d.Vector[dot.Actor.String()] = dot.Seq
		}
	}

	if d.CommitRecords = shown.Commits; shown.HeldBy != (ring.NodeID{}) {
		d.LockedBy = problem.NodeName(m, shown.HeldBy)
	}

	for _, sib := range shown.Siblings {
		d.Siblings = append(d.Siblings, explainValue(sib))
	}

	d.Hints = len(r.Reply.Hints)
	for _, h := range r.Reply.Hints {
		d.HeldFor = append(d.HeldFor, admin.HeldFor{
			Node: problem.NodeName(m, h.Target),
			Hash: replicaHash(h.Object.Hash),
		})
	}

	if r.Role != coordinator.RoleFallback {
		d.Leaf = &admin.Leaf{Number: r.Reply.Leaf, Keys: r.Reply.LeafKeys, Sum: hexHash(r.Reply.LeafSum)}
	}
	return d
}

func explainValue(s coordinator.SiblingInfo) admin.ExplainedSibling {
	v := admin.ExplainedSibling{
		Dot:      s.Dot.String(),
		Bytes:    s.Bytes,
		Modified: wire.TimeOf(s.ModifiedMS),
		Deleted:  s.Tombstone && s.ExpiresMS == 0,
	}

	if s.ExpiresMS != 0 {
		v.Expires = wire.TimeOf(s.ExpiresMS)
	}
	return v
}

// replicaHash formats an object's hash. It returns "" for 0, which means that the replica does not
// have the object.
func replicaHash(h uint64) string {
	if h == 0 {
		return ""
	}
	return hexHash(h)
}

// summarize describes an explanation in one sentence, to help an operator decide whether the key's
// replicas are healthy.
func summarize(e *coordinator.Explanation, mode datatype.Mode, m state.Map) string {
	v := summaryBuilder{e: e, mode: mode, m: m}
	v.compareOwners()
	v.compareOthers()
	v.describeHints()
	if mode == datatype.Linearizable {
		v.describeBallot()
	}
	return strings.Join(v.clauses, "; ")
}

type summaryBuilder struct {
	e       *coordinator.Explanation
	mode    datatype.Mode
	m       state.Map
	clauses []string
	// newest is the most recent version of the key found on any owner. It is nil if no owner
	// responded.
	newest *coordinator.ObjectInfo
}

func (b *summaryBuilder) addClause(format string, args ...any) {
	b.clauses = append(b.clauses, fmt.Sprintf(format, args...))
}

// compareOwners finds the newest version of the key among its owners, and adds a phrase to the
// summary that states how many owners have that version.
func (b *summaryBuilder) compareOwners() {
	var owners, responded, same int
	for i := range b.e.Replicas {
		r := &b.e.Replicas[i]
		if r.Role != coordinator.RoleOwner {
			continue
		}

		owners++
		if r.Err != nil {
			continue
		}

		responded++
		switch c := &r.Reply.Object; {
		case b.newest == nil || c.Hash != b.newest.Hash && c.Vector.Descends(b.newest.Vector):
			b.newest, same = c, 1
		case c.Hash == b.newest.Hash:
			same++
		}
	}

	switch {
	case responded == 0:
		b.addClause("none of %d owners could be read", owners)
	case b.newest.Hash == 0:
		b.addClause("%d of %d owners %s no version", same, owners, words.ChooseForm(same, "holds", "hold"))
	case same == responded:
		b.addClause("%d of %d owners %s the same version%s",
			same, owners, words.ChooseForm(same, "holds", "hold"), describeVersion(b.newest.Siblings, b.mode))
	default:
		b.addClause("%d of %d owners %s version %s%s",
			same, owners, words.ChooseForm(same, "holds", "hold"),
			replicaHash(b.newest.Hash), describeVersion(b.newest.Siblings, b.mode))
	}
}

// describeVersion returns a suffix that describes anything unusual about a version, such as a
// delete or multiple values. Multiple values are called siblings only in the mode that returns all
// of them to the client.
func describeVersion(stored []coordinator.SiblingInfo, mode datatype.Mode) string {
	if mode == datatype.LWW && len(stored) > 1 {
		winner := slices.MaxFunc(stored, func(s, t coordinator.SiblingInfo) int {
			return cmp.Or(cmp.Compare(s.ModifiedMS, t.ModifiedMS), s.Dot.Compare(t.Dot))
		})
		return describeVersion([]coordinator.SiblingInfo{winner}, mode) + ", with " +
			words.Count(len(stored)-1, "earlier write") + " that lost to the last"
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

// compareOthers adds a phrase to the summary for each replica that did not respond or that differs
// from the newest version. An unresponsive node is not described as down, because other members may
// still be able to reach it.
func (b *summaryBuilder) compareOthers() {
	for i := range b.e.Replicas {
		r := &b.e.Replicas[i]
		if r.Role == coordinator.RoleFallback {
			continue
		}

		name := problem.NodeName(b.m, r.Node)
		if r.Role != coordinator.RoleOwner {
			name = r.Role.String() + " " + name
		}

		switch c := &r.Reply.Object; {
		case errors.Is(r.Err, store.ErrSealed):
			b.addClause("%s has lost the key", name)
		case errors.Is(r.Err, store.ErrCorrupt):
			b.addClause("%s cannot read its replica", name)
		case r.Err != nil:
			b.addClause("%s did not respond", name)
		case b.newest == nil || c.Hash == b.newest.Hash:
		case c.Hash == 0:
			b.addClause("%s holds no version", name)
		case b.newest.Vector.Descends(c.Vector):
			b.addClause("%s holds an older version", name)
		default:
			b.addClause("%s holds a concurrent version", name)
		}
	}
}

// describeBallot adds a phrase to the summary that states whether the latest Paxos proposal for a
// linearizable key is known to have been accepted by a majority.
func (b *summaryBuilder) describeBallot() {
	var latest register.Ballot
	for _, r := range b.e.Replicas {
		latest = max(latest, register.BallotsOf(r.Reply.Object.Vector).Accepted)
	}

	var backers []ring.NodeID
	for _, r := range b.e.Replicas {
		if register.BallotsOf(r.Reply.Object.Vector).Backs(latest) {
			backers = append(backers, r.Node)
		}
	}

	switch {
	case latest == 0:
	case b.e.Quorum.IsMetBy(ring.In(backers)):
		b.addClause("ballot %v is chosen", latest)
	default:
		b.addClause("ballot %v may not be chosen yet: the next request for the key will decide it", latest)
	}
}

// describeHints adds a phrase to the summary for each node that has undelivered hints for the key.
// The phrase names the nodes that store the hints.
func (b *summaryBuilder) describeHints() {
	holders := map[ring.NodeID][]string{}
	var targets []ring.NodeID // in ring order
	for i := range b.e.Replicas {
		r := &b.e.Replicas[i]
		if r.Err != nil {
			continue
		}

		for _, h := range r.Reply.Hints {
			if holders[h.Target] == nil {
				targets = append(targets, h.Target)
			}
			holders[h.Target] = append(holders[h.Target], problem.NodeName(b.m, r.Node))
		}
	}

	for _, id := range targets {
		names := holders[id]
		b.addClause("%s %s a hint for %s",
			strings.Join(names, ", "), words.ChooseForm(len(names), "holds", "hold"), problem.NodeName(b.m, id))
	}
}

// Diagnostics reports the state of other members and of a key's replicas.
type Diagnostics interface {
	// Explain queries every replica and fallback of a key for its stored version.
	Explain(ctx context.Context, bucket, key string) (coordinator.Explanation, error)
	// Peers returns this node's connection statistics for the other members.
	Peers() []coordinator.PeerStatus
	// Statuses returns the status of every member, including this node. Members that do not respond
	// within a fraction of a second are omitted.
	Statuses(ctx context.Context) map[ring.NodeID]coordinator.NodeStatus
}
