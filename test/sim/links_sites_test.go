package sim

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"starling/client/admin"
)

// withNamedSites runs a test on sites of one node each, which have declared the bucket b. The sites
// have the given names when they join a link.
func withNamedSites(t *testing.T, names []string, test func(t *testing.T, sites []namedSite)) {
	withNamedSitesOf(t, Options{Nodes: 1}, names, test)
}

// withNamedSitesOf is like withNamedSites, for sites with the given options.
func withNamedSitesOf(t *testing.T, o Options, names []string, test func(t *testing.T, sites []namedSite)) {
	withSitesOf(t, o, o, func(t *testing.T, a, b *site) {
		sites := []namedSite{{a, names[0]}, {b, names[1]}}
		for _, name := range names[2:] {
			o := o
			o.Beside = sites[len(sites)-1].Cluster
			o.Settings = slices.Concat([]string{"STARLING_PARTITIONS=8"}, quickPurge, o.Settings)

			s, stop := newSite(t, o)
			defer stop()
			sites = append(sites, namedSite{s, name})
		}

		for _, s := range sites {
			s.declareDefaults(1, "b")
		}
		test(t, sites)
	})
}

// withThreeSites runs a test on three sites that have linked the bucket b. East has invited west,
// and west has invited north.
func withThreeSites(t *testing.T, test func(t *testing.T, east, west, north namedSite)) {
	withNamedSites(t, []string{"east", "west", "north"}, func(t *testing.T, s []namedSite) {
		s[0].mustAdd(s[1])
		s[1].mustAdd(s[2])
		awaitMesh(s...)
		test(t, s[0], s[1], s[2])
	})
}

type namedSite struct {
	*site
	name string
}

func (s namedSite) invite() (string, error) {
	return s.admin.InviteLink(s.t.Context(), "b", &admin.InviteOptions{Name: s.name, URLs: s.urls})
}

func (s namedSite) accept(invitation string) error {
	_, err := s.admin.AcceptLink(s.t.Context(), "b", invitation, &admin.AcceptOptions{Name: s.name, URLs: s.urls})
	return err
}

func (s namedSite) add(newcomer namedSite) error {
	invitation, err := s.invite()
	if err != nil {
		return err
	}
	return newcomer.accept(invitation)
}

func (s namedSite) mustAdd(newcomer namedSite) {
	s.t.Helper()
	s.wantNoError(s.add(newcomer))
}

func (s namedSite) wantNoError(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatalf("a request to site %s has failed: %v", s.name, err)
	}
}

func (s namedSite) putKey(key, value string) {
	s.t.Helper()
	s.awaitStatus(204, 1, "PUT", "/v1/buckets/b/keys/"+key, value)
}

// awaitStates waits until the site lists exactly the given other sites, as in "west=following".
func (s namedSite) awaitStates(want ...string) {
	s.t.Helper()
	slices.Sort(want)

	s.await(fmt.Sprint(s.name, " to list ", want), func() error {
		links, err := s.admin.Links(s.t.Context())

		var got []string
		for _, l := range links {
			if l.State != admin.LinkWaiting { // An open invitation is not a site.
				got = append(got, l.Site+"="+string(l.State))
			}
		}
		if slices.Sort(got); !slices.Equal(got, want) {
			return fmt.Errorf("the links are %+v (error: %v)", links, err)
		}
		return nil
	})
}

// awaitMesh waits until each of the sites follows all others, and lists no further site.
func awaitMesh(sites ...namedSite) {
	for _, s := range sites {
		s.t.Helper()

		var want []string
		for _, other := range sites {
			if other != s {
				want = append(want, other.name+"=following")
			}
		}
		s.awaitStates(want...)
	}
}

func TestLinkGrowsToFiveSites(t *testing.T) {
	withNamedSites(t, strings.Fields("s1 s2 s3 s4 s5"), func(t *testing.T, sites []namedSite) {
		sites[0].putKey("gone", "v")
		for i, s := range sites[1:] {
			sites[i].mustAdd(s)
		}
		awaitMesh(sites...)

		_, err := sites[2].invite()
		wantError(t, err, "limit of 5 sites")

		want := map[string]string{"gone": "v"}
		var all []*site
		for _, s := range sites {
			s.putKey(s.name, "v")
			want[s.name], all = "v", append(all, s.site)
		}
		awaitValues(want, all...)

		sites[4].deleteKey("gone")
		want["gone"] = ""
		awaitValues(want, all...)
		awaitPurge(all...)
		wantValues(want, all...)
	})
}

