package e2e

import (
	"cmp"
	"fmt"
	"slices"
	"testing"

	"starling/client"
	"starling/client/admin"
	"starling/store/datatype"
	"starling/store/object"
)

// longestWinsMode is a bucket mode that only this test knows. Of concurrent values it shows the
// longest.
type longestWinsMode struct{ datatype.Base }

func init() { datatype.Register(200, "longest", longestWinsMode{}) }

func (longestWinsMode) Check(value []byte) error {
	if len(value) == 0 {
		return fmt.Errorf("%w: the value must not be empty", datatype.ErrModeMismatch)
	}
	return nil
}

func (t longestWinsMode) Read(o object.Object, nowMS int64) datatype.View {
	view := t.Base.Read(o, nowMS)
	if len(view.Live) > 1 {
		byLength := func(a, b object.Sibling) int { return cmp.Compare(len(a.Value), len(b.Value)) }
		view.Live = []object.Sibling{slices.MaxFunc(view.Live, byLength)}
	}
	return view
}

// A new mode needs a type and its registration. Everything else works without knowing it.
func TestANewModeIsWrittenReadRepairedAndRestored(t *testing.T) {
	dir := t.TempDir()
	// Only anti-entropy can repair a replica.
	settings := backupSettings(dir, "STARLING_HINTS_ENABLED=false", "STARLING_READ_REPAIR_ENABLED=false")
	simulate(t, 3, settings, func(t *testing.T, c *cluster) {
		ctx := t.Context()
		o := newOperator(t, c.sim.Cluster, 2, dir)
		o.mustSucceed(o.CreateBucket(ctx, "b", client.BucketProperties{Conflicts: "longest"}))
		c.do(422, "PUT", 1, keys+"k", "")

		c.run("kill", "3")
		for _, value := range []string{"wren", "starling", "robin"} {
			o.put("b", "k", value, "")
		}
		o.wantContents("b", "k:starling")

		c.run("start", "3")
		c.awaitConvergence(1, nil)
		c.wantAtOwners("k", "starling", 3)

		backup := o.job(admin.JobCreate, admin.BackupRequest{})
		o.mustSucceed(o.admin.DropBucket(ctx, "b"))
		o.job(admin.JobRestore, admin.BackupRequest{Backup: backup.Backup, Buckets: []string{"b"}})
		o.put("b", "k", "owl", "")
		o.wantContents("b", "k:starling")
	})
}
