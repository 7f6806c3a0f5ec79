package httpapi

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"starling/client"
	"starling/gossip/state"
	"starling/gossip/topology"
	"starling/internal/words"
	"starling/ring"
)

// planTimeout bounds what is asked of the members for a plan, changeTimeout
// the change itself. Clients wait longer than for both.
const (
	planTimeout   = reportTimeout
	safetyTimeout = 10 * time.Second
	changeTimeout = 2 * time.Second
)

// crossOrigin tells the requests that a browser sends on behalf of a page of
// somebody else: a form may post here, but must not change the members.
var crossOrigin http.CrossOriginProtection

// changeMembers has members leave, removed or replaced.
func (s *Server) changeMembers(kind ChangeKind) adminHandler {
	return func(w http.ResponseWriter, r *http.Request) *problem {
		if crossOrigin.Check(r) != nil {
			return &problem{kind: &kindOrigin, detail: "A page of another origin must not change the members. Nothing changed."}
		}
		if p := s.topologyOffered(); p != nil {
			return p
		}
		m := s.opts.Cluster.Map()
		req, p := s.changeRequest(w, r, kind, m)
		if p != nil {
			return p
		}
		visitOf(r).subject = req.describe(m) // even if it fails
		done, p := s.diagnose()
		if p != nil {
			return p
		}
		defer done()
		plan, p := s.change(r.Context(), req, m)
		if p != nil {
			return p
		}
		s.opts.Logger.Info("api: change of the members", "kind", kind, "node", req.Node, "by", req.By, "force", req.Force, "from", r.RemoteAddr)
		s.acted(r, "%s", req.describe(m))
		m = s.opts.Cluster.Map()
		mem, _ := m.Member(req.Node) // a record never goes
		w.Header()["Cache-Control"] = noStore
		writeJSON(w, http.StatusAccepted, client.Change{Node: mem.Name, ID: mem.ID.String(), State: mem.State.String(), Plan: *plan})
		return nil
	}
}

// describe says what somebody did who made the change.
func (req ChangeRequest) describe(m state.Map) (text string) {
	switch name := nodeName(m, req.Node); req.Kind {
	case ChangeLeave:
		text = "told " + name + " to leave"
	case ChangeRemove:
		text = "removed " + name
	case ChangeReplace:
		text = "replaced " + name + " with " + nodeName(m, req.By)
	}
	if req.Force {
		text += " by force"
	}
	return text
}

// topologyOffered is the answer where this node cannot say or change anything
// about the members; nil where it can.
func (s *Server) topologyOffered() *problem {
	if s.opts.Cluster.View() == nil {
		return s.notReady(opAdmin)
	}
	if s.opts.Topology == nil {
		return notOffered()
	}
	return nil
}

// changeRequest is what the body means. A member that is to leave is by
// default this node.
func (s *Server) changeRequest(w http.ResponseWriter, r *http.Request, kind ChangeKind, m state.Map) (req ChangeRequest, p *problem) {
	req = ChangeRequest{Kind: kind, Node: s.opts.Self}
	var node, by string
	fields := map[string]any{"node": &node}
	if kind != ChangeLeave {
		fields["force"] = &req.Force
	}
	if kind == ChangeReplace {
		fields["by"] = &by
	}
	given, p := readFields(w, r, fields)
	if p != nil {
		return req, p
	}
	if given["node"] || kind != ChangeLeave {
		if req.Node, p = memberField(m, "node", node); p != nil {
			return req, p
		}
	}
	if kind == ChangeReplace {
		if req.By, p = memberField(m, "by", by); p != nil {
			return req, p
		}
		if req.By == req.Node {
			return req, badBody(fmt.Sprintf("\"node\" and \"by\" are both %s: the member that takes the place must be another.", nodeName(m, req.By)))
		}
	}
	return req, nil
}

// memberField is the member that a field of a body names.
func memberField(m state.Map, field, name string) (ring.NodeID, *problem) {
	if name == "" {
		return ring.NodeID{}, badBody(fmt.Sprintf("%q must be the name or ID of a member.", field))
	}
	return findMember(m, name)
}

