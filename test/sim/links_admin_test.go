package sim

import (
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/internal/certs"
	"starling/internal/certs/certstest"
	"starling/internal/skiptest"
)

func TestLinkAddsCountersOnlyOnRequest(t *testing.T) {
	withSites(t, func(t *testing.T, a, b *site) {
		for mode, c := range map[string]struct{ method, path, body, want string }{
			"counter": {"POST", "k/add", `{"delta":100}`, "200"},
			"map":     {"PATCH", "k", `[{"op":"increment","path":"/n","delta":100}]`, `{"n":200}`},
			"redis":   {"PUT", "k", "text", "text"},
		} {
			keys := "/v1/buckets/" + mode + "/keys/"
			for _, s := range []*site{a, b} {
				s.declare(mode, fmt.Sprintf(`{"conflicts":%q}`, mode))
				if r := s.request(1, c.method, keys+c.path, c.body); r.Status/100 != 2 {
					t.Fatalf("the write in mode %s returned %d %s", mode, r.Status, r.Body)
				}
			}

			invitation := must(a.admin.InviteLink(t.Context(), mode, &admin.InviteOptions{URLs: a.urls}))
			o := &admin.AcceptOptions{URLs: b.urls}
			_, err := b.admin.AcceptLink(t.Context(), mode, invitation, o)
			wantError(t, err, "--add-counters")

			o.AddCounters = true
			must(b.admin.AcceptLink(t.Context(), mode, invitation, o))
			b.await("the merged value", func() error {
				return errorUnless(strings.Contains(string(b.request(1, "GET", keys+"k", "").Body), c.want))
			})
		}
	})
}

func TestLinkIsRefused(t *testing.T) {
	withSites(t, func(t *testing.T, a, b *site) {
		ctx := t.Context()
		a.declare("locks", `{"conflicts":"linearizable"}`)
		wantError(t, tryLink(a, b, "locks"), "is linearizable")

		a.declare("carts", `{"conflicts":"map"}`)
		wantError(t, tryLink(a, b, "carts"), "conflicts=siblings here and conflicts=map at the other site")
		wantError(t, tryLink(a, a, "b"), "issued by this cluster")
		wantError(t, a.admin.RemoveLink(ctx, "none"), "has no link")

		_, err := a.admin.InviteLink(ctx, "b", &admin.InviteOptions{URLs: []string{"http://a.example/path"}})
		wantError(t, err, "URL must consist")

		invitation := must(a.admin.InviteLink(ctx, "b", &admin.InviteOptions{URLs: a.urls}))
		accept := func(bucket, invitation string) error {
			_, err := b.admin.AcceptLink(ctx, bucket, invitation, &admin.AcceptOptions{URLs: b.urls})
			return err
		}
		wantError(t, accept("b", invitation[:len(invitation)-4]), "damaged or incomplete")
		wantError(t, accept("c", invitation), "is for bucket b")

		_, err = b.admin.AcceptLink(ctx, "b", invitation, &admin.AcceptOptions{URLs: a.urls})
		wantError(t, err, "leads to another cluster")
		_, err = b.admin.AcceptLink(ctx, "b", invitation, &admin.AcceptOptions{URLs: []string{"http://127.0.0.1:1"}})
		wantError(t, err, "cannot reach the accepting site")

		setReachable(false, a)
		wantError(t, accept("b", invitation), "unavailable")
		setReachable(true, a)
		b.Kill(3)
		wantError(t, accept("b", invitation), "needs every member")
		if links := must(b.admin.Links(ctx)); len(links) > 0 {
			t.Fatalf("the failed requests have left %+v", links)
		}

		b.Start(3)
		b.reconnect()
		for range 2 {
			if err := accept("b", invitation); err != nil {
				t.Fatal(err)
			}
		}

		b.awaitLink("b", admin.LinkFollowing)
		wantError(t, tryLink(b, a, "b"), "already lists site")

		// An application may still declare the bucket, but cannot change its mode.
		a.awaitStatus(200, 1, "PUT", "/v1/buckets/b", `{"conflicts":"siblings"}`)
		a.awaitStatus(400, 1, "PUT", "/v1/buckets/b?confirm=b", `{"conflicts":"lww"}`)

		for _, path := range []string{"/v1/buckets/b", "/v1/buckets/b/keys?prefix=k"} {
			if r := a.request(1, "DELETE", path, ""); !strings.Contains(string(r.Body), "the other site") {
				t.Errorf("DELETE %s asks for confirmation without naming the other site: %s", path, r.Body)
			}
		}

		// The invitation cannot be used for a second link.
		b.awaitStatus(204, 1, "DELETE", "/v1/buckets/b?confirm=b", "")
		b.declareDefaults(1, "b")
		wantError(t, accept("b", invitation), "already been used")
	})
}

