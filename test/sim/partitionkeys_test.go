package sim

import (
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/internal/skiptest"
)

// delimitedBy returns the properties of a bucket with a partition delimiter.
func delimitedBy(delimiter string) string {
	return fmt.Sprintf(`{"partition_delimiter":%q}`, delimiter)
}

// wantListing checks the keys on the first page of a listing. want is separated by spaces.
func (c *Cluster) wantListing(bucket, query, want string) {
	c.t.Helper()
	var page struct{ Keys []struct{ Key string } }
	a := c.request(1, "GET", "/v1/buckets/"+bucket+"/keys?"+query, "")
	err := json.Unmarshal(a.Body, &page)

	var keys []string
	for _, k := range page.Keys {
		keys = append(keys, k.Key)
	}
	if a.Status != 200 || err != nil || strings.Join(keys, " ") != want {
		c.t.Fatalf("listing %s with %q: %d %s, want %q", bucket, query, a.Status, a.Body, want)
	}
}

func (c *Cluster) clientOfNode(i int) *client.Client {
	return must(client.New(client.Options{Endpoints: []string{c.URL(i)}, HTTPClient: c.http, DisableRing: true}))
}

func TestPartitionKeysWorkInEveryMode(t *testing.T) {
	withCluster(t, 5, func(c *Cluster) {
		ctx, api := c.t.Context(), c.clientOfNode(2)
		for _, mode := range strings.Fields("siblings lww map counter redis linearizable") {
			must(api.CreateBucket(ctx, mode, client.BucketProperties{Conflicts: mode, PartitionDelimiter: "::"}))

			for _, key := range strings.Fields("a a::1 a::2 a::3 a::4::x a:b b::1") {
				switch mode {
				case "map":
					must(api.Patch(ctx, mode, key, client.Increment("/n", 7)))
				case "counter":
					must(api.Add(ctx, mode, key, 7, nil))
				default:
					must(api.Put(ctx, mode, key, []byte("7"), nil))
				}

				if v := must(api.Get(ctx, mode, key, nil)); !strings.Contains(string(v.Data), "7") {
					c.t.Fatalf("%s of %s is %q", key, mode, v.Data)
				}
			}

			c.wantListing(mode, "prefix=a:", "a::1 a::2 a::3 a::4::x a:b")
			c.wantListing(mode, "prefix=a::&after=a::1&before=a::4", "a::2 a::3")
			c.wantListing(mode, "prefix=a::&reverse=true&limit=2", "a::4::x a::3")

			must(api.DeletePrefix(ctx, mode, "a::", nil))
			c.wantListing(mode, "", "a a:b b::1")
		}
	})
}

func TestPartitionKeysHaveContextsThatNeedNoEscaping(t *testing.T) {
	withCluster(t, 1, func(c *Cluster) {
		ctx, api := c.t.Context(), c.clientOfNode(1)
		c.declare("b", delimitedBy("/"))

		token := must(api.Put(ctx, "b", "a/1", []byte("old"), nil)).Context
		must(api.Put(ctx, "b", "a/1", []byte("new"), &client.PutOptions{Context: token}))
		if v := must(api.Get(ctx, "b", "a/1", nil)); string(v.Data) != "new" || url.QueryEscape(token) != token {
			c.t.Errorf("got %q after a put with the context %q", v.Data, token)
		}
	})
}

func TestPartitionKeysNeedAllMembersAndAnEmptyBucket(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		const bucket, key = "/v1/buckets/b?confirm=b", "/v1/buckets/b/keys/a:1"
		c.split(3)
		c.wantRejected(c.request(1, "PUT", bucket, delimitedBy(":")))
		c.awaitStatus(204, 3, "PUT", key+"?w=1", "v")
		c.net.heal()
		c.awaitStatus(409, 1, "PUT", bucket, delimitedBy(":"))
		c.rejoin()
		c.awaitStatus(200, 1, "GET", key+"?consistency=all", "")

		c.awaitStatus(204, 1, "DELETE", key+"?consistency=all", "")
		c.awaitStatus(200, 1, "PUT", bucket, delimitedBy(":"))
		c.awaitStatus(204, 3, "PUT", key, "v")
		c.awaitStatus(409, 1, "PUT", bucket, delimitedBy("-"))
		c.awaitStatus(409, 1, "PUT", bucket, `{"ttl":"1h"}`)
		c.awaitStatus(200, 1, "PATCH", bucket, `{"ttl":"1h"}`)
		c.wantListing("b", "prefix=a:", "a:1")
	})
}

