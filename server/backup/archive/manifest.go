package archive

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"starling/client/admin"
	"starling/store/bucket"
)

// Manifest describes the contents of a complete backup, or the progress of an unfinished one.
type Manifest struct {
	admin.Backup
	// Registry has the properties and incarnations of the buckets.
	Registry bucket.Registry
	// Partitions holds the parts of each partition of the cluster.
	Partitions [][]Part
	// BeganEpoch and Epoch are the epochs of the cluster map when the backup began and completed.
	BeganEpoch, Epoch uint64
	// Doubts marks the keys that may be outdated or missing.
	Doubts Doubts
	// Users and Credentials are opaque. Credentials is stored only if the archive has an encryption
	// key, and is returned only if it was encrypted.
	Users, Credentials []byte

	old *oldBackup // nil unless an earlier release wrote the manifest
}

// Parts returns the parts of all partitions.
func (m *Manifest) Parts() []Part { return slices.Concat(m.Partitions...) }

// manifestBody is the second section of a manifest. The first is its [admin.Backup].
type manifestBody struct {
	// Format repeats the format of the section, because encryption does not authenticate the
	// section's header. Not every manifest has it.
	Format     uint8    `json:"format,omitempty"`
	Registry   []byte   `json:"registry"`
	Partitions [][]Part `json:"partitions"`
	BeganEpoch uint64   `json:"began_epoch,omitempty"`
	Epoch      uint64   `json:"epoch,omitempty"`
	Doubts     Doubts   `json:"doubts,omitzero"`
	Users      []byte   `json:"users,omitempty"`
	// Credentials is a sealed section.
	Credentials []byte `json:"credentials,omitempty"`
}

// usualHeadBytes is large enough for the head section of a manifest with hundreds of buckets.
const usualHeadBytes = 8 << 10

// idTime is the layout of the time with which an ID begins.
const idTime = "20060102T150405.000"

// NewID returns a unique ID for a run that starts at time now.
func NewID(now time.Time) string {
	return now.UTC().Format(idTime) + "-" + strings.ToLower(rand.Text()[:8])
}

// AgeKey returns a string that orders backups by their instants. A backup without one counts from
// the time in its ID, which is known even if its manifest is unreadable.
func AgeKey(b admin.Backup) string {
	if b.Instant.IsZero() {
		return b.ID
	}
	return b.Instant.UTC().Format(idTime)
}

func fileOf(id string, state admin.BackupState) string {
	if state == admin.BackupUnfinished {
		return running.file(id)
	}
	return manifests.file(id)
}

// Backups returns an iterator over the backups in the target, newest first. A finished backup is
// reported as damaged if one of its files is marked, and otherwise as unreadable if its manifest
// fails with an [IsBadFile] error. An unfinished backup with such an error is reported with only
// its ID and state. Any other error stops the iteration.
func (a *Archive) Backups(ctx context.Context) iter.Seq2[admin.Backup, error] {
	return func(yield func(admin.Backup, error) bool) {
		c, err := a.catalog(ctx, limitedLookups)
		if err != nil {
			yield(admin.Backup{}, err)
			return
		}

		inspect := func(id string) (admin.Backup, error) { return a.inspect(ctx, c, id) }
		for b, err := range a.readEach(c.ids(), inspect) {
			if errors.Is(err, ErrMissing) { // The backup was just pruned.
				continue
			}
			b.Unlisted = slices.Contains(c.unlisted, b.ID)
			if !yield(b, err) || err != nil {
				return
			}
		}
	}
}

// inspect describes one backup in c. Of the [IsBadFile] errors, it returns only ErrMissing.
func (a *Archive) inspect(ctx context.Context, c catalog, id string) (admin.Backup, error) {
	if c.states[id] == admin.BackupUnfinished {
		switch b, err := a.describe(ctx, id, admin.BackupUnfinished); {
		case errors.Is(err, ErrMissing): // The run may have just finished.
		case IsBadFile(err):
			return admin.Backup{ID: id, State: admin.BackupUnfinished}, nil
		default:
			return b, err
		}
	}

	b, err := a.describe(ctx, id, admin.BackupComplete)
	if err == nil {
		b.Error, err = a.findMarkedFiles(ctx, c, id)
		if b.Error != "" {
			b.State = admin.BackupDamaged
		}
	}

	switch {
	case !IsBadFile(err) || errors.Is(err, ErrMissing):
		return b, err
	case c.damaged[id]:
		return admin.Backup{ID: id, State: admin.BackupDamaged, Error: err.Error()}, nil
	}

	return admin.Backup{ID: id, State: admin.BackupUnreadable, Error: err.Error()}, nil
}

// List returns the results of [Archive.Backups] as a slice.
func (a *Archive) List(ctx context.Context) ([]admin.Backup, error) {
	all := []admin.Backup{}
	for b, err := range a.Backups(ctx) {
		if err != nil {
			return nil, err
		}
		all = append(all, b)
	}
	return all, nil
}

func (a *Archive) describe(ctx context.Context, id string, state admin.BackupState) (b admin.Backup, err error) {
	name := fileOf(id, state)
	text, err := a.readHead(ctx, name, usualHeadBytes)
	if err != nil {
		return b, err
	}
	if json.Unmarshal(text, &b) != nil || b.ID != id || b.State != state {
		return b, damagedError(name, "malformed head section")
	}

	return b, nil
}