// Two clusters accept one invitation at the same time, at different members of the inviting
// cluster.
func TestInvitationPairsOnlyOneCluster(t *testing.T) {
	withSitesOf(t, Options{Nodes: 3}, Options{Nodes: 1}, func(t *testing.T, a, b *site) {
		c, stop := newSite(t, Options{Nodes: 1, Beside: b.Cluster, Settings: []string{fewPartitions}})
		defer stop()

		for n, isSplit := range []bool{false, true} {
			bucket := fmt.Sprint("b", n)
			a.awaitStatus(204, 1, "PUT", "/v1/buckets/"+bucket+"/keys/k?consistency=all", "v")
			var invitations [2]string
			for i := range invitations {
				invitations[i] = must(a.admin.InviteLink(t.Context(), bucket,
					&admin.InviteOptions{URLs: a.urls[i : i+1]}))
			}

			if isSplit {
				a.split(1)
			}

			var accepted atomic.Int64
			var all sync.WaitGroup
			for i, s := range []*site{b, c} {
				all.Go(func() {
					o := &admin.AcceptOptions{URLs: s.urls}
					if _, err := s.admin.AcceptLink(t.Context(), bucket, invitations[i], o); err == nil {
						accepted.Add(1)
					}
				})
			}

			all.Wait()
			time.Sleep(10 * time.Second)
			copies := 0
			for _, s := range []*site{b, c} {
				if s.request(1, "GET", "/v1/buckets/"+bucket+"/keys/k", "").Status == http.StatusOK {
					copies++
				}
			}

			if want := 1 - n; copies != want || accepted.Load() != int64(want) {
				t.Errorf("split %v: %d clusters have accepted and %d have the key, want %d",
					isSplit, accepted.Load(), copies, want)
			}
		}
	})
}

// runBackupJob runs a job on the target dir, and waits until it has ended.
func (s *site) runBackupJob(dir string, r admin.BackupRequest) admin.BackupJob {
	r.Target = dir
	job := *must(s.admin.StartBackupJob(s.t.Context(), r))
	s.await("the job to end", func() error {
		for _, j := range must(s.admin.BackupJobs(s.t.Context(), "")).Jobs {
			if j.ID == job.ID {
				job = j
			}
		}
		return errorUnless(job.State != admin.JobRunning)
	})

	return job
}

// A backup from before a link has no record of the link, but holds keys that have been deleted
// since.
func TestSiteRebuiltFromAnOlderBackupIsNotLinked(t *testing.T) {
	dir := t.TempDir()
	single := Options{Nodes: 1, Settings: []string{"STARLING_BACKUP_TARGETS=" + dir}}
	withSitesOf(t, single, single, func(t *testing.T, a, b *site) {
		drop := func() { b.awaitStatus(204, 1, "DELETE", "/v1/buckets/b?confirm=b", "") }
		b.putKey(1, "deleted", "", "v")
		id := b.runBackupJob(dir, admin.BackupRequest{Kind: admin.JobCreate}).Backup
		linkSites(a, b, "b")
		a.putKey(1, "kept", "", "v")
		a.deleteKey("deleted")
		drop()
		if err := a.admin.RemoveLink(t.Context(), "b"); err != nil {
			t.Fatal(err)
		}

		job := b.runBackupJob(dir, admin.BackupRequest{Kind: admin.JobRestore, Backup: id, Buckets: []string{"b"}})
		if job.State != admin.JobDone {
			t.Fatalf("restoring the dropped bucket: %+v", job)
		}
		wantError(t, tryLink(a, b, "b"), "must be empty")
		wantError(t, tryLink(b, a, "b"), "must be empty")

		drop()
		wantError(t, tryLink(a, b, "b"), "starling bucket create b")
		wantError(t, tryLink(b, a, "b"), "starling bucket create b")
		b.declareDefaults(1, "b")
		linkSites(a, b, "b")

		// The bucket is no longer empty, but its link can be renewed.
		invitation := must(a.admin.InviteLink(t.Context(), "b", &admin.InviteOptions{URLs: a.urls, Renew: true}))
		must(b.admin.AcceptLink(t.Context(), "b", invitation, &admin.AcceptOptions{URLs: b.urls}))
		wantValues(map[string]string{"deleted": "", "kept": "v"}, a, b)
	})
}