func TestPartitionKeysAreRejectedWhileHintsExist(t *testing.T) {
	withKeyFixture(t, func(s *keyFixture) {
		holder := 1
		for slices.Contains(s.owners, holder) {
			holder++
		}

		s.split(holder)
		s.awaitStatus(204, holder, "PUT", fixtureKeyPath+"?consistency=any", "v")
		s.net.heal()
		s.awaitStatus(409, holder, "PUT", "/v1/buckets/b", delimitedBy(":"))

		s.await("the hint is delivered", func() error {
			return errorUnless(s.request(holder, "GET", fixtureKeyPath+strict, "").Status == 200)
		})
	})
}

// Two nodes declare different delimiters, and a write arrives at every point of their race in turn.
func TestPartitionKeysDeclaredConcurrentlyLoseNoWrite(t *testing.T) {
	skiptest.Slow(t)

	withCluster(t, 3, func(c *Cluster) {
		seen := map[int]int{}
		for step := range 45 {
			name := fmt.Sprint("b", step)
			bucket := "/v1/buckets/" + name
			declared := make(chan int, 2)
			for i, delimiter := range []string{":", "-"} {
				time.AfterFunc(time.Duration(i*(step%5))*maxDelay, func() {
					declared <- c.request(1+i, "PUT", bucket+"?confirm="+name, delimitedBy(delimiter)).Status
				})
			}

			time.Sleep(time.Duration(step) * maxDelay)
			c.awaitStatus(204, 1+step%3, "PUT", bucket+"/keys/a:b-c?w=1", "v")
			seen[<-declared]++
			seen[<-declared]++

			for i := 1; i <= 3; i++ {
				c.awaitStatus(200, i, "GET", bucket+"/keys/a:b-c?consistency=all", "")
			}
			c.wantListing(name, "prefix=a:b-&consistency=all", "a:b-c")
		}

		if len(seen) != 2 || seen[200] == 0 || seen[409] == 0 {
			c.t.Errorf("the declarations got these statuses: %v, want some 200 and some 409", seen)
		}
	})
}

func TestPartitionKeysChangeKeepsFencingNumbersGrowing(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		var last uint64
		for i, delimiter := range []string{"", ":", "-", ""} {
			ctx, api := c.t.Context(), c.clientOfNode(1+i%3)
			p := client.BucketProperties{Conflicts: "linearizable", PartitionDelimiter: delimiter}
			must(api.CreateBucket(ctx, "locks", p))

			for range 3 {
				lease := must(api.Lock(ctx, "locks", "a:b-c", nil))
				if err := lease.Unlock(ctx); err != nil || lease.Fence <= last {
					c.t.Fatalf("with delimiter %q, fencing number %d follows %d (error: %v)",
						delimiter, lease.Fence, last, err)
				}
				last = lease.Fence
			}
		}
	})
}

func TestPartitionKeysInTransferPlans(t *testing.T) {
	withCluster(t, 1, func(c *Cluster) {
		c.declare("b", delimitedBy(":"))
		for i := range 20 {
			c.putKey(1, fmt.Sprint("a:", i), "", strings.Repeat("v", 10_000))
		}

		plan := must(admin.New(c.clientOfNode(1)).Plan(c.t.Context(), admin.Proposal{Join: []string{"n2"}}))
		if plan.Bytes < 200_000 || plan.Bytes > 220_000 || plan.BusySeconds == 0 {
			c.t.Errorf("the plan for 200 kB in one partition is %+v", plan)
		}
	}, "STARLING_PARTITIONS=1024")
}

func TestPartitionKeysInFeeds(t *testing.T) {
	withCluster(t, 5, func(c *Cluster) {
		c.declare("b", `{"partition_delimiter":":","changes":"1h"}`)
		c.putKey(1, "a:1", "", "v")
		c.putKey(2, "b:1", "", "v")

		one, all := c.follow(1, "b", "prefix=a:"), c.follow(2, "b", "")
		one.awaitValues(map[string]string{"a:1": "v"})

		c.putKey(3, "b:2", "", "v")
		c.putKey(4, "a:2", "", "v")
		one.awaitValues(map[string]string{"a:1": "v", "a:2": "v"})
		all.awaitValues(map[string]string{"a:1": "v", "a:2": "v", "b:1": "v", "b:2": "v"})
	})
}

