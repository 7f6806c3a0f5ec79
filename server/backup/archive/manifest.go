package archive

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"starling/client"
	"starling/store/bucket"
)

// Manifest is a backup, or as much of one as a run has done.
type Manifest struct {
	client.Backup
	// Registry has the properties and incarnations of the buckets.
	Registry bucket.Registry
	// Partitions has the parts of each partition of the cluster.
	Partitions [][]Part
	// Epoch is that of the cluster map when the backup was complete; 0 in those of earlier builds.
	Epoch uint64
}

// Parts are those of all partitions.
func (m *Manifest) Parts() []Part { return slices.Concat(m.Partitions...) }

// manifestBody is the second section of a manifest. The first is its [client.Backup].
type manifestBody struct {
	Registry   []byte   `json:"registry"`
	Partitions [][]Part `json:"partitions"`
	Epoch      uint64   `json:"epoch,omitempty"`
}

// usualHeadBytes hold the head of a manifest with hundreds of buckets.
const usualHeadBytes = 8 << 10

// idTime is the layout of the time with which an ID begins.
const idTime = "20060102T150405.000"

// NewID makes the ID of a run that begins now.
func NewID(now time.Time) string {
	return now.UTC().Format(idTime) + "-" + strings.ToLower(rand.Text()[:8])
}

// idPrefix begins the name of every file of a run. Other files are left alone.
var idPrefix = regexp.MustCompile(`^\d{8}T\d{6}\.\d{3}-[a-z2-7]{8}`)

// catalog is what the names of a target's files say.
type catalog struct {
	// states has the backups that count, by ID.
	states map[string]client.BackupState
	// litter is the files of abandoned runs, and those that finished runs left behind.
	litter []string
}

// catalog lists the runs before the manifests: a run that finishes meanwhile is in one at least.
func (a *Archive) catalog(ctx context.Context) (catalog, error) {
	files := map[string]string{} // their IDs
	for _, folder := range []string{running.folder, manifests.folder} {
		names, err := a.list(ctx, folder)
		if err != nil {
			return catalog{}, err
		}
		for name := range names {
			files[folder+"/"+name] = idPrefix.FindString(name)
		}
	}
	c := catalog{states: map[string]client.BackupState{}}
	for file, id := range files {
		switch {
		case id == "" || file == abandoned.file(id):
		case files[abandoned.file(id)] != "":
			c.litter = append(c.litter, file)
		case file == manifests.file(id):
			c.states[id] = client.BackupComplete
		case file != running.file(id):
		case files[manifests.file(id)] != "":
			c.litter = append(c.litter, file)
		default:
			c.states[id] = client.BackupUnfinished
		}
	}
	return c, nil
}

func fileOf(id string, state client.BackupState) string {
	if state == client.BackupComplete {
		return manifests.file(id)
	}
	return running.file(id)
}

// Backups ranges over the backups in the target, the latest first. A complete one whose manifest
// is a [BadFile] comes as unreadable, an unfinished one with nothing but its ID. Any other error
// ends the range.
func (a *Archive) Backups(ctx context.Context) iter.Seq2[client.Backup, error] {
	return func(yield func(client.Backup, error) bool) {
		c, err := a.catalog(ctx)
		if err != nil {
			yield(client.Backup{}, err)
			return
		}
		for _, id := range slices.Backward(slices.Sorted(maps.Keys(c.states))) {
			state := c.states[id]
			b, err := a.describe(ctx, id, state)
			if errors.Is(err, ErrMissing) && state == client.BackupUnfinished { // it may have finished just now
				state = client.BackupComplete
				b, err = a.describe(ctx, id, state)
			}
			switch {
			case errors.Is(err, ErrMissing): // pruned just now
				continue
			case BadFile(err) && state == client.BackupComplete:
				b, err = client.Backup{ID: id, State: client.BackupUnreadable, Error: err.Error()}, nil
			case BadFile(err):
				b, err = client.Backup{ID: id, State: state}, nil
			}
			if !yield(b, err) || err != nil {
				return
			}
		}
	}
}

