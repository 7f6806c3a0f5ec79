package link

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/ring"
	"starling/store/bucket"
)

const (
	// shareInterval is the time between two polls of the pullers, and pollTimeout limits one poll.
	shareInterval, pollTimeout = 5 * time.Second, time.Second
	// pollsPerSave is the number of polls after which a node saves the cursors, if they have
	// changed.
	pollsPerSave = 6
	// progressRecord is the name of the store's metadata record that holds the cursors.
	progressRecord = "link-progress"
	// freshFor is how long a shard's reported lag is taken as current. It covers a heartbeat and a
	// poll.
	freshFor = 15 * time.Second
)

// shardID identifies a shard by the [bucket.Link.ID] of its link, the ID of the site that it is
// pulled from, and its index.
type shardID struct {
	Link, Site uint64
	Shard      int
}

// progress is the state of one shard. Losing it, or using an older version, only repeats work.
type progress struct {
	shardID
	// Handovers counts how often a puller has passed the shard on to the next member.
	Handovers uint64
	// AdvancedMS is when a puller last completed a frame, and UpdatedMS is when it last changed any
	// field. They are Unix milliseconds, and order the versions of this struct.
	AdvancedMS, UpdatedMS int64
	// Cursor resumes the other site's feed. It is valid only while Basis equals the result of
	// basisOf.
	Cursor string
	Basis  uint64
	// Recovered identifies the failures from which the shard has recovered. It is a result of
	// failuresOf; see recovery.go.
	Recovered uint64

	// The remaining fields are only reported; see [admin.Link]. LagMS is as of AdvancedMS.
	State                     admin.LinkState
	Error                     string
	LagMS, Backlog, ThroughMS int64
	ComparedKeys, TotalKeys   int64
	// PeerProperties is the latest [changesFrame.Properties].
	PeerProperties string
}

// progressTable holds the latest known progress of all shards. The zero value is empty.
type progressTable struct {
	mu     sync.Mutex
	shards map[shardID]progress
	// isDirty is true if a Cursor or Recovered has changed since the table was saved.
	isDirty bool
}

func (t *progressTable) get(id shardID) progress {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.shards[id]
	p.shardID = id
	return p
}

func (t *progressTable) all() []progress {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Values(t.shards))
}

// merge keeps the newer version of each shard's progress, and the greater number of handovers. A
// puller that only reports errors does not displace the cursor of a puller that advances.
func (t *progressTable) merge(updates ...progress) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.shards == nil {
		t.shards = map[shardID]progress{}
	}

	for _, p := range updates {
		old, isKnown := t.shards[p.shardID]
		handovers := max(old.Handovers, p.Handovers)
		if isKnown && cmp.Or(cmp.Compare(p.AdvancedMS, old.AdvancedMS), cmp.Compare(p.UpdatedMS, old.UpdatedMS)) <= 0 {
			p = old
		}
		p.Handovers = handovers
		t.shards[p.shardID] = p
		t.isDirty = t.isDirty || p.Cursor != old.Cursor || p.Recovered != old.Recovered
	}
}

// setBacklog changes only the backlog of a shard.
func (t *progressTable) setBacklog(id shardID, backlog int64) {
	p := t.get(id)
	if p.Backlog != backlog {
		p.Backlog = backlog
		p.UpdatedMS++
		t.merge(p)
	}
}

// retain forgets the shards that do not belong to any of the given records.
func (t *progressTable) retain(records []bucket.Record) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.shards, func(id shardID, _ progress) bool {
		return !slices.ContainsFunc(records, func(r bucket.Record) bool {
			_, isListed := r.Link.Peer(id.Site)
			return r.Link.ID == id.Link && isListed && id.Shard < int(r.Link.Shards)
		})
	})
}

// takeDirty returns isDirty, and clears it.
func (t *progressTable) takeDirty() (wasDirty bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	wasDirty, t.isDirty = t.isDirty, false
	return wasDirty
}