// The sites also have different numbers of partitions.
func TestPartitionKeysAcrossALink(t *testing.T) {
	for _, other := range []string{":", "-", ""} {
		withSites(t, func(t *testing.T, a, b *site) {
			must(a.api.CreateBucket(t.Context(), "b", client.BucketProperties{PartitionDelimiter: ":"}))
			must(b.api.CreateBucket(t.Context(), "b", client.BucketProperties{PartitionDelimiter: other}))

			want := map[string]string{}
			write := func(s *site, suffix string) {
				for user := range 8 {
					key := fmt.Sprint(user, ":x-", suffix)
					s.putKey(1, key, "", "v")
					want[key] = "v"
				}
			}

			write(a, "1")
			write(b, "2")
			linkSites(a, b, "b")
			write(a, "3")
			write(b, "4")
			awaitValues(want, a, b)

			for _, s := range []*site{a, b} {
				s.wantListing("b", "prefix=5:x-", "5:x-1 5:x-2 5:x-3 5:x-4")
				if differences, _ := s.verify(); len(differences) > 0 {
					t.Fatalf("the sites differ: %q", differences)
				}
			}
			if got := a.awaitLink("b", admin.LinkFollowing).DifferingProperties; (len(got) == 0) != (other == ":") {
				t.Errorf("with delimiter %q, the differing properties are %v", other, got)
			}

			for key := range want {
				want[key] = ""
			}
			for user := range 8 {
				must(a.api.DeletePrefix(t.Context(), "b", fmt.Sprint(user, ":"), nil))
			}
			a.await("the tombstones to be counted", func() error {
				return errorUnless(must(a.convergence()).Tombstones > 0)
			})
			awaitPurge(a, b)
			wantValues(want, a, b)

			_, err := b.api.UpdateBucket(t.Context(), "b", client.BucketProperties{PartitionDelimiter: "+"})
			wantError(t, err, "must keep its partition_delimiter")
		})
	}
}

// Each backup is restored into its own cluster, and into one with more partitions.
func TestPartitionKeysInRestores(t *testing.T) {
	dir := t.TempDir()
	withSites(t, func(t *testing.T, a, b *site) {
		a.declare("delimited", delimitedBy(":"))
		for _, bucket := range []string{"plain", "delimited"} {
			for _, key := range []string{"a:x-1", "a:x-2", "b:x-1"} {
				must(a.api.Put(t.Context(), bucket, key, []byte("v"), nil))
			}
		}
		a.runBackupJob(dir, admin.BackupRequest{Kind: admin.JobCreate})

		for i, r := range []delimitedRestore{
			{from: "delimited", want: ":"},
			{from: "delimited", hasKey: true},
			{from: "delimited", declared: `{"ttl":"1h"}`},
			{from: "delimited", declared: delimitedBy("-"), want: "-"},
			{from: "delimited", declared: delimitedBy("-"), hasKey: true, want: "-"},
			{from: "delimited", declared: delimitedBy(":"), hasKey: true, want: ":"},
			{from: "plain", declared: delimitedBy("-"), hasKey: true, want: "-"},
		} {
			for _, s := range []*site{a, b} {
				r.check(s, dir, fmt.Sprint("merged", i), false)
				r.check(s, dir, fmt.Sprint("rewound", i), true)
			}
		}
	}, "STARLING_BACKUP_TARGETS="+dir)
}

// A delimitedRestore is a case of TestPartitionKeysInRestores.
type delimitedRestore struct {
	from string
	// declared and hasKey describe the destination, and want is its delimiter after the restore.
	declared string
	hasKey   bool
	want     string
}

func (r delimitedRestore) check(s *site, dir, to string, rewind bool) {
	ctx := s.t.Context()
	if r.declared != "" {
		s.declare(to, r.declared)
	}

	before, after, deleted := "", "a:x-1 a:x-2", int64(0)
	if r.hasKey {
		before = "a:x-3"
		must(s.api.Put(ctx, to, before, []byte("v"), nil))
		if rewind {
			deleted = 1
		} else {
			after += " " + before
		}
	}

	q := admin.BackupRequest{Kind: admin.JobRestore, Buckets: []string{r.from + "=" + to}, Rewind: rewind}
	for _, q.DryRun = range []bool{true, false} {
		s.wantListing(to, "", before)
		if job := s.runBackupJob(dir, q); job.State != admin.JobDone || job.Keys != 3 || job.Deleted != deleted {
			s.t.Fatalf("the restore %+v ended as %+v, want it done with 3 keys and %d deleted", q, job, deleted)
		}
	}

	s.wantListing(to, "prefix=a:x-", after)
	if got := must(s.api.ShowBucket(ctx, to)).Properties.PartitionDelimiter; got != r.want {
		s.t.Errorf("%s has the delimiter %q, want %q", to, got, r.want)
	}
}