func TestChangesCrossAThirdSiteWhileAPairIsPaused(t *testing.T) {
	withThreeSites(t, func(t *testing.T, east, west, north namedSite) {
		east.putKey("gone", "v")
		awaitValues(map[string]string{"gone": "v"}, north.site)

		_, err := east.admin.PauseLink(t.Context(), "b", "north")
		east.wantNoError(err)
		east.awaitStates("north=paused", "west=following")

		want := map[string]string{"gone": "", "k": "v"}
		east.deleteKey("gone")
		north.putKey("k", "v")
		awaitValues(want, east.site, west.site, north.site)

		// Only west can ask all sites, and its round purges the tombstone everywhere.
		awaitPurge(east.site, west.site, north.site)
		wantValues(want, east.site, west.site, north.site)

		_, err = east.admin.ResumeLink(t.Context(), "b", "north")
		east.wantNoError(err)
		awaitMesh(east, west, north)

		_, err = east.admin.PauseLink(t.Context(), "b", "south")
		wantError(t, err, `linked with north and west, but not with a site named "south"`)
	})
}

func TestLostSiteBlocksThePurgeUntilItIsRemoved(t *testing.T) {
	withThreeSites(t, func(t *testing.T, east, west, north namedSite) {
		north.putKey("gone", "v")
		awaitValues(map[string]string{"gone": "v"}, east.site, west.site)

		// A verification is about to check north.
		var cursor string
		for !strings.HasPrefix(cursor, "there.") {
			cursor = must(east.admin.VerifyLink(t.Context(), "b", "", cursor)).Cursor
		}

		// The last write of north reaches only west.
		_, err := east.admin.PauseLink(t.Context(), "b", "")
		east.wantNoError(err)
		north.putKey("last", "v")
		awaitValues(map[string]string{"last": "v"}, west.site)
		north.StopAll()

		_, err = east.admin.ResumeLink(t.Context(), "b", "")
		east.wantNoError(err)
		east.deleteKey("gone")
		want := map[string]string{"gone": "", "last": "v"}
		awaitValues(want, east.site, west.site)
		west.awaitBlocker("waits for site north")

		_, err = east.invite()
		wantError(t, err, "site north is not ready")

		east.wantNoError(east.admin.RemoveSite(t.Context(), "b", "north"))
		awaitMesh(east, west)
		awaitPurge(east.site, west.site)

		_, err = east.admin.VerifyLink(t.Context(), "b", "", cursor)
		east.wantNoError(err)

		// North comes back with the deleted value.
		north.Start(1)
		north.awaitStates("east=rejected", "west=rejected")
		wantError(t, west.add(north), "cannot return")
		wantValues(want, east.site, west.site)
	})
}

func TestThirdSiteMustBeNewAndEmpty(t *testing.T) {
	withNamedSites(t, strings.Fields("east west north south"), func(t *testing.T, s []namedSite) {
		east, west, north, south := s[0], s[1], s[2], s[3]
		east.mustAdd(west)

		north.putKey("k", "v")
		wantError(t, east.add(north), "joins a link of other sites must be empty")
		wantError(t, east.add(namedSite{west.site, "north"}), "already site west")
		wantError(t, east.add(namedSite{south.site, "west"}), "already has a site named west")

		// South has had a link with north, and both are empty again.
		north.deleteKey("k")
		north.mustAdd(south)
		south.wantNoError(south.admin.RemoveLink(t.Context(), "b"))
		wantError(t, east.add(south), "must never have had a link")

		awaitMesh(east, west)
	})
}