func TestRestoreOfALinkedBucket(t *testing.T) {
	dir := t.TempDir()
	withSites(t, func(t *testing.T, a, b *site) {
		a.putKey(1, "saved", "", "v")
		linkSites(a, b, "b")
		id := a.runBackupJob(dir, admin.BackupRequest{Kind: admin.JobCreate}).Backup
		a.deleteKey("saved")
		b.putKey(1, "later", "", "v")
		awaitValues(map[string]string{"saved": "", "later": "v"}, a, b)
		awaitPurge(a, b)

		job := b.runBackupJob(dir, admin.BackupRequest{Kind: admin.JobRestore, Backup: id})
		if !strings.Contains(job.Error, "accepts only its own backups") {
			t.Fatalf("restoring the other site's backup: %+v", job)
		}

		if job := a.runBackupJob(dir, admin.BackupRequest{
			Kind:   admin.JobRestore,
			Backup: id,
			Rewind: true,
		}); job.State != admin.JobDone {
			t.Fatalf("restoring the site's own backup: %+v", job)
		}

		awaitValues(map[string]string{"saved": "v", "later": ""}, a, b)

		// A bucket that is rebuilt from a backup must not be joined with the surviving site.
		a.awaitStatus(204, 1, "DELETE", "/v1/buckets/b?confirm=b", "")
		if job := a.runBackupJob(dir, admin.BackupRequest{
			Kind:    admin.JobRestore,
			Backup:  id,
			Buckets: []string{"b"},
		}); job.State != admin.JobDone {
			t.Fatalf("restoring the dropped bucket: %+v", job)
		} else if !strings.Contains(fmt.Sprint(job.Notes), "The link is not restored") {
			t.Errorf("the notes are %q", job.Notes)
		}

		if err := b.admin.RemoveLink(t.Context(), "b"); err != nil {
			t.Fatal(err)
		}
		wantError(t, tryLink(a, b, "b"), "must be empty")
	}, "STARLING_BACKUP_TARGETS="+dir)
}

// A restore gives the values new versions, so a link with the source of the backup would count
// increments twice, and bring back the keys that the source has deleted since.
func TestSiteRestoredFromABackupIsNotLinked(t *testing.T) {
	dir := t.TempDir()
	settings := []string{"STARLING_BACKUP_TARGETS=" + dir}
	withSitesOf(t, Options{Nodes: 1, Settings: settings}, Options{Nodes: 3, Settings: settings},
		func(t *testing.T, a, b *site) {
			a.declare("hits", `{"conflicts":"counter"}`)
			a.increment("hits", 10)
			want := a.putKeys(2, "v")
			a.runBackupJob(dir, admin.BackupRequest{Kind: admin.JobCreate})
			a.deleteKey("key-0")
			want["key-0"] = ""
			if job := b.runBackupJob(dir, admin.BackupRequest{Kind: admin.JobRestore}); job.State != admin.JobDone {
				t.Fatalf("restoring the new site: %+v", job)
			}

			for i := 1; i <= 3; i++ {
				b.Kill(i)
				b.Start(i)
			}

			b.reconnect()
			for _, bucket := range []string{"hits", "b"} {
				wantError(t, tryLink(a, b, bucket), "the accepting site has restored a backup")
				wantError(t, tryLink(b, a, bucket), "the inviting site has restored a backup")
			}

			// Either bucket may be the empty one.
			b.awaitStatus(204, 1, "DELETE", "/v1/buckets/b?confirm=b", "")
			b.declareDefaults(1, "b")
			linkSites(a, b, "b")
			wantValues(want, a, b)

			a.awaitStatus(204, 1, "DELETE", "/v1/buckets/hits?confirm=hits", "")
			a.declare("hits", `{"conflicts":"counter"}`)
			linkSites(a, b, "hits")

			// Both buckets have keys now, but their link can be renewed.
			invitation := must(a.admin.InviteLink(t.Context(), "b", &admin.InviteOptions{URLs: a.urls, Renew: true}))
			must(b.admin.AcceptLink(t.Context(), "b", invitation, &admin.AcceptOptions{URLs: b.urls}))
		})
}