// findMember is the member with a name or ID.
func findMember(m state.Map, name string) (ring.NodeID, *problem) {
	mem, err := m.Find(name)
	if err != nil {
		text := plainTextWithin(err, maxReasonBytes)
		return ring.NodeID{}, &problem{kind: &kindNoNode, detail: strings.ToUpper(text[:1]) + text[1:] + "."}
	}
	return mem.ID, nil
}

// change plans a change, then makes it. One that has been made before is not
// asked for again: states only move forward, so what the map says of them
// stays true, however old the map is. It is where force is to give up what was
// found to be lost after the change.
func (s *Server) change(ctx context.Context, req ChangeRequest, m state.Map) (*client.Plan, *problem) {
	c := proposed(req, m)
	again := made(req, m)
	if again {
		c = topology.Change{}
	}
	plan, p := s.plan(ctx, c)
	if p != nil || again && !givesUp(req, m) {
		return plan, p
	}
	if _, err := s.opts.Awake(ctx); err != nil {
		return nil, s.problemOf(err, true, state.Map{})
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), changeTimeout)
	defer cancel()
	if err := s.opts.Topology.Change(ctx, req); err != nil {
		return nil, s.changeProblem(err, "/v1/cluster shows the members as they are. To ask again does no harm.")
	}
	return plan, nil
}

// made reports whether the members are as the change would have them.
func made(req ChangeRequest, m state.Map) bool {
	mem, _ := m.Member(req.Node)
	switch req.Kind {
	case ChangeLeave:
		return mem.State >= state.Leaving
	case ChangeRemove:
		return mem.State == state.Removed
	default:
		return mem.State == state.Removed && mem.Successor == req.By
	}
}

// givesUp reports whether partitions that nobody holds are to be given up by a
// removal that was not marked as forced.
func givesUp(req ChangeRequest, m state.Map) bool {
	mem, _ := m.Member(req.Node)
	return req.Force && !mem.Forced && len(m.LostPartitions()) > 0
}

// proposed is the change that a request asks for.
func proposed(req ChangeRequest, m state.Map) topology.Change {
	switch req.Kind {
	case ChangeLeave:
		return topology.Change{Leave: []ring.NodeID{req.Node}}
	case ChangeRemove:
		return topology.Change{Remove: []ring.NodeID{req.Node}}
	default:
		successor := topology.NewMember{Name: nodeName(m, req.By)}
		return topology.Change{Replace: []topology.Replacement{{Dead: req.Node, Successor: successor}}}
	}
}

// changeProblem tells what err means for a change of the cluster map; lookup says
// how to find out whether it was made.
func (s *Server) changeProblem(err error, lookup string) *problem {
	p := s.problemOf(err, false, s.opts.Cluster.Map())
	if p.kind.status < 500 {
		return p
	}
	row := rowOf(err)
	maybe := row == nil || row.open
	p.maybeApplied = &maybe
	if maybe {
		p.detail += " The change may have been made: " + lookup
	} else {
		p.detail += " Nothing changed."
	}
	return p
}

// maxListed bounds the partitions that a problem lists.
const maxListed = 1000

// preconditionProblem is a change that the state of the cluster forbids.
func preconditionProblem(pre *PreconditionError, m state.Map) *problem {
	detail := named(m, pre.Reason) + "."
	if n := len(pre.Lost); n > 0 {
		detail += fmt.Sprintf(" %s would be left without a complete copy.", words.Count(n, "partition"))
	}
	if n := len(pre.AtRisk); n > 0 {
		detail += fmt.Sprintf(" %s would keep fewer complete copies than a quorum.", words.Count(n, "partition"))
	}
	if len(pre.Lost)+len(pre.AtRisk) > 0 {
		detail += ` With "force": true it is done all the same, and what other copies lack is gone for good.`
	}
	return &problem{kind: &kindPrecondition, detail: detail + " Nothing changed.",
		lost: pre.Lost[:min(len(pre.Lost), maxListed)], atRisk: pre.AtRisk[:min(len(pre.AtRisk), maxListed)]}
}

