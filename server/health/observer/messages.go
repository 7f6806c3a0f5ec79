package observer

import (
	"encoding/json"
	"math"

	"starling/internal/rpc"
	"starling/ring"
	"starling/server/health/diagnosis"
	"starling/server/health/traffic"
	"starling/store/codec"
)

var (
	healthMethod = rpc.NewMethod(27, "health", rpc.Interactive,
		rpc.Message(codeHealthRequest), rpc.Message(codeHealthResponse))
	exitNoticeMethod = rpc.NewMethod(28, "farewell", rpc.Interactive, rpc.Message(codeExitNotice), rpc.None)
	pastMethod       = rpc.NewMethod(29, "past", rpc.Bulk, rpc.None, rpc.Message(codePast))
)

// healthRequest requests a node's report.
type healthRequest struct {
	From ring.NodeID
	Boot uint64
	// Check lists members that the receiver should probe before it responds.
	Check []ring.NodeID
	// Settings is the hash of the sender's settings. A receiver with the same settings omits them
	// from its report, which saves most of the report's size.
	Settings uint64
	// LostAddresses is the sender's [diagnosis.Sample.LostAddresses].
	LostAddresses string
}

type healthResponse struct {
	// ClockMicros is the node's wall clock, in Unix microseconds.
	ClockMicros int64
	Report      diagnosis.Report
	// Checked holds the reports of the members in Check that responded.
	Checked []diagnosis.Report
}

// exitNotice announces that a node is shutting down.
type exitNotice struct {
	Reason diagnosis.LinkState
	// Last is the node's final report, which covers the time since it was last polled.
	Last diagnosis.Report
}

// Limits on message fields.
const (
	maxCount    = math.MaxInt64
	maxNumber   = math.MaxUint64
	maxSettings = 64 << 10
	maxOnsets   = 32 * ring.MaxMembers
	maxPast     = 32 << 20
)

func codeHealthRequest(c *codec.Codec, q *healthRequest) {
	c.ID(1, &q.From)
	codec.Number(c, 2, &q.Boot, maxNumber)
	codec.List(c, 3, &q.Check, ring.MaxMembers, codeID)
	c.Fixed(4, &q.Settings)
	c.Short(5, &q.LostAddresses)
}

// codeID encodes or decodes a required node ID as field 1.
func codeID(c *codec.Codec, id *ring.NodeID) {
	c.ID(1, id)
	if c.Reading() && id.IsZero() {
		c.FailMessage("missing node ID")
	}
}

func codeHealthResponse(c *codec.Codec, a *healthResponse) {
	c.Signed(1, &a.ClockMicros)
	codec.One(c, 2, &a.Report, codeReport)
	codec.List(c, 3, &a.Checked, ring.MaxMembers, codeReport)
}

func codeExitNotice(c *codec.Codec, f *exitNotice) {
	codec.Number(c, 1, &f.Reason, math.MaxUint8)
	codec.One(c, 2, &f.Last, codeReport)
}

func codeReport(c *codec.Codec, r *diagnosis.Report) {
	codeID(c, &r.ID)
	codec.One(c, 2, &r.Sample, codeSample)
	codec.One(c, 3, &r.Recent, codeCounters)
	codec.Count(c, 4, &r.Span, maxCount)
	codec.Count(c, 5, &r.DamageAge, maxCount)
	codec.Count(c, 6, &r.PanicAge, maxCount)
	codec.Count(c, 7, &r.LayoutAge, maxCount)
	c.Signed(8, (*int64)(&r.ClockOffset))
	codec.List(c, 9, &r.Links, 2*ring.MaxMembers, codeLink)
	codec.List(c, 10, &r.Onsets, maxOnsets, codeOnset)
	codec.List(c, 11, &r.Actions, 4*diagnosis.MaxActions, codeAction)
}

