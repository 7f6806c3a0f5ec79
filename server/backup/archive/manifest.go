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

// Manifest describes the contents of a complete backup, or the progress of an unfinished one.
type Manifest struct {
	client.Backup
	// Registry has the properties and incarnations of the buckets.
	Registry bucket.Registry
	// Partitions holds the parts of each partition of the cluster.
	Partitions [][]Part
	// Epoch is the epoch of the cluster map when the backup completed. It is 0 in backups from
	// earlier builds.
	Epoch uint64
}

// Parts returns the parts of all partitions.
func (m *Manifest) Parts() []Part { return slices.Concat(m.Partitions...) }

// manifestBody is the second section of a manifest. The first is its [client.Backup].
type manifestBody struct {
	Registry   []byte   `json:"registry"`
	Partitions [][]Part `json:"partitions"`
	Epoch      uint64   `json:"epoch,omitempty"`
}

// usualHeadBytes is large enough for the head section of a manifest with hundreds of buckets.
const usualHeadBytes = 8 << 10

// idTime is the layout of the time with which an ID begins.
const idTime = "20060102T150405.000"

// NewID returns a unique ID for a run that starts at time now.
func NewID(now time.Time) string {
	return now.UTC().Format(idTime) + "-" + strings.ToLower(rand.Text()[:8])
}

// idPrefix matches the run ID at the start of a file name. Files without it are never touched.
var idPrefix = regexp.MustCompile(`^\d{8}T\d{6}\.\d{3}-[a-z2-7]{8}`)

// catalog is the state of a target, as derived from its file names.
type catalog struct {
	// states maps the ID of each backup that has not been abandoned to its state.
	states map[string]client.BackupState
	// leftovers lists the files of abandoned runs, and the files that finished runs failed to
	// remove.
	leftovers []string
}

// catalog lists the target's backups. It lists runs before manifests, so that a run that finishes
// concurrently appears in at least one of the listings.
func (a *Archive) catalog(ctx context.Context) (catalog, error) {
	files := map[string]string{} // Maps each file name to its run ID.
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
			c.leftovers = append(c.leftovers, file)
		case file == manifests.file(id):
			c.states[id] = client.BackupComplete
		case file != running.file(id):
		case files[manifests.file(id)] != "":
			c.leftovers = append(c.leftovers, file)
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

// Backups returns an iterator over the backups in the target, newest first. If a manifest fails
// with an [IsBadFile] error, a complete backup is reported as unreadable, and an unfinished backup
// is reported with only its ID and state. Any other error stops the iteration.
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
			if errors.Is(err, ErrMissing) && state == client.BackupUnfinished { // The run may have just finished.
				state = client.BackupComplete
				b, err = a.describe(ctx, id, state)
			}
			switch {
			case errors.Is(err, ErrMissing): // The backup was just pruned.
				continue
			case IsBadFile(err) && state == client.BackupComplete:
				b, err = client.Backup{ID: id, State: client.BackupUnreadable, Error: err.Error()}, nil
			case IsBadFile(err):
				b, err = client.Backup{ID: id, State: state}, nil
			}
			if !yield(b, err) || err != nil {
				return
			}
		}
	}
}

// List returns the results of [Archive.Backups] as a slice.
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
		return b, damaged(name, "malformed head section")
	}
	return b, nil
}

// Manifest reads the manifest of a complete or unfinished backup.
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
		return nil, damaged(name, "it references a file outside the target")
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

// Begin registers a new run and returns the parts that it may reuse, by partition. They come from
// the latest manifest that has the same cluster, buckets and encryption key and for which canReuse
// returns true. The result is nil if there is no such manifest. The parts are not deleted until the
// run is finished or abandoned.
func (a *Archive) Begin(ctx context.Context, run client.Backup, canReuse func(id string) bool) ([][]Part, error) {
	if err := a.Checkpoint(ctx, Manifest{Backup: run}); err != nil {
		return nil, err
	}
	for b, err := range a.Backups(ctx) {
		if err != nil {
			return nil, err
		}
		if seriesKey(b) != seriesKey(run) || b.KeyID != a.keys[0].String() || b.StoredBytes == 0 || !canReuse(b.ID) {
			continue
		}
		if m, err := a.Manifest(ctx, b.ID, b.State); err == nil {
			return m.Partitions, nil
		} else if !IsBadFile(err) {
			return nil, err
		}
	}
	return nil, nil
}

// seriesKey returns a key that is equal for backups of the same cluster and set of buckets.
func seriesKey(b client.Backup) string { return fmt.Sprint(b.Cluster, b.Only) }

// Checkpoint saves the progress of a run, so that a later run can reuse it. If m.Error is set, it
// also records that the run has ended.
func (a *Archive) Checkpoint(ctx context.Context, m Manifest) error {
	return a.writeManifest(ctx, m, client.BackupUnfinished)
}

// Finish marks a run as a complete backup. It fails if a prune has abandoned the run.
func (a *Archive) Finish(ctx context.Context, m Manifest) error {
	if err := a.writeManifest(ctx, m, client.BackupComplete); err != nil {
		return err
	}
	c, err := a.catalog(ctx)
	if err != nil {
		return err
	}
	if c.states[m.ID] != client.BackupComplete {
		return errors.New("this backup was pruned before it finished; take another backup")
	}
	return a.remove(ctx, running.file(m.ID))
}
