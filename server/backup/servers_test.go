//go:build s3

package backup

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"starling/client/admin"
	"starling/internal/skiptest"
	"starling/internal/waittest"
)

// realServer describes how to start an S3 server, and which features it has.
type realServer struct {
	program, condaPackage string
	// command returns the arguments, given a function that returns the server's i-th port. Port 0
	// is for S3. The working directory is empty except for the folder "data".
	command func(t *testing.T, dir string, port func(i int) int) []string
	// setUp lists the commands that create the credentials after the server has started.
	setUp []string
	// hasLocks reports whether the server implements versioning and object lock.
	hasLocks bool
	// encryption is the phrase with which a backup reports on backup_s3_sse, if any.
	encryption string
}

var realServers = []realServer{
	{
		program:      "minio",
		condaPackage: "minio-server",
		hasLocks:     true,
		encryption:   "may not support backup_s3_sse",
		command: func(_ *testing.T, _ string, port func(int) int) []string {
			return strings.Fields(fmt.Sprintf("server --certs-dir certs --address 127.0.0.1:%d data", port(0)))
		},
	},
	{
		program:      "weed",
		condaPackage: "seaweedfs",
		hasLocks:     true,
		command: func(_ *testing.T, _ string, port func(int) int) []string {
			args := strings.Fields(
				`server -dir=data -ip=127.0.0.1 -ip.bind=127.0.0.1 -s3 -s3.port.iceberg=0 -master.telemetry=false
				-master.volumeSizeLimitMB=64 -volume.max=200 -filer.localSocket=filer.sock -s3.localSocket=s3.sock`,
			)
			for i, service := range []string{"s3", "master", "volume", "filer"} {
				args = append(args, fmt.Sprintf("-%s.port=%d", service, port(2*i)),
					fmt.Sprintf("-%s.port.grpc=%d", service, port(2*i+1)))
			}
			return args
		},
	},
	{
		program:      "garage",
		condaPackage: "garage",
		encryption:   "may have ignored it",
		command: func(t *testing.T, dir string, port func(int) int) []string {
			config := fmt.Sprintf(`metadata_dir = "meta"
				data_dir = "data"
				replication_factor = 1
				compression_level = "none"
				rpc_bind_addr = "127.0.0.1:%d"
				rpc_public_addr = "127.0.0.1:%[1]d"
				rpc_secret = "%s"
				s3_api = { s3_region = "us-east-1", api_bind_addr = "127.0.0.1:%d" }`, port(1), secretKey, port(0))

			if err := os.WriteFile(filepath.Join(dir, "garage.toml"), []byte(config), 0o600); err != nil {
				t.Fatal(err)
			}
			return []string{"server"}
		},
		setUp: []string{
			`garage layout assign -z zone -c 1G "$(garage node id -q | cut -d @ -f 1)"`,
			"garage layout apply --version 1",
			"garage key import --yes " + accessKey + " " + secretKey,
			"garage key allow --create-bucket " + accessKey,
		},
	},
	// rclone returns the header for server-side encryption as it was sent, without encrypting
	// anything.
	{
		program:      "rclone",
		condaPackage: "rclone",
		command: func(_ *testing.T, _ string, port func(int) int) []string {
			return strings.Fields(fmt.Sprintf("serve s3 --addr 127.0.0.1:%d --auth-key %s,%s data",
				port(0), accessKey, secretKey))
		},
	},
}

// runningServer is a started realServer.
type runningServer struct {
	*minio.Client
	dir string
}

func freePort(t *testing.T) int {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	return l.Addr().(*net.TCPAddr).Port
}

func (r realServer) start(t *testing.T) runningServer {
	if _, err := exec.LookPath(r.program); err != nil {
		skiptest.Missing(t, "%s (conda-forge: %s)", r.program, r.condaPackage)
	}

	dir := t.TempDir()
	ports := map[int]int{}
	port := func(i int) int {
		if ports[i] == 0 {
			ports[i] = freePort(t)
		}
		return ports[i]
	}

	command := func(program string, args ...string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), program, args...)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "AWS_ACCESS_KEY_ID="+accessKey, "AWS_SECRET_ACCESS_KEY="+secretKey,
			"MINIO_ROOT_USER="+accessKey, "MINIO_ROOT_PASSWORD="+secretKey,
			"MINIO_BROWSER=off", "MINIO_UPDATE=off", "GARAGE_CONFIG_FILE=garage.toml")
		return cmd
	}

	server := command(r.program, r.command(t, dir, port)...)
	c, err := minio.New(fmt.Sprint("127.0.0.1:", port(0)), &minio.Options{
		Creds:      credentials.NewStaticV4(accessKey, secretKey, ""),
		Region:     "us-east-1",
		MaxRetries: 1,
	})

	for _, err := range []error{err, os.Mkdir(filepath.Join(dir, "data"), 0o700), server.Start()} {
		if err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() { _ = server.Wait() }) // The end of the test's context kills the server.

	for _, line := range r.setUp {
		waittest.Eventually(t, line, func() bool { return command("sh", "-c", line).Run() == nil })
	}

	s := runningServer{c, dir}
	waittest.Eventually(t, "the server stores objects", func() bool {
		// The bucket may exist after an earlier attempt.
		_ = c.MakeBucket(t.Context(), "ready", minio.MakeBucketOptions{})
		return s.put(t.Context(), "ready", "ready") == nil
	})

	return s
}

func (r runningServer) put(ctx context.Context, bucket, key string) error {
	_, err := r.PutObject(ctx, bucket, key, strings.NewReader("x"), 1,
		minio.PutObjectOptions{DisableContentSha256: true})
	return err
}