func TestInterruptedAdditionIsFinishedOnlyByItsInviter(t *testing.T) {
	withNamedSites(t, strings.Fields("east west north"), func(t *testing.T, s []namedSite) {
		east, west, north := s[0], s[1], s[2]
		east.mustAdd(west)
		east.putKey("k", "v")

		withdrawn := must(east.invite())
		east.wantNoError(east.admin.WithdrawInvitation(t.Context(), "b"))
		wantError(t, north.accept(withdrawn), "no longer accepts this invitation")
		wantError(t, east.admin.WithdrawInvitation(t.Context(), "b"), "no open invitation")

		invitation := interruptAddition(east, north)
		wantError(t, west.add(north), "finish an interrupted addition")

		north.wantNoError(north.accept(invitation))
		awaitMesh(east, west, north)
		awaitValues(map[string]string{"k": "v"}, north.site)
	})
}

func TestRenewalAndVerificationOfOneSiteOrAll(t *testing.T) {
	withThreeSites(t, func(t *testing.T, east, west, north namedSite) {
		renew := &admin.InviteOptions{Renew: true, Site: "north", URLs: east.urls}
		invitation := must(east.admin.InviteLink(t.Context(), "b", renew))
		wantError(t, west.accept(invitation), "renews the link with site north")
		north.wantNoError(north.accept(invitation))

		renew.Site = ""
		invitation = must(east.admin.InviteLink(t.Context(), "b", renew))
		west.wantNoError(west.accept(invitation))

		// North learns the new credentials from west.
		east.await("the renewal to reach north", func() error {
			_, err := north.admin.VerifyLink(t.Context(), "b", "east", "")
			if err == nil {
				_, err = east.admin.VerifyLink(t.Context(), "b", "north", "")
			}
			return err
		})

		east.putKey("k", "v")
		awaitValues(map[string]string{"k": "v"}, west.site, north.site)
		awaitMesh(east, west, north)

		// The key is compared in both directions with each site.
		for name, want := range map[string]int64{"north": 2, "": 4} {
			var compared int64
			for cursor, isDone := "", false; !isDone; isDone = cursor == "" {
				v := must(east.admin.VerifyLink(t.Context(), "b", name, cursor))
				if len(v.Differences) > 0 {
					t.Errorf("the verification has found %+v", v.Differences)
				}
				cursor, compared = v.Cursor, compared+v.ComparedKeys
			}

			if compared != want {
				t.Errorf("verifying %q has compared %d keys, want %d", name, compared, want)
			}
		}
	})
}

// Each of the two other sites offers every key, both during the first copy and later.
func TestValueCrossesToEachSiteOnce(t *testing.T) {
	withNamedSites(t, strings.Fields("east west north"), func(t *testing.T, s []namedSite) {
		const keys, valueBytes = 100, 10_000
		east, west, north := s[0], s[1], s[2]
		east.mustAdd(west)

		want := map[string]string{}
		write := func() {
			for range keys {
				key := fmt.Sprint(len(want))
				want[key] = strings.Repeat("v", valueBytes)
				east.putKey(key, want[key])
			}
		}

		write()
		awaitValues(want, west.site)
		east.mustAdd(north)
		awaitMesh(s...)
		write()
		awaitValues(want, west.site, north.site)

		sent := east.sentBytes.Load() + west.sentBytes.Load() + north.sentBytes.Load()
		if needed := int64(2 * len(want) * valueBytes); sent > needed*5/4 {
			t.Errorf("the sites have sent %d bytes for %d bytes of values", sent, needed)
		}
	})
}

func TestInvitingAFurtherSiteCannotChangeTheInviter(t *testing.T) {
	withNamedSites(t, strings.Fields("east west north"), func(t *testing.T, s []namedSite) {
		east, west, north := s[0], s[1], s[2]
		east.mustAdd(west)

		for _, o := range []*admin.InviteOptions{{Name: "north"}, {URLs: north.urls}} {
			_, err := west.admin.InviteLink(t.Context(), "b", o)
			wantError(t, err, "other sites know this site as west")
		}

		west.mustAdd(north)
		awaitMesh(east, west, north)
	})
}

// A used invitation never expires, and may be left in a file. It must not let its holder describe
// the site that has accepted it.
func TestUsedInvitationCannotChangeASite(t *testing.T) {
	withNamedSites(t, strings.Fields("east west"), func(t *testing.T, s []namedSite) {
		east, west := s[0], s[1]
		invitation := must(east.invite())
		west.wantNoError(west.accept(invitation))
		west.wantNoError(west.accept(invitation))

		o := &admin.AcceptOptions{URLs: append([]string{"http://192.0.2.1:4700"}, west.urls...)}
		_, err := west.admin.AcceptLink(t.Context(), "b", invitation, o)
		wantError(t, err, "already been used")
		awaitMesh(east, west)
	})
}