// planParams are the query parameters of a plan. Each may be repeated.
var planParams = []string{"leave", "remove", "join", "replace", "weight", "zone"}

func (s *Server) getPlan(w http.ResponseWriter, r *http.Request) *problem {
	if p := s.topologyOffered(); p != nil {
		return p
	}
	c, p := parseChange(s.opts.Cluster.Map(), r.URL.Query())
	if p != nil {
		return p
	}
	done, p := s.diagnose()
	if p != nil {
		return p
	}
	defer done()
	doc, p := s.plan(r.Context(), c)
	if p != nil {
		return p
	}
	return answerFresh(w, doc)
}

// plan asks what a change would move, before it is made.
func (s *Server) plan(ctx context.Context, c topology.Change) (*client.Plan, *problem) {
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	plan, err := s.opts.Topology.Plan(ctx, c)
	m := s.opts.Cluster.Map()
	if err != nil {
		p := s.problemOf(err, false, m)
		p.detail += " Nothing changed."
		return nil, p
	}
	return newPlanDoc(&plan, m), nil
}

func newPlanDoc(p *topology.Plan, m state.Map) *client.Plan {
	doc := &client.Plan{
		Nodes: make([]client.NodePlan, len(p.Nodes)), Partitions: p.Partitions, Replicas: p.Replicas, Bytes: p.Bytes, Seconds: p.Seconds, BusySeconds: p.BusySeconds,
		SurvivesBefore: client.FaultTolerance(p.SurvivesBefore), SurvivesAfter: client.FaultTolerance(p.SurvivesAfter),
		LostPartitions: listed(p.Lost), AtRiskPartitions: listed(p.AtRisk), UnreachablePartitions: listed(p.Unreachable), Warnings: make([]string, len(p.Warnings)),
	}
	for i := range p.Nodes {
		n := &p.Nodes[i]
		doc.Nodes[i] = client.NodePlan{
			Node: n.Name, State: n.State.String(), Down: n.Down, PartitionsBefore: n.PartitionsBefore, PartitionsAfter: n.PartitionsAfter,
			In: n.In, Out: n.Out, BytesIn: n.BytesIn, BytesOut: n.BytesOut, BytesSent: n.BytesSent,
		}
		if _, ok := m.Member(n.ID); ok {
			doc.Nodes[i].ID = n.ID.String()
		}
	}
	for i, text := range p.Warnings {
		doc.Warnings[i] = named(m, text)
	}
	return doc
}

// listed is a list in JSON, which is never null.
func listed[T any](list []T) []T {
	if list == nil {
		return []T{}
	}
	return list
}

// parseChange is the change that the parameters of a plan mean.
func parseChange(m state.Map, query map[string][]string) (c topology.Change, p *problem) {
	pr := changeParser{m: m}
	pr.c.Weights, pr.c.Zones = make(map[ring.NodeID]uint32), make(map[ring.NodeID]string)
	count := 0
	for _, name := range planParams {
		if count += len(query[name]); count > ring.MaxMembers {
			return c, badParameter(name, fmt.Sprintf("The limit of %d changes in one plan is exceeded.", ring.MaxMembers))
		}
		for _, value := range query[name] {
			if p := pr.add(name, value); p != nil {
				return c, p
			}
		}
	}
	return pr.c, nil
}

// changeParser gathers a change from parameters.
type changeParser struct {
	m state.Map
	c topology.Change
}