// increment adds delta to the key k of a counter bucket.
func (s *site) increment(bucket string, delta int) {
	s.t.Helper()
	r := s.request(1, "POST", "/v1/buckets/"+bucket+"/keys/k/add", fmt.Sprintf(`{"delta":%d}`, delta))
	if r.Status/100 != 2 {
		s.t.Fatalf("increment: %d %s", r.Status, r.Body)
	}
}

func TestLinkedCounterIsRestoredOnce(t *testing.T) {
	dir := t.TempDir()
	single := Options{Nodes: 1, Settings: []string{"STARLING_BACKUP_TARGETS=" + dir}}
	withSitesOf(t, single, single, func(t *testing.T, a, b *site) {
		a.declare("b", `{"conflicts":"counter"}`)
		b.declare("b", `{"conflicts":"counter"}`)
		a.increment("b", 100)
		linkSites(a, b, "b")

		rewinds := map[*site]admin.BackupRequest{}
		for _, s := range []*site{a, b} {
			rewinds[s] = admin.BackupRequest{
				Kind:   admin.JobRestore,
				Rewind: true,
				Backup: s.runBackupJob(dir, admin.BackupRequest{Kind: admin.JobCreate}).Backup,
			}
		}

		// A restore during the cut would miss the write at the other site.
		setReachable(false, a)
		a.deleteKey("k")
		b.increment("b", 1)

		for s, rewind := range rewinds {
			if job := s.runBackupJob(dir, rewind); !strings.Contains(job.Error, "only while its link works") {
				t.Fatalf("restoring while one direction is cut: %+v", job)
			}
		}

		setReachable(true, a)
		awaitValues(map[string]string{"k": "1"}, a, b)

		// Both sites restore at once over a slow link.
		var restores sync.WaitGroup
		for s := range rewinds {
			s.awaitLink("b", admin.LinkFollowing)
			s.awaitStatus(200, 1, "POST", "/v1/links/b/verify", "{}")
		}

		for s, rewind := range rewinds {
			s.setIntercept(func(op string, body []byte) []byte {
				if op == "fetch" {
					time.Sleep(3 * time.Second)
				}
				return body
			})

			restores.Go(func() {
				if job := s.runBackupJob(dir, rewind); job.State != admin.JobDone {
					t.Errorf("restoring at both sites: %+v", job)
				}
			})
		}

		restores.Wait()
		a.increment("b", 1000)
		b.increment("b", 2000)
		awaitValues(map[string]string{"k": "3100"}, a, b)
	})
}

// An application declares the bucket at a member that is cut off, while an operator changes its
// link.
func TestDeclarationDoesNotUndoAPauseOrARenewal(t *testing.T) {
	withSitesOf(t, Options{Nodes: 3}, Options{Nodes: 1}, func(t *testing.T, a, b *site) {
		linkSites(a, b, "b")
		a.split(3)
		a.awaitStatus(409, 1, "POST", "/v1/links/b/pause", "{}") // The pause is kept, but n3 cannot confirm it.
		a.awaitStatus(200, 1, "POST", "/v1/links/b/invite", `{"renew":true}`)

		for hours := 1; hours <= 3; hours++ {
			r := a.request(3, "PUT", "/v1/buckets/b?confirm=b", fmt.Sprintf(`{"changes":"%dh"}`, hours))
			if r.Status/100 != 2 {
				t.Fatalf("declare: %d %s", r.Status, r.Body)
			}
		}

		for _, action := range []string{"pause", "resume", "pause"} { // These must not undo the renewal either.
			a.awaitStatus(map[string]int{"pause": 409, "resume": 200}[action], 3, "POST", "/v1/links/b/"+action, "{}")
		}

		a.rejoin()
		a.await("the member that was cut off to adopt both changes", func() error {
			var doc admin.LinksDocument
			err := a.getJSON(3, "/v1/links", &doc)
			return errorUnless(err == nil && doc.Links[0].State == admin.LinkPaused && doc.Links[0].Inviting)
		})
	})
}

