package server

import (
	"context"
	"fmt"

	"starling/config"
	"starling/coordinator"
	"starling/coordinator/listing"
	"starling/gossip/state"
	"starling/server/backup"
	"starling/server/backup/archive"
	"starling/server/health/diagnosis"
	"starling/store/datatype/register"
)

func (n *Node) newBackups() *backup.Service {
	cfg := n.cfg
	var users backup.Users
	if n.guard.Certs() != nil {
		users = n.guard
	}

	return backup.New(backup.Options{
		Archive: archive.Config{
			Targets:           cfg.BackupTargets,
			KeyFile:           cfg.BackupKeyFile,
			S3Endpoint:        cfg.BackupS3Endpoint,
			S3Region:          cfg.BackupS3Region,
			S3CredentialsFile: cfg.BackupS3CredentialsFile,
			S3VirtualHost:     cfg.BackupS3VirtualHost,
			S3CAFile:          cfg.BackupS3CAFile,
			S3Encryption:      cfg.BackupS3SSE,
			S3StorageClass:    cfg.BackupS3StorageClass,
		},
		Schedule: backup.Schedule{
			Every:   cfg.BackupEvery,
			Keep:    cfg.BackupKeep,
			KeepFor: cfg.BackupKeepFor,
		},
		CreateError:    cfg.CheckBackupKey(),
		BytesPerSecond: cfg.BackupBytesPerSecond,
		Pressure:       n.pressure,
		Replica:        n.local,
		Peers:          n.transport,
		Membership:     members{n},
		Buckets:        bucketChanges{n},
		Registers:      registers{n},
		Links:          backupLinks{n},
		Users:          users,
		OldMembers:     func() []string { return n.gossip.Load().Map().MembersLacking(state.BackupInstants) },
		Cluster:        func() string { return fmt.Sprintf("%x", n.store.Meta().Identity().Cluster) },
		PeerName:       n.peerName,
		Now:            n.clock.Now,
		AwaitTime:      n.clock.Await,
		Logger:         n.log,
	})
}

// LossesAcceptedAfter implements [backup.Membership].
func (m members) LossesAcceptedAfter(epoch uint64) []state.AcceptedLoss {
	return m.n.gossip.Load().Map().LossesAcceptedAfter(epoch)
}

// registers implements [backup.Registers].
type registers struct{ n *Node }

func (r registers) Decide(ctx context.Context, bucket, key string, c register.Change) (register.Outcome, error) {
	d, err := r.n.coord.Decide(ctx, bucket, key, c)
	return d.Outcome, err
}

func (r registers) Empty(ctx context.Context, bucket string) (bool, error) {
	return listing.IsBucketEmpty(ctx, r.n.lister.List, bucket, coordinator.LevelQuorum)
}

func (r registers) ExpiringKeys(ctx context.Context, bucket, after string) (keys []string, next string, err error) {
	page, err := r.n.lister.List(ctx, listing.Request{
		Bucket:      bucket,
		After:       after,
		Limit:       listing.MaxLimit,
		Consistency: coordinator.Consistency{Level: coordinator.LevelQuorum},
	})

	for _, e := range page.Entries {
		if e.Object.Siblings[0].ExpiresMS != 0 {
			keys = append(keys, e.Ref.Key)
		}
	}

	if page.More {
		next = page.Next
	}
	return keys, next, err
}

func (r registers) EpochAbove(epoch uint64) error { return r.n.nextEpoch(epoch) }

// checkBackupKey returns an error if a secure node has backup targets, but no usable key file.
func checkBackupKey(cfg config.Config) error {
	if cfg.NeedsBackupKey() {
		if err := archive.CheckKeyFile(cfg.BackupKeyFile); err != nil {
			return fmt.Errorf("backup_key_file cannot be used: %w", err)
		}
	}
	return cfg.CheckBackupKey()
}

func (n *Node) sampleBackups(s *diagnosis.Sample) {
	h := n.backups.Health()
	s.BackupMaxAge = n.cfg.BackupMaxAge
	// An unusable key file makes the service fail, so the file is read only then.
	s.LacksBackupKey = n.cfg.CheckBackupKey() != nil ||
		(h.Err != nil || h.Obstacle != nil) && checkBackupKey(n.cfg) != nil
	if !h.Last.IsZero() {
		s.BackupAge = max(n.clock.Now().Sub(h.Last), 1)
	}
	if h.Err != nil {
		s.BackupError = h.Err.Error()
	}
	if h.Obstacle != nil {
		s.BackupObstacle = h.Obstacle.Error()
	}
}