func (pr *changeParser) add(name, value string) *problem {
	switch name {
	case "join":
		return pr.join(value)
	case "leave", "remove":
		id, p := memberParameter(pr.m, name, value, value)
		if p == nil && name == "leave" {
			pr.c.Leave = append(pr.c.Leave, id)
		} else if p == nil {
			pr.c.Remove = append(pr.c.Remove, id)
		}
		return p
	}
	// What comes after the first colon may have others.
	member, rest, ok := strings.Cut(value, ":")
	switch name {
	case "replace":
		if !ok || rest == "" {
			return badForm(name, value, "DEAD:NEW, a member and the name of what takes its place")
		}
		id, p := memberParameter(pr.m, name, value, member)
		pr.c.Replace = append(pr.c.Replace, topology.Replacement{Dead: id, Successor: topology.NewMember{Name: rest}})
		return p
	case "zone":
		if !ok {
			return badForm(name, value, "MEMBER:ZONE")
		}
		return setOnce(pr.m, pr.c.Zones, name, value, member, rest)
	default:
		weight, valid := parseWeight(rest)
		if !ok || !valid {
			return badForm(name, value, fmt.Sprintf("MEMBER:WEIGHT with a weight from 1 to %d", ring.MaxWeight))
		}
		return setOnce(pr.m, pr.c.Weights, name, value, member, weight)
	}
}

// join takes NAME, NAME:ZONE or NAME:ZONE:WEIGHT.
func (pr *changeParser) join(value string) *problem {
	parts := strings.SplitN(value, ":", 3)
	n := topology.NewMember{Name: parts[0]}
	valid := n.Name != ""
	if len(parts) > 1 {
		n.Zone = parts[1]
	}
	if len(parts) > 2 {
		var ok bool
		n.Weight, ok = parseWeight(parts[2])
		valid = valid && ok
	}
	if !valid {
		return badForm("join", value, fmt.Sprintf("NAME, NAME:ZONE or NAME:ZONE:WEIGHT with a weight from 1 to %d", ring.MaxWeight))
	}
	pr.c.Join = append(pr.c.Join, n)
	return nil
}

// memberParameter is the member that the value of a parameter names.
func memberParameter(m state.Map, param, value, name string) (ring.NodeID, *problem) {
	if name == "" {
		return ring.NodeID{}, badForm(param, value, "the name or ID of a member")
	}
	return findMember(m, name)
}

// setOnce notes what a member is to have.
func setOnce[T any](m state.Map, into map[ring.NodeID]T, param, value, name string, to T) *problem {
	id, p := memberParameter(m, param, value, name)
	if p != nil {
		return p
	}
	if _, twice := into[id]; twice {
		return badParameter(param, fmt.Sprintf("%s=%q: it is given twice for %s.", param, clip(value), nodeName(m, id)))
	}
	into[id] = to
	return nil
}

func parseWeight(s string) (weight uint32, ok bool) {
	n, err := strconv.ParseUint(s, 10, 32)
	return uint32(n), err == nil && n >= 1 && n <= ring.MaxWeight
}

func badForm(param, value, form string) *problem {
	return badParameter(param, fmt.Sprintf("%s=%q: wanted is %s.", param, clip(value), form))
}

func (s *Server) getSafety(w http.ResponseWriter, r *http.Request) *problem {
	if p := s.topologyOffered(); p != nil {
		return p
	}
	m, id := s.opts.Cluster.Map(), s.opts.Self
	if values := r.URL.Query()["node"]; len(values) > 0 {
		var p *problem
		if id, p = memberParameter(m, "node", values[0], values[0]); p != nil {
			return p
		}
	}
	done, p := s.diagnose()
	if p != nil {
		return p
	}
	defer done()
	ctx, cancel := context.WithTimeout(r.Context(), safetyTimeout)
	defer cancel()
	safety, findings, err := s.opts.Topology.SafeToStop(ctx, id)
	m = s.opts.Cluster.Map()
	if err != nil {
		return s.problemOf(err, false, m)
	}
	doc := client.Safety{Node: nodeName(m, id), Safe: safety.Safe, Reasons: []client.SafetyReason{}, Findings: append([]client.Finding{}, findings...)}
	for _, r := range safety.Reasons {
		doc.Reasons = append(doc.Reasons, client.SafetyReason{Kind: r.Kind, Partitions: r.Partitions, Detail: named(m, r.Detail)})
	}
	return answerFresh(w, doc)
}