func codeSample(c *codec.Codec, s *diagnosis.Sample) {
	codec.Number(c, 1, &s.Boot, maxNumber)
	c.Flag(2, &s.Crashed)
	codec.Count(c, 3, &s.Uptime, maxCount)
	c.Short(4, &s.Version)
	c.Text(5, &s.Settings, maxSettings)
	c.Fixed(6, &s.Layout)
	codec.Count(c, 7, &s.DiskUsed, maxCount)
	c.Signed(8, &s.DiskFree)
	c.Signed(9, &s.DiskTotal)
	codec.Count(c, 10, &s.DiskFloor, maxCount)
	c.Flag(11, &s.DiskFull)
	codec.Count(c, 12, &s.Damaged, math.MaxInt32)
	codec.Count(c, 13, &s.Descriptors, math.MaxInt32)
	codec.Count(c, 14, &s.DescriptorLimit, math.MaxInt32)
	codec.Count(c, 15, &s.Connections, math.MaxInt32)
	codec.Count(c, 16, &s.ConnectionLimit, math.MaxInt32)
	codec.Count(c, 17, &s.Hints, maxCount)
	codec.Count(c, 18, &s.HintBytes, maxCount)
	codec.Count(c, 19, &s.HintLimitBytes, maxCount)
	codec.Count(c, 20, &s.ComparisonOverdue, maxCount)
	c.Flag(21, &s.PurgeBlocked)
	codec.Count(c, 22, &s.TransferLimit, maxCount)
	codec.Count(c, 23, &s.TransferLimitRemaining, maxCount)
	codec.Number(c, 24, &s.Repair, maxNumber)
	codec.Number(c, 25, &s.RepairedKeys, maxNumber)
	codec.One(c, 26, &s.Total, codeCounters)
	c.Short(29, &s.CertificateError)
	c.Short(30, &s.AuditError)
	codec.Count(c, 31, &s.AccessAge, maxCount)
	codec.Count(c, 32, &s.BackupAge, maxCount)
	codec.Count(c, 33, &s.BackupMaxAge, maxCount)
	c.Short(34, &s.BackupError)
	codec.Count(c, 45, &s.DroppedHints, maxCount)
	codec.Count(c, 50, &s.LostKeys, math.MaxInt32)
	codec.Count(c, 51, &s.UnknownKeyPartitions, math.MaxInt32)
	c.Text(52, &s.LostKeyNames, diagnosis.MaxLostKeyNamesBytes)
	codec.Count(c, 53, &s.ScrubAge, maxCount)
	codec.Count(c, 54, &s.ScrubOverdue, maxCount)
	c.Short(55, &s.ScrubError)
	codec.List(c, 60, &s.Expiries, diagnosis.MaxExpiries, codeExpiry)
	c.Short(61, &s.UncertifiedHost)
	c.Short(62, &s.LostAddresses)
	codec.List(c, 65, &s.Refusals, diagnosis.MaxRefusals, codeRefusal)
	codec.Count(c, 66, &s.UnsettledNotes, math.MaxInt32)
	c.Short(67, &s.UnsettledBucket)
	codec.Count(c, 68, &s.RecordBytes, maxCount)
	codec.Count(c, 69, &s.RecordLimitBytes, maxCount)
	codec.Count(c, 74, &s.ExpiredPercent, 100)
	codec.Count(c, 80, &s.DiskNeeded, maxCount)
	c.Flag(81, &s.InMemory)
	c.Short(82, &s.DiskError)
	c.Flag(83, &s.Unrepaired)
	codec.Count(c, 84, &s.SetAsidePartitions, math.MaxInt32)
	c.Flag(88, &s.LacksTransferSpace)
	c.Short(90, &s.HeaviestBucket)
	codec.Number(c, 91, &s.HeaviestLoad, maxNumber)
	codec.List(c, 95, &s.Quotas, diagnosis.MaxQuotas, codeQuota)
	c.Short(110, &s.BackupObstacle)
	c.Texts(111, &s.PurgeSites, diagnosis.MaxPurgeSites)
	c.Flag(115, &s.LacksBackupKey)
	c.Texts(130, &s.LackRevocations, ring.MaxMembers)
	codec.Pointer(c, 135, &s.PausedIndex, func(c *codec.Codec, p *diagnosis.PausedIndex) {
		c.Short(1, &p.Bucket)
		c.Short(2, &p.Name)
		c.Flag(3, &p.ExceedsQuota)
	})
}