func (s *Service) loadProgress() {
	b, err := s.opts.Replica.Meta().Load(progressRecord)
	var saved []progress
	if err == nil {
		saved, err = progressEncoding.Decode(b)
	}
	if err != nil {
		s.opts.Logger.Warn("link: failed to load the saved cursors; using those of other members", "err", err)
		return
	}

	s.progress.merge(saved...)
	s.progress.takeDirty()
}

func (s *Service) saveProgress() {
	if !s.progress.takeDirty() {
		return
	}
	if err := s.opts.Replica.Meta().Save(progressRecord, progressEncoding.Append(nil, s.progress.all())); err != nil {
		s.opts.Logger.Debug("link: failed to save the cursors", "err", err)
	}
}

// shareProgress copies the progress of the pullers and saves it, until ctx is done.
func (s *Service) shareProgress(ctx context.Context) {
	for sleep.For(ctx, shareInterval) == nil {
		s.pollPullers(ctx)
		s.progress.retain(pairedRecords(s.opts.Cluster.Map().Buckets))
		if s.polls.Add(1)%pollsPerSave == 0 {
			s.saveProgress()
		}
	}
}

// pollPullers merges the progress that the current pullers of all links report. It also polls the
// other members in turn, because a node that becomes the puller of a paused link has not run, and
// so may not know the latest progress.
func (s *Service) pollPullers(ctx context.Context) {
	var pullers []ring.NodeID
	m := s.opts.Cluster.Map()
	for _, r := range pairedRecords(m.Buckets) {
		for _, site := range r.Link.Peers() {
			pullers = append(pullers, s.pullersOf(m, &r.Link, site.ID)...)
		}
	}

	if live := s.liveMembers(m); len(pullers) > 0 && len(live) > 0 {
		pullers = append(pullers, live[s.polls.Load()%int64(len(live))])
	}

	slices.SortFunc(pullers, ring.NodeID.Compare)
	s.poll(ctx, slices.Compact(pullers))
}

