package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"

	"starling/client"
	"starling/client/admin"
	"starling/lab"
	"starling/tools/harness"
)

const (
	backupPage = "docs/operate/backup.md"
	// pageTarget is the target in the page's commands.
	pageTarget = "s3://acme/starling"
	drillNodes = 3
)

// disaster destroys a secure cluster under load and one file of its newest backup, recovers with
// the commands of the backup guide, and compares the result with the applications' own record.
func disaster(b *harness.Bench, f *flag.FlagSet) func(context.Context) error {
	keys := f.Int("keys", 2000, "keys in each of the five buckets")
	d := &drill{Bench: b, s3: defineS3Server(f)}
	return func(ctx context.Context) error {
		defer d.s3.kill()
		defer d.killNodes()

		if err := d.setUp(ctx); err != nil {
			return err
		}

		app, err := d.startApplication(ctx, *keys)
		if err != nil {
			return err
		}

		newest, err := d.loseCluster(ctx, app)
		if err != nil {
			return err
		}
		if err := d.loseFile(ctx, newest); err != nil {
			return err
		}
		if err := d.startCluster(ctx); err != nil {
			return err
		}

		// A restore that skips the damaged backup must exit with 1, as the page says.
		restore := restoreCommand.ReplaceAllString(d.page.restore, `code=0; $0 || code=$$?; test $$code = 1`)
		if err := d.run(ctx, restore); err != nil {
			return err
		}

		return d.checkRecovery(ctx, app, newest)
	}
}

// drillPage holds the code blocks of the backup guide that the drill uses.
type drillPage struct{ createKey, settings, issueCerts, serve, connect, restore string }

var restoreCommand = regexp.MustCompile(`(?m)^starling restore .*`)

var codeBlock = regexp.MustCompile("(?ms)^```[a-z]+\n(.*?)^```")

// parseDrillPage returns the blocks of two sections of the page. It fails if a section has more or
// fewer blocks than the drill uses, so that no step of the page goes untested.
func parseDrillPage(text string) (p drillPage, err error) {
	blocksByHeading := map[string][]*string{
		"Encrypting backups":                    {&p.createKey},
		"Recovering from the loss of a cluster": {&p.settings, &p.issueCerts, &p.serve, &p.connect, &p.restore},
	}
	for heading, blocks := range blocksByHeading {
		_, section, _ := strings.Cut(text, "## "+heading+"\n")
		section, _, _ = strings.Cut(section, "\n##")
		found := codeBlock.FindAllStringSubmatch(section, -1)
		if len(found) != len(blocks) {
			return p, fmt.Errorf("%s: section %q has %d code blocks, but the drill runs %d",
				backupPage, heading, len(found), len(blocks))
		}

		for i, block := range blocks {
			*block = found[i][1]
		}
	}

	return p, nil
}

// drill runs the page's commands in the directory home, which stands for all machines.
type drill struct {
	*harness.Bench
	s3    *s3Server
	page  drillPage
	env   []string
	nodes []*exec.Cmd
	admin *client.Client
}

func (d *drill) setUp(ctx context.Context) error {
	text, err := os.ReadFile(backupPage)
	if err != nil {
		return err
	}

	// The page's servers become loopback addresses, and its ports those from d.Base on.
	local := strings.NewReplacer(pageTarget, s3Target, "10.0.0.", "127.0.0.",
		":4700", fmt.Sprint(":", d.Base), ":4701", fmt.Sprint(":", d.Base+1), ":4702", fmt.Sprint(":", d.Base+2))
	if d.page, err = parseDrillPage(local.Replace(string(text))); err != nil {
		return err
	}

	s3Settings, err := d.s3.setUp(ctx, d.Bench)
	if err != nil {
		return err
	}

	bin, err := filepath.Abs("bin")
	d.env = append(s3Settings, "PATH="+bin+string(os.PathListSeparator)+os.Getenv("PATH"), "STARLING_PARTITIONS=64")
	writeErr := os.WriteFile(filepath.Join(d.Home, "starling.yaml"), []byte(d.page.settings), 0o600)
	if err := errors.Join(err, writeErr); err != nil {
		return err
	}

	if err := d.run(ctx, "starling cert ca\n"+d.page.createKey); err != nil {
		return err
	}
	if err := d.startCluster(ctx, "STARLING_BACKUP_EVERY=15s"); err != nil {
		return err
	}

	d.admin, err = d.dialAs(ctx, "admin", "")
	return err
}

