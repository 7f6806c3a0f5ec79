// Package scenario describes a simulated run: the number of nodes, the behavior of the clients, and
// the schedule of faults. A [Scenario] is generated from a seed or parsed from text, and both
// layers of the simulator can run it.
//
//	seed 7                             # determines everything not specified below
//	nodes 4
//	networks 2                         # the addresses of each node, which then joins by name
//	zones 2ms 30ms 80ms                # the round trips between three zones, or one for two zones
//	for 15s                            # how long the clients run
//	keys 2s                            # how often they move to a new key
//	ttl 3s                             # the TTL of every second map and counter
//	settle 4                           # the number of writes at which these keys are settled
//	history 4                          # the number of calls that a linearizable key remembers
//	skew 5s                            # the offset of a faulty clock
//	set hints_max_bytes=64KiB          # a setting for all nodes
//	client careful strict a every 50ms # workload, level, bucket, mean pause
//	batch own strict d every 250ms     # like a client, with six operations in each HTTP batch
//	pipelines 2                        # clients that send Redis pipelines; as many use sets
//	scripts 3                          # clients that send Redis scripts and transactions
//	shoppers 3                         # clients that call Update, and change their buckets' TTLs
//	reader absent a from 2s            # habit, bucket, start; optionally since=now and prefix=k1
//	delimiter /                        # the partition delimiter of the clients' buckets
//	lister a every 250ms               # a client that reads ranges of a bucket
//	quota 3000                         # the max_bytes of the clients' buckets while they run
//	backups 3                          # backups that must each hold one instant of busy buckets
//	drill join                         # a final check of availability; see Drill
//	at 1s for 3s split n1 n2
//	at 2.5s for 200ms crash n3
//
// The nodes, for and keys lines are required. "registers 10" adds ten clients of a linearizable
// bucket, and three that race to create keys in it. Buckets may have any name, except that the
// count and reset workloads require [Counters], the edit and trim workloads require [Maps], and the
// drop fault always drops [Scratch]. Every fault has a duration, even if it does not use it. A
// bucket that has a [Reader] gets a change feed.
//
// With a delimiter, this line adds a [Declaration] at n1, which races with writes at n3:
//
//	declare at 2s n1 write sloppy at 2.01s n3
//
// A site with clients of [Maps] may have an operator, who applies each [Operation] to that bucket:
//
//	operator at 3s backup
//	operator at 4s delete-prefix k1
//	operator at 5s restore             # or undelete or rewind; each uses the site's latest backup
//
// These lines add the bucket [Documents], which has indexes; see [Indexing]:
//
//	documents 20 map                   # how many never change, and the bucket's mode
//	writer strict every 150ms          # a client that changes, renews and deletes other documents
//	querier every 400ms
//	index at 3s add                    # or drop, or drop-bucket; see IndexChangeKind
//
// These lines at the end of a scenario link it with up to three further sites; see [Link]:
//
//	link journal 5s                    # how long changes are kept
//	link at 2s for 90s cut 1 2         # or mute, lossy, stall or pause, between two sites
//	link at 9s for 3s destroy 3 1      # site 3 is lost, and site 1 removes it 3s later; or evict
//	site 2 from 0s by 1                # when site 1 invites it; the next lines describe site 2
//	nodes 3
//	client own strict a every 50ms
//	at 4s for 1s crash n2
//	site 3 from 5s by 2
//	nodes 1
//
// The sites may have readers if the journal is kept for at least an hour.
//
// Package fault lists the faults. They may overlap. A fault does nothing if its node is gone or is
// controlled by another fault.
package scenario