// The response to a renewal holds a list, which may name a site that the sender has added.
func TestRenewalIgnoresTheListOfASiteThatWasRemovedMeanwhile(t *testing.T) {
	withNamedSites(t, strings.Fields("east west north south"), func(t *testing.T, s []namedSite) {
		east, west, north, south := s[0], s[1], s[2], s[3]
		east.mustAdd(west)
		east.mustAdd(north)
		awaitMesh(east, west, north)

		// No site can pull the list of north, and west removes north while it accepts the renewal.
		north.setIntercept(func(op string, body []byte) []byte {
			if op == "sites" {
				return nil
			}
			if op == "pair" && strings.Contains(string(body), "south") {
				_ = west.admin.RemoveSite(t.Context(), "b", "north") // The list is checked below.
			}
			return body
		})
		south.setIntercept(func(string, []byte) []byte { return nil })
		wantError(t, north.add(south), "Site north has added this site, but site")

		renew := &admin.InviteOptions{Renew: true, Site: "west", URLs: north.urls}
		err := west.accept(must(north.admin.InviteLink(t.Context(), "b", renew)))
		awaitMesh(east, west)
		wantError(t, err, "changed by another request")
	})
}

// The old credential may have leaked, so only the invitation may restore the link.
func TestRenewalRevokesTheCredentialOfTheOtherSite(t *testing.T) {
	withNamedSites(t, strings.Fields("east west"), func(t *testing.T, s []namedSite) {
		east, west := s[0], s[1]
		east.mustAdd(west)
		awaitMesh(east, west)

		renew := &admin.InviteOptions{Renew: true, URLs: east.urls}
		invitation := must(east.admin.InviteLink(t.Context(), "b", renew))
		_, err := west.admin.VerifyLink(t.Context(), "b", "", "")
		wantError(t, err, "rejected")
		wantError(t, east.admin.WithdrawInvitation(t.Context(), "b"), "cannot be withdrawn")

		west.wantNoError(west.accept(invitation))
		east.putKey("k", "v")
		awaitValues(map[string]string{"k": "v"}, west.site)
	})
}

func TestInterruptedAdditionCanBeWithdrawn(t *testing.T) {
	withNamedSites(t, strings.Fields("east west north"), func(t *testing.T, s []namedSite) {
		east, west, north := s[0], s[1], s[2]
		east.mustAdd(west)
		invitation := interruptAddition(east, north)

		east.wantNoError(east.admin.WithdrawInvitation(t.Context(), "b"))
		wantError(t, north.accept(invitation), "no longer accepts this invitation")

		east.putKey("gone", "v")
		east.deleteKey("gone")
		awaitMesh(east, west)
		awaitPurge(east.site, west.site)
	})
}

// interruptAddition makes the inviter unreachable after the dry run, so that only the newcomer
// records the link. It returns the invitation.
func interruptAddition(inviter, newcomer namedSite) string {
	invitation := must(inviter.invite())
	interruptAcceptance(inviter, newcomer, invitation)
	return invitation
}

// interruptAcceptance is like interruptAddition, for any invitation.
func interruptAcceptance(inviter, invitee namedSite, invitation string) {
	inviter.setIntercept(func(op string, body []byte) []byte {
		if op == "pair" {
			inviter.isDown.Store(true)
		}
		return body
	})

	if invitee.accept(invitation) == nil {
		inviter.t.Fatal("the acceptance was not interrupted")
	}

	inviter.intercept.Store(nil)
	setReachable(true, inviter.site)
}

func TestThirdSiteFollowsOneOfTwoMutualRemovals(t *testing.T) {
	withThreeSites(t, func(t *testing.T, east, west, north namedSite) {
		setReachable(false, east.site, west.site)
		east.wantNoError(east.admin.RemoveSite(t.Context(), "b", "west"))
		west.wantNoError(west.admin.RemoveSite(t.Context(), "b", "east"))

		// North follows the removal that it learns of first, and ignores the removed site's list.
		setReachable(true, west.site)
		awaitMesh(west, north)
		setReachable(true, east.site)
		east.awaitStates("north=rejected")

		west.putKey("gone", "v")
		west.deleteKey("gone")
		awaitPurge(west.site, north.site)
		awaitMesh(west, north)
	})
}