func (d *drill) command(ctx context.Context, script string, env ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "bash", "-euo", "pipefail", "-c", script)
	cmd.Dir = d.Home
	cmd.Env = slices.Concat(d.env, env)
	cmd.Stdout = os.Stderr
	cmd.Stderr = os.Stderr
	return cmd
}

// run runs a script on the operator's machine. Once a cluster has been started, the script first
// connects to it.
func (d *drill) run(ctx context.Context, script string) error {
	if len(d.nodes) > 0 {
		script = d.page.connect + script
	}

	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()

	if err := d.command(ctx, "PS4='$ '; set -x\n"+script).Run(); err != nil {
		return fmt.Errorf("%w in:\n%s", err, script)
	}
	return nil
}

// startCluster issues the nodes' certificates, starts the nodes and waits until they are ready.
func (d *drill) startCluster(ctx context.Context, settings ...string) error {
	if err := d.run(ctx, d.page.issueCerts); err != nil {
		return err
	}

	for i := 1; i <= drillNodes; i++ {
		if err := os.MkdirAll(d.Dir(i), 0o700); err != nil {
			return err
		}

		log, err := os.Create(filepath.Join(d.Dir(i), "log"))
		if err != nil {
			return err
		}
		defer log.Close()

		node := d.command(ctx, "exec "+d.page.serve,
			append(
				settings,
				fmt.Sprint("name=n", i),
				fmt.Sprint("address=127.0.0.", i),
				"STARLING_DATA_DIR="+filepath.Join(d.Dir(i), "data"),
			)...)

		node.Stdout, node.Stderr = log, log
		if err := node.Start(); err != nil {
			return err
		}
		d.nodes = append(d.nodes, node)
	}

	return d.run(ctx, "")
}

func (d *drill) killNodes() {
	harness.Kill(d.nodes...)
	d.nodes = nil
}

// dialAs returns a client with the TLS files in certs/dir, and with a token unless that is empty.
func (d *drill) dialAs(ctx context.Context, dir, token string) (*client.Client, error) {
	config, err := client.LoadTLS(filepath.Join(d.Home, "certs", dir))
	if err != nil {
		return nil, err
	}

	o := client.Options{TLS: config, Token: token}
	for i := 1; i <= drillNodes; i++ {
		o.Endpoints = append(o.Endpoints, fmt.Sprintf("https://127.0.0.%d:%d", i, d.Base))
	}
	return d.Connect(ctx, o), nil
}

// startApplication creates the buckets and the application's user, and writes every key once.
func (d *drill) startApplication(ctx context.Context, keys int) (*recordingApp, error) {
	script := `mkdir certs/shop; cp certs/ca.crt certs/shop
starling user create shop; starling user grant shop read,write,delete,list '*'; starling token create shop >token
`

	app := newRecordingApp(keys)
	for _, b := range app.buckets {
		script += fmt.Sprintf("starling bucket create %s --conflicts %s\n", b.Name, b.Properties.Conflicts)
	}

	if err := d.run(ctx, script); err != nil {
		return nil, err
	}

	token, err := os.ReadFile(filepath.Join(d.Home, "token"))
	if err != nil {
		return nil, err
	}

	app.client, err = d.dialAs(ctx, "shop", strings.TrimSpace(string(token)))
	if err != nil {
		return nil, err
	}

	lab.Logf("writing %d keys", app.keys)
	return app, app.writeAll(ctx)
}