// poll merges the progress that the given members report. It ignores those that do not respond.
func (s *Service) poll(ctx context.Context, members []ring.NodeID) {
	members = slices.DeleteFunc(members, func(id ring.NodeID) bool { return id == s.opts.Replica.Self() })
	if len(members) == 0 {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()

	replies, _ := rpc.Gather(ctx, members, func(ctx context.Context, id ring.NodeID) ([]progress, error) {
		return progressMethod.Call(ctx, s.opts.Peers, id, struct{}{})
	})

	for _, reply := range replies {
		s.progress.merge(reply...)
	}
}

// List returns the status of all links with each of their sites, sorted by bucket and site. It
// polls the pullers, which takes at most a second.
func (s *Service) List(ctx context.Context) []admin.Link {
	s.pollPullers(ctx)
	return s.Snapshot()
}

// Snapshot is like [Service.List], but does not block. The progress may be five seconds old.
func (s *Service) Snapshot() []admin.Link {
	links := []admin.Link{}
	m := s.opts.Cluster.Map()
	for i := range m.Buckets {
		if m.Buckets[i].Link.Exists() {
			links = append(links, s.statuses(m.Buckets[i])...)
		}
	}
	return links
}

// statesBySeverity orders the states of a shard. A link has the most severe state of its shards.
var statesBySeverity = []admin.LinkState{
	admin.LinkFollowing, admin.LinkCopying, admin.LinkBlocked,
	admin.LinkDisconnected, admin.LinkPeerPaused, admin.LinkRejected,
}

// statuses returns the status of the link of r with each other site, followed by an element for the
// site that it is waiting for, if there is one. A link without other sites always has one element.
func (s *Service) statuses(r bucket.Record) (docs []admin.Link) {
	l := &r.Link
	for _, site := range l.Peers() {
		docs = append(docs, s.status(r, site))
	}

	isExpired := s.hasExpiredInvitation(l)
	invitesNewSite := l.IsInviting && !l.Invitation.IsRenewal
	if len(docs) == 0 && !invitesNewSite {
		return []admin.Link{{ID: l.Name(), Bucket: r.Name, OwnSite: l.Own().Name, State: admin.LinkAlone}}
	}

	if len(docs) == 0 || invitesNewSite && !isExpired {
		docs = append(docs, admin.Link{
			ID:                l.Name(),
			Bucket:            r.Name,
			OwnSite:           l.Own().Name,
			State:             admin.LinkWaiting,
			Inviting:          l.IsInviting,
			InvitationExpired: isExpired,
		})
	}
	return docs
}

// status returns the status of the link of r with one other site.
func (s *Service) status(r bucket.Record, site bucket.Site) admin.Link {
	l, x := &r.Link, r.Link.Invitation
	doc := admin.Link{
		ID:           l.Name(),
		Bucket:       r.Name,
		OwnSite:      l.Own().Name,
		Site:         site.Name,
		SiteID:       formatID(site.ID),
		State:        admin.LinkFollowing,
		NeedsRenewal: (l.IsAnonymousFor(site.ID) || strings.Contains(site.URLs, "http://")) && !s.hasAnonymousCallers(),
		PeerCluster:  clusterName(site.Cluster),
		PeerURLs:     strings.Fields(site.URLs),
	}

	isPaused := l.IsPausedFor(site.ID)
	m := s.opts.Cluster.Map()
	nowMS := s.opts.Now().UnixMilli()

	for _, id := range s.pullersOf(m, l, site.ID) {
		member, _ := m.Member(id)
		doc.Pullers = append(doc.Pullers, member.Name)
	}

	var throughMS int64
	var newest progress
	for shard := range int(l.Shards) {
		p := s.progress.get(shardID{l.ID, site.ID, shard})
		if p.State == "" || p.Error == "" && p.Basis != basisOf(m, r) {
			p.State = admin.LinkCopying
		}
		if slices.Index(statesBySeverity, p.State) > slices.Index(statesBySeverity, doc.State) {
			doc.State, doc.Error = p.State, p.Error
		}

		if p.AdvancedMS > newest.AdvancedMS {
			newest = p
		}

		// Without news from the other site, any write since the last frame may be missing. A node
		// that has just started knows only its saved progress, although others may have pulled.
		ageMS := nowMS - p.AdvancedMS
		isSilent := ageMS > freshFor.Milliseconds() && s.polls.Load() >= int64(freshFor/shareInterval)
		if p.AdvancedMS != 0 && (isSilent || p.Error != "" || isPaused) {
			p.LagMS += max(0, ageMS)
		}

		doc.LagSeconds = max(doc.LagSeconds, float64(p.LagMS)/1000)
		doc.LagKeys = doc.LagKeys + p.Backlog
		doc.ComparedKeys = doc.ComparedKeys + p.ComparedKeys
		doc.TotalKeys = max(doc.TotalKeys, p.TotalKeys)
		if shard == 0 || p.ThroughMS < throughMS {
			throughMS = p.ThroughMS
		}
	}

	doc.DifferingProperties = compareProperties(r.Properties, site.Name, newest.PeerProperties)
	if throughMS > 0 {
		doc.Through = client.Time{Time: time.UnixMilli(throughMS)}
	}
	if isPaused {
		doc.State, doc.Error = admin.LinkPaused, ""
	}

	// A renewal needs its invitation only if the sites can no longer reach each other.
	if l.IsInviting && x.IsRenewal && (x.For == 0 || x.For == site.ID) {
		isExpired := s.hasExpiredInvitation(l)
		doc.InvitationExpired = isExpired && (doc.State == admin.LinkRejected || doc.State == admin.LinkDisconnected)
		doc.Inviting = !isExpired || doc.InvitationExpired
	}
	return doc
}