// withSecureSites runs a test on two sites of one node each, which have different CAs.
func withSecureSites(t *testing.T, level certs.Level, test func(*testing.T, [2]*secureCluster)) {
	withSecureSitesOf(t, 2, level, func(t *testing.T, sites []*secureCluster) { test(t, [2]*secureCluster(sites)) })
}

// withSecureSitesOf is like withSecureSites, for n sites.
func withSecureSitesOf(t *testing.T, n int, level certs.Level, test func(*testing.T, []*secureCluster)) {
	skiptest.Slow(t)

	synctest.Test(t, func(t *testing.T) {
		sites := make([]*secureCluster, n)
		var beside *Cluster
		for i := range sites {
			c := &secureCluster{
				ca: certstest.New(t),
				Cluster: New(t, Options{
					Settings: []string{fewPartitions, "STARLING_AUDIT_LOG=" + filepath.Join(t.TempDir(), "audit")},
					Beside:   beside,
				}),
			}
			defer c.StopAll()

			c.ca.Make(certs.Client, admin.FirstAdmin)
			c.renew(1)
			c.Add(c.settingsAt(1, level)...)
			sites[i], beside = c, c.Cluster
		}

		test(t, sites)
	})
}

// awaitReplication writes a key to the bucket b at each site, and waits until the other has it.
func awaitReplication(t *testing.T, sites [2]*secureCluster) {
	t.Helper()
	for i, from := range sites {
		key := fmt.Sprint(time.Now().UnixNano())
		must(from.admin(1).Put(t.Context(), "b", key, []byte("v"), nil))

		to := sites[1-i].admin(1)
		from.await("the key to cross the link", func() error {
			_, err := to.Get(t.Context(), "b", key, nil)
			return err
		})
	}
}

// restartSites stops both sites for the given time, and starts them at a security level.
func restartSites(sites [2]*secureCluster, downtime time.Duration, level certs.Level) {
	for _, c := range sites {
		c.Stop(1)
	}

	time.Sleep(downtime)
	for _, c := range sites {
		c.Start(1, c.settingsAt(1, level)...)
	}
}

// While security is being enabled, links continue, and are reported until they have been renewed.
// Anonymous invitations end in the last round (docs/operate/security.md).
func TestLinksWhileSecurityIsEnabled(t *testing.T) {
	withSecureSites(t, certs.Off, func(t *testing.T, sites [2]*secureCluster) {
		ctx := t.Context()
		a, b := sites[0].client("", "", 1), sites[1].client("", "", 1)
		must(admin.New(b).AcceptLink(ctx, "b", must(admin.New(a).InviteLink(ctx, "b", nil)), nil))

		must(admin.New(a).InviteLink(ctx, "unused", nil))
		replaced := must(admin.New(a).InviteLink(ctx, "replaced", nil))

		restartSites(sites, 0, certs.Prefer)
		awaitReplication(t, sites)
		a, b = sites[0].admin(1), sites[1].admin(1)

		authenticated := must(admin.New(a).InviteLink(ctx, "replaced", nil))
		_, err := admin.New(b).AcceptLink(ctx, "replaced", replaced, nil)
		wantError(t, err, "no longer accepts this invitation")

		renewal := must(admin.New(a).InviteLink(ctx, "b", &admin.InviteOptions{Renew: true}))
		if !must(admin.New(a).Links(ctx))[0].NeedsRenewal || !must(admin.New(b).Links(ctx))[0].NeedsRenewal {
			t.Error("a site does not report the link, although the renewal has not been accepted")
		}
		must(admin.New(b).AcceptLink(ctx, "b", renewal, nil))

		restartSites(sites, 0, certs.Require)
		awaitReplication(t, sites)
		a, b = sites[0].admin(1), sites[1].admin(1)
		must(admin.New(b).AcceptLink(ctx, "replaced", authenticated, nil))

		for _, l := range append(must(admin.New(a).Links(ctx)), must(admin.New(b).Links(ctx))...) {
			if l.NeedsRenewal || l.InvitationExpired != (l.Bucket == "unused") {
				t.Errorf("the link is reported as %+v", l)
			}
		}
	})
}

