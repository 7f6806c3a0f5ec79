package watch

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/ring"
	"starling/store/object"
)

const (
	// maxWatchBatch limits each list of keys in the messages of a session.
	maxWatchBatch = 256
	// notificationsHold is how long a replica delays its response to a request for notifications
	// while no key has changed.
	notificationsHold = 5 * time.Second
	// sessionExpiry is how long a replica keeps a session after the start of its last call for
	// notifications.
	sessionExpiry = 3 * notificationsHold
)

var errNoSession = fmt.Errorf("%w: the subscription session has ended", rpc.ErrNotReady)

// subscribeRequest changes the keys of a session. If Session is 0, it opens a session, which
// replaces the watcher's previous one.
type subscribeRequest struct {
	Watcher     ring.NodeID
	Session     uint64
	Remove, Add []object.Ref
}

// subscribeReply confirms that the first Accepted keys of the request's Add are subscribed. The
// other keys exceed the replica's limit.
type subscribeReply struct {
	Session  uint64
	Accepted int
}

// subscribers holds the subscriptions of all watchers to this node's replicas. It is only in
// memory: after a restart, the watchers find that their sessions are unknown.
type subscribers struct {
	limit int
	// count is the number of subscriptions. It is modified only while holding mu.
	count atomic.Int64

	mu       sync.RWMutex
	sessions map[uint64]*watchSession
	byKey    map[object.Ref][]*watchSession
}

// watchSession holds the subscriptions of one watcher. Its maps are guarded by subscribers.mu.
type watchSession struct {
	id      uint64
	watcher ring.NodeID
	// changed is the subset of keys for which a notification is due.
	keys, changed map[object.Ref]struct{}
	ready         chan struct{} // signals that changed has grown, or that the session has ended
	expiry        *time.Timer
}

// notify records a change of a key for its subscribers. The store calls it for every write, so it
// must not allocate or take an exclusive lock unless the key has subscribers.
func (s *subscribers) notify(ref object.Ref) {
	if s.count.Load() == 0 {
		return
	}

	s.mu.RLock()
	_, subscribed := s.byKey[ref]
	s.mu.RUnlock()

	if !subscribed {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	for _, session := range s.byKey[ref] {
		session.changed[ref] = struct{}{}
		sleep.Wake(session.ready)
	}
}

func (w *Watcher) handleSubscribe(_ context.Context, req subscribeRequest) (subscribeReply, error) {
	s := &w.subscribers
	s.mu.Lock()
	defer s.mu.Unlock()

	session := s.sessions[req.Session]
	if req.Session == 0 && w.ctx.Err() == nil {
		session = s.open(req.Watcher)
	}
	if session == nil {
		return subscribeReply{}, errNoSession
	}

	for _, ref := range req.Remove {
		s.remove(session, ref)
	}

	reply := subscribeReply{Session: session.id}
	for reply.Accepted < len(req.Add) && s.add(session, req.Add[reply.Accepted]) {
		reply.Accepted++
	}

	return reply, nil
}

// handleNotifications returns keys of a session that have changed since they were last returned. If
// no key has changed, it waits up to notificationsHold for a change. The keys are not sent again if
// the reply is lost, because the watcher then abandons the session.
func (w *Watcher) handleNotifications(ctx context.Context, id uint64) ([]object.Ref, error) {
	hold := time.NewTimer(notificationsHold)
	defer hold.Stop()

	for {
		session, refs := w.subscribers.takeChanged(id)
		if session == nil {
			return nil, errNoSession
		}
		if len(refs) > 0 {
			return refs, nil
		}

		select {
		case <-session.ready:
		case <-hold.C:
			return nil, nil
		case <-w.ctx.Done():
			return nil, errNoSession
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// takeChanged renews a session, and removes and returns some of its changed keys. The session is
// nil if it is unknown.
func (s *subscribers) takeChanged(id uint64) (session *watchSession, refs []object.Ref) {
	s.mu.Lock()
	defer s.mu.Unlock()

	session = s.sessions[id]
	if session == nil {
		return nil, nil
	}

	session.expiry.Reset(sessionExpiry)
	for ref := range session.changed {
		delete(session.changed, ref)
		refs = append(refs, ref)
		if len(refs) == maxWatchBatch {
			break
		}
	}

	return session, refs
}

// open replaces a watcher's session with an empty one. Like the methods below, it requires s.mu.
func (s *subscribers) open(watcher ring.NodeID) *watchSession {
	for _, old := range s.sessions {
		if old.watcher == watcher {
			s.close(old)
		}
	}

	// The ID is random so that it does not repeat after a restart, and odd so that it is not 0.
	session := &watchSession{
		id:      rand.Uint64() | 1,
		watcher: watcher,
		ready:   make(chan struct{}, 1),
		keys:    map[object.Ref]struct{}{},
		changed: map[object.Ref]struct{}{},
	}

	session.expiry = time.AfterFunc(sessionExpiry, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.close(session)
	})

	s.sessions[session.id] = session
	return session
}

func (s *subscribers) close(session *watchSession) {
	for ref := range session.keys {
		s.remove(session, ref)
	}
	delete(s.sessions, session.id)
	session.expiry.Stop()
	sleep.Wake(session.ready)
}

// add subscribes a session to a key. It returns false if that would exceed the limit.
func (s *subscribers) add(session *watchSession, ref object.Ref) bool {
	if _, ok := session.keys[ref]; ok {
		return true
	}
	if s.count.Load() >= int64(s.limit) {
		return false
	}

	session.keys[ref] = struct{}{}
	s.byKey[ref] = append(s.byKey[ref], session)
	s.count.Add(1)
	return true
}

func (s *subscribers) remove(session *watchSession, ref object.Ref) {
	if _, ok := session.keys[ref]; !ok {
		return
	}

	delete(session.keys, ref)
	delete(session.changed, ref)
	s.byKey[ref] = slices.DeleteFunc(s.byKey[ref], func(x *watchSession) bool { return x == session })
	if len(s.byKey[ref]) == 0 {
		delete(s.byKey, ref)
	}
	s.count.Add(-1)
}