// The holder of a renewal for all sites can describe any of them, so a removed site could take the
// place of another.
func TestRemovalRevokesARenewalForAllSites(t *testing.T) {
	for _, remover := range []string{"east", "west"} {
		t.Run(remover, func(t *testing.T) {
			withThreeSites(t, func(t *testing.T, east, west, _ namedSite) {
				renew := &admin.InviteOptions{Renew: true, URLs: east.urls}
				invitation := must(east.admin.InviteLink(t.Context(), "b", renew))

				if remover == "east" {
					east.wantNoError(east.admin.RemoveSite(t.Context(), "b", "north"))
				} else {
					// East can pull the list of west once west has recorded the new credential.
					interruptAcceptance(east, west, invitation)
					west.wantNoError(west.admin.RemoveSite(t.Context(), "b", "north"))
					east.awaitStates("west=following")
				}
				wantError(t, west.accept(invitation), "no longer accepts this invitation")

				west.wantNoError(west.accept(must(east.admin.InviteLink(t.Context(), "b", renew))))
				awaitMesh(east, west)
			})
		})
	}
}

func TestConcurrentAdditionsCannotExceedTheLimit(t *testing.T) {
	withNamedSites(t, strings.Fields("s1 s2 s3 s4 s5 s6"), func(t *testing.T, s []namedSite) {
		for _, newcomer := range s[1:4] {
			s[0].mustAdd(newcomer)
		}
		awaitMesh(s[:4]...)

		// Both dry runs succeed before either addition continues.
		inviters, newcomers := s[:2], s[4:]
		invitations := []string{must(s[0].invite()), must(s[1].invite())}
		errs := make([]error, len(inviters))

		var dryRuns, additions sync.WaitGroup
		dryRuns.Add(len(inviters))
		for i, inviter := range inviters {
			inviter.setIntercept(func(op string, body []byte) []byte {
				if op == "pair" {
					inviter.intercept.Store(nil)
					dryRuns.Done()
					dryRuns.Wait()
				}
				return body
			})
			additions.Go(func() { errs[i] = newcomers[i].accept(invitations[i]) })
		}
		additions.Wait()

		loser := slices.IndexFunc(errs, func(err error) bool { return err != nil })
		if loser < 0 {
			t.Fatal("both additions have succeeded")
		}
		wantError(t, errs[loser], "limit of 5 sites")

		// The other addition may have failed too. A withdrawal makes room for it.
		winner := 1 - loser
		s[loser].wantNoError(s[loser].admin.WithdrawInvitation(t.Context(), "b"))
		newcomers[winner].wantNoError(newcomers[winner].accept(invitations[winner]))
		awaitMesh(s[0], s[1], s[2], s[3], newcomers[winner])
	})
}

// withBackedUpMap runs a test on three sites that have linked the map bucket b. rewind restores a
// backup at east.
func withBackedUpMap(t *testing.T, test func(t *testing.T, east, north namedSite, rewind func() admin.BackupJob)) {
	dir := t.TempDir()
	o := Options{Nodes: 1, Settings: []string{"STARLING_BACKUP_TARGETS=" + dir}}
	withNamedSitesOf(t, o, strings.Fields("east central north"), func(t *testing.T, s []namedSite) {
		for _, site := range s {
			site.awaitStatus(204, 1, "DELETE", "/v1/buckets/b?confirm=b", "")
			site.declare("b", `{"conflicts":"map"}`)
		}

		east := s[0]
		east.awaitStatus(200, 1, "PATCH", "/v1/buckets/b/keys/k", `[{"op":"increment","path":"/n","delta":1}]`)
		east.mustAdd(s[1])
		east.mustAdd(s[2])
		awaitMesh(s...)

		id := east.runBackupJob(dir, admin.BackupRequest{Kind: admin.JobCreate}).Backup
		test(t, east, s[2], func() admin.BackupJob {
			return east.runBackupJob(dir, admin.BackupRequest{Kind: admin.JobRestore, Rewind: true, Backup: id})
		})
	})
}