func codeQuota(c *codec.Codec, q *diagnosis.Quota) {
	c.Short(1, &q.Bucket)
	c.Flag(2, &q.IsUndeclared)
	codec.Count(c, 3, &q.Bytes, maxCount)
	codec.Count(c, 4, &q.MaxBytes, maxCount)
	c.Flag(5, &q.IsBookkeeping)
}

func codeRefusal(c *codec.Codec, r *diagnosis.Refusal) {
	c.Short(1, &r.Command)
	c.Short(2, &r.Remedy)
	codec.Number(c, 3, &r.Count, maxNumber)
	codec.Count(c, 4, &r.Age, maxCount)
}

func codeExpiry(c *codec.Codec, e *diagnosis.Expiry) {
	codec.Number(c, 1, &e.Kind, math.MaxUint8)
	c.Short(2, &e.User)
	c.Short(3, &e.ID)
	c.Short(4, &e.CA)
	codec.Count(c, 5, &e.Remaining, maxCount)
	codec.Count(c, 6, &e.Lifetime, maxCount)
	codec.Count(c, 7, &e.Idle, maxCount)
}

func codeCounters(c *codec.Codec, x *diagnosis.Counters) {
	if c.NonEmpty(1, x.Traffic != traffic.Counts{}) {
		codec.ArrayOrNone(c, 1, x.Traffic[:])
	}

	codec.Number(c, 2, &x.Syncs, maxNumber)
	codec.Number(c, 3, &x.SlowSyncs, maxNumber)
	codec.Number(c, 4, &x.DiskHangs, maxNumber)
	codec.Count(c, 5, &x.Stalled, maxCount)
	codec.Number(c, 6, &x.Corruptions, maxNumber)
	codec.Number(c, 7, &x.Pauses, maxNumber)
	codec.Count(c, 8, &x.PauseTime, maxCount)
	codec.Number(c, 9, &x.HintsDelivered, maxNumber)
	codec.Number(c, 11, &x.Transferred, maxNumber)
	codec.Number(c, 12, &x.QueuedMicros, maxNumber)
}

func codeLink(c *codec.Codec, l *diagnosis.Link) {
	codeID(c, &l.Peer)
	codec.Number(c, 2, &l.State, math.MaxUint8)
	codec.Count(c, 3, &l.Delay, maxCount)
	c.Flag(4, &l.NoGossip)
	codec.Count(c, 5, &l.Crashes, math.MaxInt32)
	c.Flag(6, &l.Calling)
}

func codeOnset(c *codec.Codec, o *diagnosis.Onset) {
	c.Short(1, &o.Name)
	c.Short(2, &o.Subject)
	codec.Count(c, 3, &o.Age, maxCount)
}

func codeAction(c *codec.Codec, a *diagnosis.Action) {
	codec.Number(c, 1, &a.Number, maxNumber)
	codec.Count(c, 2, &a.Age, maxCount)
	c.Short(3, &a.Text)
}

// codePast encodes the history and events as the API's JSON documents. Efficiency does not matter,
// because a node requests them only once.
func codePast(c *codec.Codec, p *diagnosis.Past) {
	var b []byte
	if !c.Reading() {
		b, _ = json.Marshal(p) // cannot fail: p holds only strings, times and finite numbers
	}

	c.Bytes(1, &b, maxPast)
	if c.Reading() {
		if err := json.Unmarshal(b, p); err != nil {
			c.FailMessage("%v", err)
		}
	}
}