// loseCluster keeps the application writing until the schedule has taken three more backups. It
// then kills all nodes, deletes their data and certificates, and returns the newest backup.
func (d *drill) loseCluster(ctx context.Context, app *recordingApp) (newest admin.Backup, err error) {
	writing, stop := context.WithCancel(ctx)
	stopped := make(chan struct{})
	go func() { defer close(stopped); app.writeRandomly(writing) }()
	defer func() { stop(); <-stopped }()

	lab.Logf("waiting for three scheduled backups under load")
	began := time.Now()
	err = lab.Within(ctx, 5*time.Minute, 250*time.Millisecond, func(ctx context.Context) error {
		list, err := admin.New(d.admin).Backups(ctx, s3Target)
		if err != nil {
			return err
		}

		underLoad := slices.DeleteFunc(list.Backups, func(b admin.Backup) bool {
			return b.State != admin.BackupComplete || b.Began.Before(began)
		})
		if len(underLoad) < 3 {
			return fmt.Errorf("%d backups are complete", len(underLoad))
		}

		newest = underLoad[len(underLoad)-1]
		return nil
	})

	lab.Logf("kill -9 of all nodes, and deletion of their files")
	d.killNodes()
	for i := 1; i <= drillNodes; i++ {
		err = errors.Join(err, os.RemoveAll(filepath.Join(d.Dir(i), "data")),
			os.RemoveAll(filepath.Join(d.Home, "certs", fmt.Sprint("n", i))))
	}

	return newest, err
}

// loseFile deletes one of the parts that backup b wrote.
func (d *drill) loseFile(ctx context.Context, b admin.Backup) error {
	for o := range d.s3.ListObjectsIter(ctx, s3Bucket, minio.ListObjectsOptions{Prefix: s3Prefix + "/parts/" + b.ID}) {
		lab.Logf("deleting %s", o.Key)
		return errors.Join(o.Err, d.s3.RemoveObject(ctx, s3Bucket, o.Key, minio.RemoveObjectOptions{}))
	}
	return fmt.Errorf("backup %s wrote no part", b.ID)
}

// followNewCluster reads absent keys until c uses the cluster to which its endpoints now lead. The
// calls of c fail with status 421 until one of them reaches an endpoint at which the old cluster
// had responded. A client that has made few calls may not have used all of its endpoints.
func followNewCluster(ctx context.Context, c *client.Client) error {
	attempt := 0
	return lab.Within(ctx, time.Minute, 10*time.Millisecond, func(ctx context.Context) error {
		attempt++
		_, err := c.Get(ctx, orderBucket, fmt.Sprint("absent-", attempt), nil)
		if errors.Is(err, client.ErrNotFound) {
			return nil
		}
		return err
	})
}

// checkRecovery checks the backup that the restore chose, and then uses the application's old
// client to compare every key and to write every key again.
func (d *drill) checkRecovery(ctx context.Context, app *recordingApp, damaged admin.Backup) error {
	if err := errors.Join(followNewCluster(ctx, d.admin), followNewCluster(ctx, app.client)); err != nil {
		return err
	}

	list, err := admin.New(d.admin).BackupJobs(ctx, "")
	if err != nil {
		return err
	}

	jobs := slices.DeleteFunc(list.Jobs, func(j admin.BackupJob) bool {
		return j.Request.Kind != admin.JobRestore || j.Request.DryRun
	})
	if len(jobs) != 1 {
		return fmt.Errorf("the page's commands ran %d restores, not one", len(jobs))
	}

	job := jobs[0]
	chosen, err := admin.New(d.admin).ShowBackup(ctx, s3Target, job.Backup)
	if err != nil {
		return err
	}

	d.CheckGoal(chosen.ID != damaged.ID && chosen.Scheduled && chosen.KeyID != "",
		"the chosen backup", "intact, scheduled, encrypted",
		"%s, begun %v before the damaged one", chosen.ID, damaged.Began.Sub(chosen.Began.Time).Round(time.Second))

	d.CheckGoal(job.TotalKeys == chosen.Keys && job.Keys+job.Expired == chosen.Keys,
		"the summary", "every key of the backup",
		"%d restored, %d expired, %d failed of %d", job.Keys, job.Expired, job.Failed, chosen.Keys)

	c, err := app.compare(ctx, chosen.Began.Time, chosen.Updated.Time)
	if err != nil {
		return fmt.Errorf("read with the old token: %w", err)
	}

	for _, problem := range c.problems[:min(len(c.problems), 10)] {
		lab.Logf("%s", problem)
	}

	d.CheckGoal(len(c.problems) == 0 && c.found == job.Keys && c.writes > c.found,
		"the application's record", "no key differs",
		"%d keys found, %d differ, after %d acknowledged writes", c.found, len(c.problems), c.writes)

	if err := app.writeAll(ctx); err != nil {
		return fmt.Errorf("write with the old token: %w", err)
	}

	d.CheckGoal(true, "writes with the old token", "all succeed", "%d succeeded", app.keys)
	return nil
}