// run runs a subtest with a new cluster, and a new bucket of the same name.
func (r runningServer) run(t *testing.T, bucket string, o minio.MakeBucketOptions, test func(s *site, bucket string)) {
	t.Run(bucket, func(t *testing.T) {
		s := newSite(newWorld(t), r.EndpointURL().String(), "s3://"+bucket+"/prefix")
		s.must(nil, r.MakeBucket(t.Context(), bucket, o))
		test(s, bucket)
	})
}

// flipBit changes text in the files on the server's disk, and returns the number of changed files.
func (r runningServer) flipBit(text string) (changed int, err error) {
	err = filepath.WalkDir(filepath.Join(r.dir, "data"), func(path string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return nil // The server may be moving its files.
		}

		content, _ := os.ReadFile(path)
		at := bytes.Index(content, []byte(text))
		if at < 0 {
			return nil
		}

		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		defer f.Close()

		changed++
		_, err = f.WriteAt([]byte{content[at] ^ 1}, int64(at))
		return err
	})

	return changed, err
}

// TestRealServers checks that real servers behave as fakeS3 assumes. docs/operate/backup-s3.md
// lists the versions with which it has passed.
func TestRealServers(t *testing.T) {
	for _, server := range realServers {
		t.Run(server.program, func(t *testing.T) {
			r := server.start(t)
			plain := minio.MakeBucketOptions{}
			r.run(t, "life-cycle", plain, func(s *site, _ string) {
				s.config.S3StorageClass = "REDUCED_REDUNDANCY"
				s.backUp(full)
				s.backUp(full)
				s.backUp(incremental)
				if job := s.succeeds(keepOne); job.FreedBytes == 0 || len(job.Notes) > 0 {
					s.t.Errorf("got %+v", job)
				}
				s.succeeds(verifyAll)
				s.expectRestores(3)
			})

			r.run(t, "encryption", plain, func(s *site, _ string) {
				s.config.S3Encryption = "AES256"
				s.addKey("value")
				job := s.try(full, false)
				report := fmt.Sprint(job.Error, job.Notes)
				if !strings.Contains(report, server.encryption) || server.encryption == "" && report != "[]" {
					s.t.Errorf("got %+v, want %q", job, server.encryption)
				}
			})

			r.run(t, "bit-rot", plain, r.testBitRot)
			r.run(t, "stray-object", plain, r.testStrayObject)
			if server.hasLocks {
				r.run(t, "object-lock", minio.MakeBucketOptions{ObjectLocking: true}, r.testObjectLock)
				r.run(t, "delete-markers", plain, r.testDeleteMarkers)
			}
		})
	}
}

func (r runningServer) testBitRot(s *site, _ string) {
	s.backUp(full)
	value := make([]byte, 900<<10) // Random bytes are stored without compression.
	_, _ = rand.Read(value)
	s.addKey(string(value))
	id := s.succeeds(incremental).Backup
	if changed, err := r.flipBit(string(value[800<<10:][:32])); changed == 0 || err != nil {
		s.t.Fatalf("changed %d files: %v", changed, err)
	}

	s.t.Log(s.fails(verifyAll, partOf(id)).Notes[0])
	s.succeeds(keepOne)
	s.expectStates("complete damaged")

	s.succeeds(incremental, "backed up again")
	s.expectRestores(2)
}

// Servers reject an object with the name of a folder, accept it, or let it hide the folder.
func (r runningServer) testStrayObject(s *site, bucket string) {
	s.backUp(full)
	s.backUp(incremental)
	s.t.Log("put:", r.put(s.t.Context(), bucket, "prefix/backups"))
	s.t.Log("prune:", s.try(keepOne, false).Error)
	s.expectRestores(2)
}

func (r runningServer) testObjectLock(s *site, bucket string) {
	ctx := s.t.Context()
	lockedUntil := func(name string) time.Time {
		_, until, err := r.GetObjectRetention(ctx, bucket, "prefix/"+name, "")
		s.must(until, err)
		return *until
	}

	var ids []string
	for _, days := range []uint{1, 30, 2} {
		s.must(nil, r.SetObjectLockConfig(ctx, bucket, new(minio.Compliance), &days, new(minio.Days)))
		s.addKey("value")
		job := s.succeeds(incremental)
		ids = append(ids, job.Backup)
		for _, id := range ids {
			part := lockedUntil(partOf(id))
			manifest := lockedUntil(manifestOf(job.Backup))
			if part.Before(manifest) || len(job.Notes) > 0 {
				s.t.Errorf("a part is locked until %v, and the manifest until %v: %+v", part, manifest, job)
			}
		}
	}

	s.backUp(full)
	s.succeeds(keepOne, "old versions")
	s.expectRestores(4)
}

// The markers are what more than a page of deleted files leaves in each folder.
func (r runningServer) testDeleteMarkers(s *site, bucket string) {
	ctx := s.t.Context()
	s.must(nil, r.EnableVersioning(ctx, bucket))
	first := s.backUp(full)

	for _, folder := range []string{"parts", "backups", "runs"} {
		s.must(nil, runConcurrently(ctx, 1024, func(ctx context.Context, i int) error {
			return r.RemoveObject(ctx, bucket,
				fmt.Sprintf("prefix/%s/20200101T000000.000-aaaaaaaa-%d", folder, i), minio.RemoveObjectOptions{})
		}))
	}

	if job := s.succeeds(incremental); job.Keys > 0 {
		s.t.Errorf("want the part reused: %+v", job)
	}

	s.backUp(full)
	s.succeeds(keepOne, "old versions")
	if _, err := r.StatObject(ctx, bucket, "prefix/"+partOf(first), minio.StatObjectOptions{}); err == nil {
		s.t.Error("the prune has not deleted the first part")
	}
	s.expectStates(string(admin.BackupComplete))
	s.expectRestores(2)
}
