package observer

import (
	"testing"

	"starling/internal/rpc/rpctest"
	"starling/ring"
	"starling/server/health/diagnosis"
)

func messages() []rpctest.Message {
	counters := diagnosis.Counters{
		Syncs:          1,
		SlowSyncs:      2,
		DiskHangs:      3,
		Stalled:        4,
		Corruptions:    5,
		Pauses:         6,
		PauseTime:      7,
		HintsDelivered: 8,
		QueuedMicros:   12,
		Transferred:    10,
	}

	for i := range counters.Traffic {
		counters.Traffic[i] = uint64(i + 1)
	}

	report := diagnosis.Report{
		ID: ring.NodeID{1},
		Sample: diagnosis.Sample{
			Boot:                 1,
			Crashed:              true,
			Uptime:               2,
			Version:              "v1",
			Settings:             "durability=sync\n",
			Layout:               3,
			DiskUsed:             4,
			DiskFree:             -1,
			LacksTransferSpace:   true,
			DiskTotal:            5,
			DiskNeeded:           8,
			InMemory:             true,
			DiskError:            "input/output error",
			Unrepaired:           true,
			DiskFloor:            6,
			DiskFull:             true,
			Damaged:              7,
			Descriptors:          8,
			DescriptorLimit:      9,
			Connections:          10,
			ConnectionLimit:      11,
			Hints:                12,
			HintBytes:            13,
			HintLimitBytes:       14,
			DroppedHints:         9,
			LostKeys:             2,
			SetAsidePartitions:   3,
			UnknownKeyPartitions: 3,
			LostKeyNames:         "b/k",
			ComparisonOverdue:    15,
			UnsettledNotes:       1024,
			ExpiredPercent:       60,
			HeaviestBucket:       "orders",
			HeaviestLoad:         9,
			Quotas: []diagnosis.Quota{
				{Bucket: "carts", IsUndeclared: true, Bytes: 9, MaxBytes: 10, IsBookkeeping: true},
			},
			PausedIndex:            &diagnosis.PausedIndex{Bucket: "posts", Name: "by_tag", ExceedsQuota: true},
			UnsettledBucket:        "carts",
			RecordBytes:            5,
			RecordLimitBytes:       6,
			PurgeBlocked:           true,
			PurgeSites:             []string{"west"},
			TransferLimit:          16,
			TransferLimitRemaining: 17,
			Repair:                 18,
			RepairedKeys:           19,
			Total:                  counters,
			Expiries: []diagnosis.Expiry{{
				Kind:      diagnosis.Token,
				User:      "shop",
				ID:        "3f9c",
				CA:        "CN=root",
				Remaining: 29,
				Lifetime:  30,
				Idle:      31,
			}},
			UncertifiedHost:  "10.0.0.4",
			LostAddresses:    "rpc=10.0.0.4:4701",
			CertificateError: "no key",
			AuditError:       "disk full",
			AccessAge:        32,
			LackRevocations:  []string{"n3"},
			BackupAge:        33,
			BackupMaxAge:     34,
			BackupError:      "not shared",
			LacksBackupKey:   true,
			BackupObstacle:   "no target",
			ScrubAge:         35,
			ScrubOverdue:     36,
			ScrubError:       "no such file",
			Refusals:         []diagnosis.Refusal{{Command: "MULTI", Remedy: "Allow it.", Count: 37, Age: 38}},
		},
		Recent:      counters,
		Span:        20,
		DamageAge:   21,
		PanicAge:    22,
		LayoutAge:   23,
		ClockOffset: -24,
		Links: []diagnosis.Link{{
			Peer:     ring.NodeID{2},
			State:    diagnosis.Outdated,
			Delay:    25,
			NoGossip: true,
			Calling:  true,
			Crashes:  3,
		}},
		Onsets:  []diagnosis.Onset{{Name: "DiskFull", Subject: "n1", Age: 26}},
		Actions: []diagnosis.Action{{Number: 27, Age: 28, Text: "Somebody did it."}},
	}

	reply := rpctest.Of("answer",
		healthResponse{ClockMicros: 1, Report: report, Checked: []diagnosis.Report{report}}, healthMethod.Reply)
	last := rpctest.Of("farewell", exitNotice{Reason: diagnosis.Stopped, Last: report}, exitNoticeMethod.Request)
	reply.NeverEmpty, last.NeverEmpty = true, true

	return []rpctest.Message{
		rpctest.Of(
			"question",
			healthRequest{
				From:          ring.NodeID{1},
				Boot:          2,
				Check:         []ring.NodeID{{3}},
				Settings:      4,
				LostAddresses: "rpc=10.0.0.1:4701",
			},
			healthMethod.Request,
		),
		reply,
		last,
	}
}

func TestMessages(t *testing.T) { rpctest.Check(t, messages()) }

func FuzzMessages(f *testing.F) { rpctest.Fuzz(f, messages()) }
