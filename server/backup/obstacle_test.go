package backup

import (
	"os"
	"path/filepath"
	"testing"

	"starling/client/admin"
	"starling/server/backup/archive"
)

// A node reports an obstacle exactly if it would reject a backup, and writes nothing to find out.
func TestObstacleAgreesWithCreate(t *testing.T) {
	for name, tc := range map[string]struct {
		change     func(c *archive.Config, dir string)
		isPossible bool
	}{
		"usable target":     {func(*archive.Config, string) {}, true},
		"missing directory": {func(c *archive.Config, dir string) { c.Targets[0] = filepath.Join(dir, "a") }, false},
		"missing key file":  {func(c *archive.Config, dir string) { c.KeyFile = filepath.Join(dir, "key") }, false},
		"missing credentials": {func(c *archive.Config, dir string) {
			c.Targets[0], c.S3CredentialsFile = "s3://bucket", filepath.Join(dir, "credentials")
		}, false},
		"usable second target": {func(c *archive.Config, dir string) {
			c.Targets = []string{filepath.Join(dir, "a"), dir}
		}, true},
	} {
		withFakeS3(t, name, func(s *site) {
			s.addKey("value")
			dir := s.t.TempDir()
			s.config.Targets = []string{dir}
			tc.change(s.config, dir)

			obstacle := s.runner.findObstacle(s.t.Context())
			if files, err := os.ReadDir(dir); err != nil || len(files) > 0 {
				s.t.Errorf("the check left %v in the target: %v", files, err)
			}

			s.config.Targets = s.config.Targets[len(s.config.Targets)-1:]
			job := s.try(full, false)
			if (obstacle == nil) != tc.isPossible || (job.State == admin.JobDone) != tc.isPossible {
				s.t.Errorf("the obstacle is %v, and a backup ends as %+v", obstacle, job)
			}
		})
	}
}