// Manifest reads the manifest of a complete or unfinished backup.
func (a *Archive) Manifest(ctx context.Context, id string, state admin.BackupState) (*Manifest, error) {
	name := fileOf(id, state)
	f, err := a.read(ctx, name)
	if err != nil {
		return nil, err
	}

	var m Manifest
	var content manifestBody
	if err := errors.Join(json.Unmarshal(f.head, &m.Backup), json.Unmarshal(f.body, &content)); err != nil {
		return nil, damagedError(name, err)
	}
	if content.Format != 0 && content.Format != f.format {
		return nil, wrongFormatError(name, f.format, content.Format)
	}

	m.Partitions = content.Partitions
	m.BeganEpoch = cmp.Or(content.BeganEpoch, content.Epoch) // Not every manifest has both.
	m.Epoch = content.Epoch
	m.Doubts = content.Doubts
	m.Users = content.Users

	if f.format != format {
		if err := m.convert(f.format, content.Registry); err != nil {
			return nil, unconvertibleError(name, err)
		}
	} else if m.Registry, err = bucket.Decode(content.Registry); err != nil {
		return nil, damagedError(name, err)
	}

	if m.Credentials, err = a.unsealCredentials(name, content.Credentials); err != nil {
		return nil, err
	}
	if slices.ContainsFunc(m.Parts(), func(p Part) bool { return strings.ContainsAny(p.Name, `/\`) }) {
		return nil, damagedError(name, "it references a file outside the target")
	}

	return &m, nil
}

func (a *Archive) writeManifest(ctx context.Context, m Manifest, state admin.BackupState) error {
	m.State, m.KeyID = state, a.keys[0].String()
	first, err := json.Marshal(m.Backup)
	if err != nil {
		return err
	}

	name := fileOf(m.ID, state)
	second, err := json.Marshal(manifestBody{
		Format:      format,
		Registry:    m.Registry.Append(nil),
		Partitions:  m.Partitions,
		BeganEpoch:  m.BeganEpoch,
		Epoch:       m.Epoch,
		Doubts:      m.Doubts,
		Users:       m.Users,
		Credentials: a.sealCredentials(name, m.Credentials),
	})
	if err != nil {
		return err
	}

	return a.put(ctx, name, a.seal(a.seal(nil, name, head, first), name, body, second))
}

// Begin registers a new run and returns the parts that it may reuse, by partition. They come from
// the latest manifest that has the same cluster, buckets and encryption key and for which canReuse
// returns true. The result is nil if there is no such manifest, or if it has an earlier format. The
// parts are not deleted until the run is finished or abandoned, but they may be damaged; see
// [Inventory.Check]. Begin fails with [ErrIncompleteListing] if a prune would not see this run or
// another backup.
func (a *Archive) Begin(ctx context.Context, run admin.Backup, canReuse func(id string) bool) ([][]Part, error) {
	if err := a.Checkpoint(ctx, Manifest{Backup: run}); err != nil {
		return nil, err
	}
	if _, err := a.updateIndex(ctx, run.ID); err != nil {
		return nil, err
	}

	for b, err := range a.Backups(ctx) {
		if err != nil {
			return nil, err
		}
		if seriesKey(b) != seriesKey(run) || b.KeyID != a.keys[0].String() || b.StoredBytes == 0 || !canReuse(b.ID) {
			continue
		}

		switch m, err := a.Manifest(ctx, b.ID, b.State); {
		case IsBadFile(err):
		case err != nil || m.old != nil:
			return nil, err
		default:
			return m.Partitions, nil
		}
	}

	return nil, nil
}

// seriesKey returns a key that is equal for backups of the same cluster and set of buckets.
func seriesKey(b admin.Backup) string { return fmt.Sprint(b.Cluster, b.SelectedBuckets) }

// Checkpoint saves the progress of a run, so that a later run can reuse it. If m.Error is set, it
// also records that the run has ended.
func (a *Archive) Checkpoint(ctx context.Context, m Manifest) error {
	return a.writeManifest(ctx, m, admin.BackupUnfinished)
}

// Finish marks a run as a complete backup. It fails if a prune has abandoned the run, if the
// storage does not list the manifest or return it intact, or if one of the parts has been marked as
// damaged.
func (a *Archive) Finish(ctx context.Context, m Manifest) error {
	if err := a.writeManifest(ctx, m, admin.BackupComplete); err != nil {
		return err
	}

	// Best effort: the credentials may not allow deleting. A leftover file is ignored next to the
	// manifest, and the next prune removes it.
	_ = attempt(ctx, func(ctx context.Context) error { return a.storage.remove(ctx, running.file(m.ID)) })

	c, err := a.updateIndex(ctx, m.ID)
	if err != nil {
		return err
	}
	if c.states[m.ID] != admin.BackupComplete {
		return errors.New("this backup was pruned before it finished; take another backup")
	}

	_, err = a.Manifest(ctx, m.ID, admin.BackupComplete)
	if errors.Is(err, ErrDamaged) { // Read it again, because a proxy may have sent something else.
		_, err = a.Manifest(ctx, m.ID, admin.BackupComplete)
	}
	if err != nil {
		if errors.Is(err, ErrDamaged) {
			err = errors.Join(err, a.MarkDamaged(ctx, m.ID, err))
		}
		return err
	}
	if slices.ContainsFunc(m.Parts(), func(p Part) bool { return c.damaged[p.Name] }) {
		return errors.New(
			"a part of this backup was found to be damaged while the backup ran; take another backup")
	}

	return nil
}