// North is the last site in the order of the comparisons.
func TestRestoreIsRefusedWhileTheThirdSiteIsDown(t *testing.T) {
	withBackedUpMap(t, func(t *testing.T, east, north namedSite, rewind func() admin.BackupJob) {
		north.StopAll()
		if job := rewind(); job.Keys > 0 || !strings.Contains(job.Error, "site north") {
			t.Fatalf("restoring while north is down: %+v", job)
		}

		north.Start(1)
		east.awaitStates("central=following", "north=following")
		if job := rewind(); job.State != admin.JobDone {
			t.Fatalf("restoring after north has returned: %+v", job)
		}
	})
}

func TestRestoreStopsWaitingForARemovedSite(t *testing.T) {
	withBackedUpMap(t, func(t *testing.T, east, north namedSite, rewind func() admin.BackupJob) {
		resume := make(chan struct{})
		defer close(resume)

		// East removes north while it waits for the response of north.
		north.setIntercept(func(op string, body []byte) []byte {
			if op == "verify" {
				_ = east.admin.RemoveSite(t.Context(), "b", "north") // The job's error is checked below.
				<-resume
			}
			return body
		})

		began := time.Now()
		job := rewind()
		if took := time.Since(began); took > 10*time.Second || !strings.Contains(job.Error, "added or removed") {
			t.Fatalf("after %v of virtual time, the job is %+v", took, job)
		}

		if job := rewind(); job.State != admin.JobDone {
			t.Fatalf("restoring without north: %+v", job)
		}
	})
}

func TestRedisBucketAcrossThreeSites(t *testing.T) {
	withNamedSites(t, strings.Fields("east west north"), func(t *testing.T, s []namedSite) {
		east, west, north := s[0], s[1], s[2]
		awaitReply := func(command, want string, sites ...namedSite) {
			t.Helper()
			for _, site := range sites {
				site.await("the sites to converge", func() error {
					if got := site.redis(1, command); got != want {
						return fmt.Errorf("%s at %s returns %s, want %s", command, site.name, got, want)
					}
					return nil
				})
			}
		}

		for _, site := range s {
			site.declare("redis", `{"conflicts":"redis"}`)
		}
		east.redis(1, "SET gone v")
		east.redis(1, "INCR hits")
		west.wantNoError(tryLink(east.site, west.site, "redis"))
		north.wantNoError(tryLink(west.site, north.site, "redis"))
		awaitReply("GET gone", "v", s...)

		// North keeps the deleted value during the cut. Afterwards, two sites offer each increment.
		must(north.admin.PauseLink(t.Context(), "redis", ""))
		east.redis(1, "DEL gone")
		east.redis(1, "INCRBY hits 10")
		west.redis(1, "INCRBY hits 100")
		north.redis(1, "INCRBY hits 1000")
		awaitReply("GET hits", "111", east, west)
		awaitReply("GET gone", "(nil)", east, west)
		east.awaitBlocker("waits for site")

		must(north.admin.ResumeLink(t.Context(), "redis", ""))
		awaitReply("GET hits", "1111", s...)
		awaitPurge(east.site, west.site, north.site)

		// The last increments follow any older change through the feeds.
		for _, site := range s {
			site.redis(1, "INCR hits")
		}
		awaitReply("GET hits", "1114", s...)

		for _, site := range s {
			if got := site.redis(1, "GET gone"); got != "(nil)" {
				t.Errorf("the deleted key has the value %s at %s", got, site.name)
			}
		}
	})
}

// A new site that only its inviter lists would be cut off for good by the loss of that inviter.
func TestAdditionSurvivesTheLossOfItsInviter(t *testing.T) {
	withNamedSites(t, []string{"east", "west", "north"}, func(t *testing.T, s []namedSite) {
		east, west, north := s[0], s[1], s[2]
		east.mustAdd(west)
		west.mustAdd(north)

		west.isDown.Store(true)
		east.wantNoError(east.admin.RemoveSite(t.Context(), "b", "west"))

		north.putKey("k", "v")
		awaitMesh(east, north)
		awaitValues(map[string]string{"k": "v"}, east.site, north.site)
	})
}
