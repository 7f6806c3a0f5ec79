package resp

import (
	"container/list"
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"starling/internal/rpc"
	"starling/internal/words"
	"starling/ring"
	"starling/server/resp/script"
)

const (
	// maxLoadedBytes limits the sources from SCRIPT LOAD, of which the store of records has a
	// second copy. maxCachedBytes limits all other scripts. Package config reserves memory for
	// both.
	maxLoadedBytes = 512 << 10
	maxCachedBytes = 3 << 20
	// scriptEntryBytes is the overhead of a stored script.
	scriptEntryBytes = 256
	// digestBytes is the length of a script's name.
	digestBytes = 40
	// maxScriptsPerQuery limits SCRIPT EXISTS, which contacts all members for each unknown script.
	maxScriptsPerQuery = 128
	// peerTimeout limits a request to another node's script store. A member that appears to be down
	// gets only downPeerTimeout, because clients wait for NOSCRIPT before they send a script.
	peerTimeout, downPeerTimeout = time.Second, 100 * time.Millisecond
	// maxFlushTime limits a successful SCRIPT FLUSH; see [scriptStore.keepFetchedFrom].
	maxFlushTime = 3 * peerTimeout
	// scriptsRecord is the name under which the loaded scripts are saved.
	scriptsRecord = "redis-scripts"
)

// scriptStore holds the scripts that clients can run with EVALSHA, and shares them with other
// nodes. It is safe for concurrent use.
type scriptStore struct {
	opts *Options

	// saveMu orders the changes of loaded and their writes to disk. It is locked before mu.
	saveMu    sync.Mutex
	isUnsaved bool

	mu             sync.Mutex
	loaded, cached scriptCache
	// keepFetchedFrom is maxFlushTime after the last flush or the start of this node. A lookup that
	// begins earlier may reach a member that the same flush has not reached yet, so its result is
	// not stored.
	keepFetchedFrom time.Time
}

// visibility determines whether EVALSHA can find a compiled script. Only a script that a client has
// sent is published. Otherwise an EVALSHA that runs during a flush would bring its script back.
type visibility bool

const publish, keepPrivate visibility = true, false

// foundScript is the result of looking for a script at one node.
type foundScript struct {
	Source           string
	Exists, IsLoaded bool
}

// openScriptStore returns a store with the scripts that were loaded before the node restarted.
func openScriptStore(o *Options) (*scriptStore, error) {
	saved, err := o.Records.Load(scriptsRecord)
	if err != nil {
		return nil, err
	}

	sources, err := savedScriptsEncoding.Decode(saved)
	s := &scriptStore{opts: o, keepFetchedFrom: time.Now().Add(maxFlushTime)}
	for _, source := range sources {
		s.loaded.add(storedScript{sha: script.Digest(source), source: source}, maxLoadedBytes)
	}
	return s, err
}

