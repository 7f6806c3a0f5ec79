package backup

import (
	"context"
	"errors"
	"io/fs"
	"time"

	"starling/client/admin"
	"starling/server/backup/archive"
)

// lockMargin is how much longer than the latest checkpoint the parts are locked. The manifest is
// written afterwards, and its lock must not outlast the locks of its parts.
const lockMargin = time.Hour

// protect extends the object lock of all parts to the lock that the manifest will get. Without
// that, an inherited part would be protected only for one retention period after it was first
// written.
//
// A backup that is less protected than intended is better than none, so protect reports what it
// cannot do as a note. It fails only if the storage is unavailable or the job ends.
func (br *backupRun) protect(ctx context.Context, parts []archive.Part) error {
	p, err := br.archive.Protection(ctx, br.runID)
	if errors.Is(err, fs.ErrNotExist) { // A prune has abandoned the run, which Finish reports.
		return nil
	} else if err != nil {
		return err
	}

	if p.IsEncryptionIgnored {
		br.addNote(
			"The server did not confirm the encryption that backup_s3_sse requests, and may have ignored it. " +
				"Use backup_key_file to encrypt backups on any server.")
	}
	if p.IsLockHidden {
		br.addNote(
			"The bucket has a default retention, but the object lock of its files cannot be read. Reused files may " +
				"be unlocked before this backup is. Allow s3:GetObjectRetention and s3:PutObjectRetention.")
	}
	if p.Lock.Until.IsZero() {
		return nil
	}

	// Truncate the time to whole seconds, because S3 implementations store it with different
	// precision.
	p.Lock.Until = p.Lock.Until.Add(lockMargin).Truncate(time.Second)
	br.update(func(s *admin.BackupJob) { s.Total += len(parts) })

	err = br.runSteps(ctx, len(parts), func(ctx context.Context, i int) error {
		return br.archive.ExtendLock(ctx, parts[i], p.Lock, i == 0)
	})
	if err != nil && ctx.Err() == nil && !errors.Is(err, archive.ErrUnavailable) {
		br.addNote(
			"The object lock of reused files could not be extended, so they may be unlocked before this backup is "+
				"(%v). Allow s3:PutObjectRetention, or take backups with --full.",
			err)
		return nil
	}

	return err
}