// The other sites adopt a renewal by themselves, so only the site that accepts it is trusted.
func TestAnonymousSitesAreReportedUntilEachIsRenewed(t *testing.T) {
	withSecureSitesOf(t, 3, certs.Off, func(t *testing.T, sites []*secureCluster) {
		ctx, names := t.Context(), []string{"east", "west", "north"}
		for i := 1; i < len(sites); i++ {
			inviter, newcomer := admin.New(sites[0].client("", "", 1)), admin.New(sites[i].client("", "", 1))
			invitation := must(inviter.InviteLink(ctx, "b", &admin.InviteOptions{Name: names[0]}))
			must(newcomer.AcceptLink(ctx, "b", invitation, &admin.AcceptOptions{Name: names[i]}))
		}

		var admins []*admin.Client
		for _, c := range sites {
			c.Stop(1)
			c.Start(1, c.settingsAt(1, certs.Prefer)...)
			admins = append(admins, admin.New(c.admin(1)))
		}

		renew := func(from, to int, site string) {
			invitation := must(admins[from].InviteLink(ctx, "b", &admin.InviteOptions{Renew: true, Site: site}))
			must(admins[to].AcceptLink(ctx, "b", invitation, nil))
		}

		// Plain URLs are reported too, so the result counts only once all of them are replaced.
		wantReported := func(want string) {
			t.Helper()

			var got []string
			sites[0].await("the new URLs to spread", func() error {
				got = nil
				for _, a := range admins {
					for _, l := range must(a.Links(ctx)) {
						if !strings.HasPrefix(l.PeerURLs[0], "https://") {
							return fmt.Errorf("the link is %+v", l)
						}
						if l.NeedsRenewal {
							got = append(got, l.OwnSite+":"+l.Site)
						}
					}
				}
				return nil
			})

			if strings.Join(got, " ") != want {
				t.Fatalf("the reported links are %q, want %q", got, want)
			}
		}

		renew(1, 2, "north")
		renew(0, 1, "")
		wantReported("east:north north:east")

		renew(0, 2, "north")
		wantReported("")
	})
}

// A link over plain HTTP is reported even if an admin has added it (docs/operate/security.md).
func TestPlainLinkNeedsRenewal(t *testing.T) {
	withSecureSites(t, certs.Off, func(t *testing.T, sites [2]*secureCluster) {
		ctx := t.Context()
		sites[1].Stop(1)
		sites[1].Start(1, sites[1].settingsAt(1, certs.Prefer)...)

		a, b := sites[0].client("", "", 1), sites[1].admin(1)
		must(admin.New(b).AcceptLink(ctx, "b", must(admin.New(a).InviteLink(ctx, "b", nil)), nil))

		if l := must(admin.New(b).Links(ctx))[0]; !l.NeedsRenewal {
			t.Errorf("the link is reported as %+v", l)
		}
	})
}

// An invitation expires after 24 hours, and an established link does not (docs/operate/links.md).
func TestExpiredInvitationStaysInvalid(t *testing.T) {
	withSecureSites(t, certs.Require, func(t *testing.T, sites [2]*secureCluster) {
		ctx := t.Context()
		a, b := sites[0].admin(1), sites[1].admin(1)
		must(admin.New(b).AcceptLink(ctx, "b", must(admin.New(a).InviteLink(ctx, "b", nil)), nil))
		expired := must(admin.New(a).InviteLink(ctx, "late", nil))

		restartSites(sites, admin.InvitationLifetime, certs.Require)
		awaitReplication(t, sites)
		_, err := admin.New(b).AcceptLink(ctx, "late", expired, nil)
		wantError(t, err, "it has expired")

		fresh := must(admin.New(a).InviteLink(ctx, "late", nil))
		_, err = admin.New(b).AcceptLink(ctx, "late", expired, nil)
		wantError(t, err, "it has expired")
		must(admin.New(b).AcceptLink(ctx, "late", fresh, nil))
	})
}

