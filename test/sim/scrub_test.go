package sim

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/client/admin"

	"starling/internal/skiptest"
)

// Each of three replicas has damage in a different key, which no client reads. The background scrub
// alone has to find and repair it within its interval.
func TestScrubRepairsColdDamage(t *testing.T) {
	skiptest.Slow(t)

	synctest.Test(t, func(t *testing.T) {
		const nodes, interval = 3, 140 * time.Second
		began := time.Now()
		c := New(t, Options{Nodes: nodes, Settings: []string{fmt.Sprint("STARLING_SCRUB_INTERVAL=", interval)}})
		defer c.StopAll()

		paths := corruptibleKeys(nodes)
		for k, path := range paths {
			a := c.request(1, "PUT", path+"?consistency=all&sloppy=false", string(corruptibleValue(k)))
			if a.Status != 204 {
				t.Fatalf("PUT %s: %d %s", path, a.Status, a.Body)
			}
		}

		for i := 1; i <= nodes; i++ { // a restart moves the keys into tables
			c.Stop(i)
			c.Start(i)
			c.await("the cluster has settled", c.checkInSync)
		}

		time.Sleep(15 * time.Second) // for compactions, which would read the damage
		for i := 1; i <= nodes; i++ {
			flipInPlace(t, c.member(i).disk, corruptibleValue(2*i - 1)[512:544])
		}

		time.Sleep(time.Until(began.Add(interval * 5 / 7)))
		for i := 1; i <= nodes; i++ {
			if n := c.counter(i, "starling_store_corruption_events_total"); n != "0" {
				t.Fatalf("n%d has met the damage %s times before its scrub", i, n)
			}
		}

		if doc := getDocument[admin.Convergence](c, 1, "/v1/convergence"); doc.VerifiedSecondsAgo != nil {
			t.Errorf("a new cluster was verified %v s ago", *doc.VerifiedSecondsAgo)
		}

		time.Sleep(time.Until(began.Add(interval)))

		for i, m := range getDocument[admin.ScrubStatus](c, 1, "/v1/scrub").Members {
			healed := c.counter(i+1, "starling_store_damage_healed_total")
			if healed != "1" || m.Repairing || m.KeysLost {
				t.Errorf("%s has repaired damage %s times: %+v", m.Node, healed, m)
			}
		}

		age := getDocument[admin.Convergence](c, 1, "/v1/convergence").VerifiedSecondsAgo
		if age == nil || *age > interval.Seconds() {
			t.Errorf("the data was not verified within the interval: %v", age)
		}

		c.request(2, "POST", "/v1/scrub", "")
		time.Sleep(time.Second)
		for _, m := range getDocument[admin.ScrubStatus](c, 3, "/v1/scrub").Members {
			if m.Running || m.DamagedFiles > 0 || m.VerifiedSecondsAgo == nil || *m.VerifiedSecondsAgo > 2 {
				t.Errorf("after a requested scrub: %+v", m)
			}
		}

		for k, path := range paths {
			a := c.request(1+k%nodes, "GET", path+"?consistency=all&sloppy=false", "")
			if !bytes.Equal(a.Body, corruptibleValue(k)) {
				t.Errorf("GET %s: status %d", path, a.Status)
			}
		}
	})
}

// counter returns the value of a node's metric that has no labels.
func (c *Cluster) counter(i int, name string) string {
	_, rest, _ := bytes.Cut(c.request(i, "GET", "/metrics", "").Body, []byte("\n"+name+" "))
	value, _, _ := bytes.Cut(rest, []byte("\n"))
	return string(value)
}

// flipInPlace flips a bit of a piece of data in the tables of a running node.
func flipInPlace(t *testing.T, disk *vfs.MemFS, piece []byte) {
	synctest.Wait() // A running node may be about to delete a table.
	names, err := disk.List(dataDir)
	if err != nil {
		t.Fatal(err)
	}

	for _, name := range names {
		if !strings.HasSuffix(name, ".sst") {
			continue
		}

		f, err := disk.OpenReadWrite(disk.PathJoin(dataDir, name), vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}

		content, err := io.ReadAll(f)
		if at := bytes.Index(content, piece); at >= 0 {
			_, err = f.WriteAt([]byte{piece[0] ^ 1}, int64(at))
		}
		if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
			t.Fatal(err)
		}
	}
}