// List collects [Archive.Backups].
func (a *Archive) List(ctx context.Context) ([]client.Backup, error) {
	all := []client.Backup{}
	for b, err := range a.Backups(ctx) {
		if err != nil {
			return nil, err
		}
		all = append(all, b)
	}
	return all, nil
}

func (a *Archive) describe(ctx context.Context, id string, state client.BackupState) (b client.Backup, err error) {
	name := fileOf(id, state)
	text, err := a.readHead(ctx, name, usualHeadBytes)
	if err != nil {
		return b, err
	}
	if json.Unmarshal(text, &b) != nil || b.ID != id || b.State != state {
		return b, damaged(name, "its head is malformed")
	}
	return b, nil
}

// Manifest reads that of a backup which is complete or unfinished.
func (a *Archive) Manifest(ctx context.Context, id string, state client.BackupState) (*Manifest, error) {
	name := fileOf(id, state)
	first, second, err := a.read(ctx, name)
	if err != nil {
		return nil, err
	}
	var m Manifest
	var content manifestBody
	if err = errors.Join(json.Unmarshal(first, &m.Backup), json.Unmarshal(second, &content)); err == nil {
		m.Partitions, m.Epoch = content.Partitions, content.Epoch
		m.Registry, err = bucket.Decode(content.Registry)
	}
	if err != nil {
		return nil, damaged(name, err)
	}
	if slices.ContainsFunc(m.Parts(), func(p Part) bool { return strings.ContainsAny(p.Name, `/\`) }) {
		return nil, damaged(name, "it names a file outside the target")
	}
	return &m, nil
}

func (a *Archive) writeManifest(ctx context.Context, m Manifest, state client.BackupState) error {
	m.State, m.KeyID = state, a.keys[0].String()
	first, err := json.Marshal(m.Backup)
	if err != nil {
		return err
	}
	second, err := json.Marshal(manifestBody{m.Registry.Append(nil), m.Partitions, m.Epoch})
	if err != nil {
		return err
	}
	name := fileOf(m.ID, state)
	return a.put(ctx, name, a.seal(a.seal(nil, name, head, first), name, body, second))
}

// Begin announces a run, and returns the parts that it may inherit, by partition: those of the
// latest manifest of the same cluster, buckets and key that suits the caller, or nil. They stay
// until the run is finished or abandoned.
func (a *Archive) Begin(ctx context.Context, run client.Backup, suits func(id string) bool) ([][]Part, error) {
	if err := a.Checkpoint(ctx, Manifest{Backup: run}); err != nil {
		return nil, err
	}
	for b, err := range a.Backups(ctx) {
		if err != nil {
			return nil, err
		}
		if series(b) != series(run) || b.KeyID != a.keys[0].String() || b.StoredBytes == 0 || !suits(b.ID) {
			continue
		}
		if m, err := a.Manifest(ctx, b.ID, b.State); err == nil {
			return m.Partitions, nil
		} else if !BadFile(err) {
			return nil, err
		}
	}
	return nil, nil
}

// series is equal for backups that stand in for each other.
func series(b client.Backup) string { return fmt.Sprint(b.Cluster, b.Only) }

// Checkpoint records how far a run is, for another to build on. With an Error it says that the
// run has ended.
func (a *Archive) Checkpoint(ctx context.Context, m Manifest) error {
	return a.writeManifest(ctx, m, client.BackupUnfinished)
}

// Finish makes a run a complete backup, unless it was abandoned.
func (a *Archive) Finish(ctx context.Context, m Manifest) error {
	if err := a.writeManifest(ctx, m, client.BackupComplete); err != nil {
		return err
	}
	c, err := a.catalog(ctx)
	if err != nil {
		return err
	}
	if c.states[m.ID] != client.BackupComplete {
		return errors.New("a prune has given this run up: take another backup")
	}
	return a.remove(ctx, running.file(m.ID))
}