// The sites have different CAs, and know each other only from the invitation.
func TestLinkBetweenSecureClusters(t *testing.T) {
	withSecureSites(t, certs.Require, func(t *testing.T, sites [2]*secureCluster) {
		a := sites[0].admin(1)
		b := sites[1].admin(1)
		ctx := t.Context()

		_, err := admin.New(a).InviteLink(ctx, "b", &admin.InviteOptions{URLs: []string{"http://a.example"}})
		wantError(t, err, "must use https://")
		first := must(admin.New(a).InviteLink(ctx, "b", nil))
		must(admin.New(b).AcceptLink(ctx, "b", first, nil))
		awaitReplication(t, sites)

		second := must(admin.New(a).InviteLink(ctx, "b", &admin.InviteOptions{Renew: true}))
		sites[0].await("the old credential to be rejected", func() error {
			return errorUnless(must(admin.New(a).Links(ctx))[0].State == admin.LinkRejected)
		})

		_, err = admin.New(b).AcceptLink(ctx, "b", first, nil)
		wantError(t, err, "no longer accepts this invitation")
		must(admin.New(b).AcceptLink(ctx, "b", second, nil))
		awaitReplication(t, sites)

		must(admin.New(a).CreateUser(ctx, "ops"))
		must(admin.New(a).Grant(ctx, "ops", admin.ParseGrant("operate")))
		operator := sites[0].client(sites[0].dir(admin.FirstAdmin),
			must(admin.New(a).CreateToken(ctx, "ops", time.Hour, "")).Secret, 1)
		if l := must(admin.New(operator).Links(ctx))[0]; l.Bucket != "" || l.ID == "" {
			t.Errorf("an operator sees %+v", l)
		}
	})
}

// Adding a link declares the bucket. If the cluster has ever purged the record of a drop, that
// gives the bucket an era, which its earlier backups lack.
func TestLinkedBucketAcceptsItsBackupFromBeforeItWasDeclared(t *testing.T) {
	dir := t.TempDir()
	single := Options{Nodes: 1, Settings: []string{"STARLING_BACKUP_TARGETS=" + dir}}
	withSitesOf(t, single, single, func(t *testing.T, a, b *site) {
		a.awaitStatus(204, 1, "DELETE", "/v1/buckets/unrelated?confirm=unrelated", "")
		time.Sleep(12 * time.Minute) // The record of a drop is purged after 10 minutes of virtual time.
		want := a.putKeys(1, "v")
		a.runBackupJob(dir, admin.BackupRequest{Kind: admin.JobCreate})
		linkSites(a, b, "b")
		a.deleteKey("key-0")

		job := a.runBackupJob(dir, admin.BackupRequest{Kind: admin.JobRestore, Rewind: true})
		if job.State != admin.JobDone {
			t.Fatal(job.Error)
		}
		awaitValues(want, a, b)
	})
}

// The bucket is still empty when the link is accepted, but the first write of a restore is on its
// way to a distant member. Each attempt accepts the link at a later moment of the restore.
func TestRestoreInFlightDoesNotReachALinkedBucket(t *testing.T) {
	dir := t.TempDir()
	settings := []string{"STARLING_BACKUP_TARGETS=" + dir, "STARLING_REPLICAS=1", "STARLING_ANTIENTROPY_INTERVAL=1h"}
	withSitesOf(t, Options{Nodes: 1, Settings: settings}, Options{Nodes: 3, Settings: settings},
		func(t *testing.T, a, b *site) {
			a.putKey(1, "k", "", "v")
			a.runBackupJob(dir, admin.BackupRequest{Kind: admin.JobCreate})
			b.net.add(linkFaults{latency: distantDelay}, link{b.ip(1), b.ip(2)}, link{b.ip(2), b.ip(1)})

			b.api = must(client.New(client.Options{
				Endpoints:   []string{b.URL(1)},
				HTTPClient:  b.http,
				DisableRing: true,
			}))
			b.admin = admin.New(b.api)

			for attempt := range 12 {
				name := fmt.Sprint("b", attempt)
				a.request(1, "PUT", "/v1/buckets/"+name+"/keys/other", "v")
				invitation := must(a.admin.InviteLink(t.Context(), name, &admin.InviteOptions{URLs: a.urls}))

				jobs := make(chan admin.BackupJob, 1)
				go func() {
					jobs <- b.runBackupJob(dir, admin.BackupRequest{
						Kind:    admin.JobRestore,
						Buckets: []string{"b=" + name},
					})
				}()

				// The restore needs about seven round trips to start.
				time.Sleep(14*distantDelay + time.Duration(attempt)*distantDelay/4)
				r := b.request(3, "POST", "/v1/links/"+name+"/accept", fmt.Sprintf(`{"invitation":%q}`, invitation))
				if job := <-jobs; r.Status == 200 && job.Keys > 0 {
					t.Errorf("attempt %d: both the link and the restore have succeeded", attempt)
				}
			}
		})
}