// compile is like [script.Compile], but caches the result.
func (s *scriptStore) compile(source string, v visibility, hold func(int) error) (*script.Script, error) {
	sha := script.Digest(source)
	s.mu.Lock()
	stored, _ := s.cached.get(sha)
	s.mu.Unlock()

	compiled := stored.compiled
	if compiled == nil || stored.source != source { // SHA-1 has collisions.
		var err error
		if compiled, err = script.Compile(source, hold); err != nil {
			return nil, err
		}
	} else if v == keepPrivate || !stored.isPrivate {
		return compiled, nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	stored, exists := s.cached.get(sha) // A flush may have run in the meantime.
	isPublished := v == publish || exists && !stored.isPrivate && stored.source == source
	s.cached.add(storedScript{sha: sha, source: source, compiled: compiled, isPrivate: !isPublished}, maxCachedBytes)
	return compiled, nil
}

// find returns the source of a script that this node or any reachable member has.
func (s *scriptStore) find(ctx context.Context, name []byte) (source string, ok bool) {
	if len(name) != digestBytes {
		return "", false
	}

	sha := strings.ToLower(string(name))
	if local, _ := s.handleFind(ctx, sha); local.Exists {
		return local.Source, true
	}

	began := time.Now()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	var remote atomic.Pointer[foundScript]
	s.callPeers(ctx, func(ctx context.Context, id ring.NodeID) error {
		found, err := findScriptMethod.Call(ctx, s.opts.Peers, id, sha)
		if err == nil && found.Exists && script.Digest(found.Source) == sha {
			remote.Store(&found)
			cancel()
		}
		return err
	})

	found := remote.Load()
	if found == nil {
		return "", false
	}

	_ = s.changeAndSave(func() bool { // If the save fails, the peer still has its copy.
		switch fetched := (storedScript{sha: sha, source: found.Source}); {
		case began.Before(s.keepFetchedFrom):
		case found.IsLoaded:
			s.loaded.add(fetched, maxLoadedBytes)
			return true
		default:
			s.cached.add(fetched, maxCachedBytes)
		}
		return false
	})

	return found.Source, true
}

// exist reports whether find succeeds for each name. The lookups share one timeout.
func (s *scriptStore) exist(ctx context.Context, names [][]byte) []bool {
	ctx, cancel := context.WithTimeout(ctx, s.opts.Timeout)
	defer cancel()
	exists := make([]bool, len(names))
	for i, name := range names {
		_, exists[i] = s.find(ctx, name)
	}
	return exists
}

// load saves a script at this node. If the script is new, load also sends it to the other members.
// Those that miss it fetch it when they need it.
func (s *scriptStore) load(ctx context.Context, source string) error {
	before, _ := s.handleFind(ctx, script.Digest(source))
	_, err := s.handleLoad(ctx, source)
	if !before.IsLoaded {
		s.callPeers(ctx, func(ctx context.Context, id ring.NodeID) error {
			_, err := loadScriptMethod.Call(ctx, s.opts.Peers, id, source)
			return err
		})
	}

	return err
}

// flush removes all scripts from all members. It returns an error reply unless all have confirmed
// that.
func (s *scriptStore) flush(ctx context.Context) error {
	began := time.Now()
	failed := s.callPeers(ctx, func(ctx context.Context, id ring.NodeID) error {
		_, err := flushScriptsMethod.Call(ctx, s.opts.Peers, id, struct{}{})
		return err
	})

	if _, err := s.handleFlush(ctx, struct{}{}); err != nil || time.Since(began) > maxFlushTime {
		failed++
	}
	if failed > 0 {
		return maybeApplied(fmt.Sprintf("%s did not confirm; repeat SCRIPT FLUSH when all members are up",
			words.Count(failed, "member")))
	}
	return nil
}

// callPeers calls all other members concurrently, and returns the number of calls that failed.
func (s *scriptStore) callPeers(ctx context.Context, call func(context.Context, ring.NodeID) error) int {
	_, failed := rpc.Gather(ctx, s.opts.OtherMembers(), func(ctx context.Context, id ring.NodeID) (struct{}, error) {
		timeout := downPeerTimeout
		if s.opts.Cluster.Alive(id) {
			timeout = peerTimeout
		}
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return struct{}{}, call(ctx, id)
	})

	return len(failed)
}

// handleFind looks for a script at this node. It never fails.
func (s *scriptStore) handleFind(_ context.Context, sha string) (foundScript, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if stored, ok := s.loaded.get(sha); ok {
		return foundScript{Source: stored.source, Exists: true, IsLoaded: true}, nil
	}
	if stored, ok := s.cached.get(sha); ok && !stored.isPrivate {
		return foundScript{Source: stored.source, Exists: true}, nil
	}
	return foundScript{}, nil
}

func (s *scriptStore) handleLoad(_ context.Context, source string) (struct{}, error) {
	sha := script.Digest(source)
	return struct{}{}, s.changeAndSave(func() bool {
		_, exists := s.loaded.get(sha)
		if !exists {
			s.loaded.add(storedScript{sha: sha, source: source}, maxLoadedBytes)
		}
		return !exists
	})
}

func (s *scriptStore) handleFlush(context.Context, struct{}) (struct{}, error) {
	return struct{}{}, s.changeAndSave(func() bool {
		s.loaded = scriptCache{}
		s.cached = scriptCache{}
		s.keepFetchedFrom = time.Now().Add(maxFlushTime)
		return true
	})
}

// changeAndSave calls change with mu held. It then saves the loaded scripts, if change has returned
// true or the last save has failed.
func (s *scriptStore) changeAndSave(change func() bool) error {
	s.saveMu.Lock()
	defer s.saveMu.Unlock()

	s.mu.Lock()
	s.isUnsaved = change() || s.isUnsaved
	sources := s.loaded.sources()
	s.mu.Unlock()

	if !s.isUnsaved {
		return nil
	}

	err := s.opts.Records.Save(scriptsRecord, savedScriptsEncoding.Append(nil, sources))
	s.isUnsaved = err != nil
	return err
}

type storedScript struct {
	sha, source string
	compiled    *script.Script // may be nil
	isPrivate   bool           // see visibility
}

func (s storedScript) size() int {
	if s.compiled != nil {
		return scriptEntryBytes + s.compiled.Bytes
	}
	return scriptEntryBytes + len(s.source)
}

// scriptCache is a set of scripts that evicts the least recently used. The zero value is empty.
type scriptCache struct {
	order list.List // of storedScript, least recently used first
	bySHA map[string]*list.Element
	bytes int
}

func (c *scriptCache) get(sha string) (storedScript, bool) {
	e, ok := c.bySHA[sha]
	if !ok {
		return storedScript{}, false
	}
	c.order.MoveToBack(e)
	return e.Value.(storedScript), true
}

// add adds or replaces a script, and evicts scripts until at most maxBytes remain.
func (c *scriptCache) add(s storedScript, maxBytes int) {
	if c.bySHA == nil {
		c.bySHA = map[string]*list.Element{}
	}
	if old, ok := c.bySHA[s.sha]; ok {
		c.remove(old)
	}

	c.bySHA[s.sha] = c.order.PushBack(s)
	for c.bytes += s.size(); c.bytes > maxBytes; {
		c.remove(c.order.Front())
	}
}

func (c *scriptCache) remove(e *list.Element) {
	s := c.order.Remove(e).(storedScript)
	delete(c.bySHA, s.sha)
	c.bytes -= s.size()
}

// sources returns the sources of all scripts, least recently used first.
func (c *scriptCache) sources() (sources []string) {
	for e := c.order.Front(); e != nil; e = e.Next() {
		sources = append(sources, e.Value.(storedScript).source)
	}
	return sources
}
