package config

import (
	"log/slog"
	"strings"
	"time"

	"starling/internal/certs"
)

// field is one row of the table of settings.
type field struct {
	name    string // key in the file
	def     string // default, in the text form that set takes
	derived string // what stands for the default where it is computed
	about   string
	label   string // kind of the value in --help
	allowed string // what set takes, for errors and documentation
	repeats bool   // the flag may be given more than once
	set     func(c *Config, text string) bool
	get     func(c *Config) string
}

func (f field) flag() string { return strings.ReplaceAll(f.name, "_", "-") }
func (f field) env() string  { return envPrefix + strings.ToUpper(f.name) }

// shownDefault is the default for people.
func (f field) shownDefault() string {
	if f.derived != "" {
		return f.derived
	}
	return f.def
}

// bind makes a row from a kind of value and the place where it is kept.
func bind[T any](name, def string, k kind[T], at func(*Config) *T, about string) field {
	return field{
		name: name, def: def, about: about, label: k.label, allowed: k.allowed,
		set: func(c *Config, text string) bool {
			v, ok := k.parse(text)
			if ok {
				*at(c) = v
			}
			return ok
		},
		get: func(c *Config) string { return k.format(*at(c)) },
	}
}

// derive marks a row whose default is computed.
func derive(f field, from string) field {
	f.derived = from
	return f
}

// many marks a row whose flag may be repeated.
func many(f field) field {
	f.repeats = true
	return f
}

const (
	kib int64 = 1 << 10
	mib       = kib << 10
	gib       = mib << 10
	tib       = gib << 10

	maxMemoryLimit = 64 * tib

	day  = 24 * time.Hour
	year = 365 * day
)

// fields is the table of settings, in the order of the documentation.
var fields = []field{
	derive(bind("name", "", label(false), func(c *Config) *string { return &c.Name },
		"Name of this node in answers and tables. No other member may have it. With certs_dir it is the name in the certificate, and cannot change."), "the host name"),
	bind("data_dir", "./starling-data", path(), func(c *Config) *string { return &c.DataDir },
		"Directory of this node's data. It holds the node's identity: never copy it, never share it."),

	bind("http", "127.0.0.1:4700", listenAddress(), func(c *Config) *string { return &c.HTTP },
		"Address that serves clients. Like the other two, it must be on loopback unless certs_dir or insecure is set."),
	bind("rpc", "127.0.0.1:4701", listenAddress(), func(c *Config) *string { return &c.RPC },
		"Address that serves other nodes."),
	bind("gossip", "127.0.0.1:4702", listenAddress(), func(c *Config) *string { return &c.Gossip },
		"Address of failure detection, TCP and UDP."),
	bind("redis", "", optional(listenAddress()), func(c *Config) *string { return &c.Redis },
		"Address that serves Redis clients, usually on port 6379. Empty: the Redis protocol is off."),
	many(bind("redis_databases", "redis", bucketNames(), func(c *Config) *[]string { return &c.RedisDatabases },
		"Buckets that are the Redis databases 0, 1 and so on. Each must be declared with conflicts=redis. Give all nodes the same list.")),
	many(bind("redis_prefixes", "", redisPrefixes(), func(c *Config) *[]RedisPrefix { return &c.RedisPrefixes },
		"Buckets for the Redis keys that begin with a prefix: sessions/sess: in database 0, or 1=limits/rate: in database 1. Give all nodes the same list.")),
	derive(bind("advertise_http", "", peerAddress(), func(c *Config) *string { return &c.AdvertiseHTTP },
		"Client address that this node announces to others."), "from http"),
	derive(bind("advertise_rpc", "", peerAddress(), func(c *Config) *string { return &c.AdvertiseRPC },
		"Node-to-node address that this node announces to others."), "from rpc"),
	derive(bind("advertise_gossip", "", peerAddress(), func(c *Config) *string { return &c.AdvertiseGossip },
		"Failure detection address that this node announces to others."), "from gossip"),
	many(bind("join", "", peerAddresses(), func(c *Config) *[]string { return &c.Join },
		"RPC addresses of members to join through. If all of them belong to new nodes, this one included, these create a cluster together. A node that is already a member needs none.")),
	bind("bootstrap", "false", boolean(), func(c *Config) *bool { return &c.Bootstrap },
		"Whether a node without join creates a cluster if its directory belongs to none. Needed unless rpc is on loopback, because an empty directory may mean a lost disk."),
	bind("replace", "", label(true), func(c *Config) *string { return &c.Replace },
		"Name or ID of a dead member whose place this node takes when it joins. Only used at the first start."),
	bind("zone", "", label(true), func(c *Config) *string { return &c.Zone },
		"Failure domain of this node. Replicas of a key go to different zones if there are enough."),
	bind("weight", "100", number[uint32](1, 10000), func(c *Config) *uint32 { return &c.Weight },
		"Share of the data relative to other nodes; 100 is normal."),

	bind("certs_dir", "", optional(path()), func(c *Config) *string { return &c.CertsDir },
		"Directory with this node's ca.crt, tls.crt and tls.key. It turns on TLS, gossip encryption and authentication. Changed files take effect within a second."),
	derive(bind("security", "", securityLevel(), func(c *Config) *certs.Level { return &c.Security },
		"Step on the way from an open cluster to a closed one. accept: encrypted traffic is accepted. prefer: it is also sent. require: plain traffic and clients without credentials are refused."), "require with certs_dir, else off"),
	many(bind("node_names", "", namePatterns(), func(c *Config) *[]string { return &c.NodeNames },
		"Common or DNS names that make a certificate a node's. Needed with any CA but that of starling cert. Whoever can get such a certificate can join the cluster.")),
	bind("insecure", "false", boolean(), func(c *Config) *bool { return &c.Insecure },
		"Whether the node may listen beyond loopback although security is not require. Anybody who reaches it can then read and change all data."),
	derive(bind("audit_log", "", optional(path()), func(c *Config) *string { return &c.AuditLog },
		"File that gets a JSON line for each administrative action and each refusal, or - for standard output. SIGHUP reopens it."), "- unless security is off"),

	bind("replicas", "3", number[int](1, 7), func(c *Config) *int { return &c.Replicas },
		"Copies of every key (N). Fixed when the cluster is created."),
	bind("partitions", "1024", powerOfTwo(65536), func(c *Config) *int { return &c.Partitions },
		"Number of partitions of the key space (Q). Fixed when the cluster is created. Loads are even with 12 or more per node: 1024 suit up to 85 nodes, 4096 up to 341, 16384 up to the limit of 1024 nodes."),

	bind("durability", "sync", choice("sync", "interval", "none"), func(c *Config) *string { return &c.Durability },
		"When a replica acknowledges a write. sync: once it is on disk. interval: at once, and the log is synced periodically; a crash of the process or the machine loses up to one interval of acknowledged writes. none: at once; a crash of the process loses the last tens of KiB, one of the machine the last minutes."),
	bind("durability_interval", "100ms", duration(time.Millisecond, time.Minute), func(c *Config) *time.Duration { return &c.DurabilityInterval },
		"Longest time between two syncs when durability is interval."),
	bind("max_value_bytes", "1MiB", size(1, 4*mib), func(c *Config) *int64 { return &c.MaxValueBytes },
		"Largest value of one key. Larger ones are refused with 413."),
	bind("max_siblings", "100", number[int](1, 1000), func(c *Config) *int { return &c.MaxSiblings },
		"Maximum siblings of one key. A put that would exceed it is refused with 409."),
	derive(bind("memory_limit", "", size(0, maxMemoryLimit), func(c *Config) *int64 { return &c.MemoryLimit },
		"Memory that the process must stay within; 0 is no limit. It lowers the defaults of cache_bytes, max_inflight, max_inflight_bytes and max_connections until they fit. The node does not start if the values that you set cannot fit."), "the control group's limit"),
	bind("cache_bytes", "256MiB", size(mib, tib), func(c *Config) *int64 { return &c.CacheBytes },
		"Memory for the store's caches and memtables. At least half of it is for the caches."),
	bind("huge_pages", "true", boolean(), func(c *Config) *bool { return &c.HugePages },
		"Whether to ask Linux for transparent huge pages, which make requests cheaper. Ignored under a memory_limit or GOMEMLIMIT."),
	bind("free_floor_bytes", "256MiB", size(mib, tib), func(c *Config) *int64 { return &c.FreeFloorBytes },
		"Free disk space below which new values are refused with 507. Deletes are accepted down to a quarter of it, or 64MiB if that is less."),

	bind("max_inflight", "1024", number[int](1, 65536), func(c *Config) *int { return &c.MaxInflight },
		"Maximum client requests in progress. More are refused with 503."),
	bind("max_inflight_bytes", "256MiB", size(mib, tib), func(c *Config) *int64 { return &c.MaxInflightBytes },
		"Maximum bytes of values that client requests in progress hold together. More requests are refused with 503."),
	bind("max_connections", "8192", number[int](1, 1<<20), func(c *Config) *int { return &c.MaxConnections },
		"Maximum open client connections, for each protocol. The limit of file descriptors may lower it; the node logs that when it starts. The longest idle connection makes room for a new one; if none is idle, more are refused with 503."),
	bind("default_timeout", "5s", duration(time.Millisecond, time.Hour), func(c *Config) *time.Duration { return &c.DefaultTimeout },
		"Deadline of a request that sets none."),
	bind("max_timeout", "1m", duration(time.Millisecond, time.Hour), func(c *Config) *time.Duration { return &c.MaxTimeout },
		"Longest deadline that a request may set."),
	bind("shutdown_grace", "10s", duration(0, time.Hour), func(c *Config) *time.Duration { return &c.ShutdownGrace },
		"How long a stop waits for running requests."),
	bind("drain_delay", "0s", duration(0, time.Hour), func(c *Config) *time.Duration { return &c.DrainDelay },
		"How long a stopping node still accepts client requests while /readyz reports that it is not ready, so that load balancers stop using it first."),
	bind("readiness", "active", choice("active", "rollout"), func(c *Config) *string { return &c.Readiness },
		"When /readyz succeeds. active: while the node is an active member. rollout, for tools that restart nodes by it: only once it has reached another member since its start, if there is one, and also while it is leaving."),

	bind("read_repair_enabled", "true", boolean(), func(c *Config) *bool { return &c.ReadRepairEnabled },
		"Whether a read that finds a stale replica updates it."),
	bind("hints_enabled", "true", boolean(), func(c *Config) *bool { return &c.HintsEnabled },
		"Whether this node keeps writes for owners that are down, and asks others to. If not, quorums are strict."),
	bind("hints_max_bytes", "1GiB", size(0, 64*tib), func(c *Config) *int64 { return &c.HintsMaxBytes },
		"Maximum bytes of hints that this node keeps for others. Beyond it, hints are dropped, and only writes that need one for their quorum are refused with 503."),
	derive(bind("hints_max_target_bytes", "", size(0, 64*tib), func(c *Config) *int64 { return &c.HintsMaxTargetBytes },
		"Maximum bytes of hints that this node keeps for one other node."), "half of hints_max_bytes"),
	bind("hints_bytes_per_second", "8MiB", size(64*kib, 64*gib), func(c *Config) *int64 { return &c.HintsBytesPerSecond },
		"Rate at which an otherwise idle node delivers hints. Client requests slow it down."),
	bind("antientropy_enabled", "true", boolean(), func(c *Config) *bool { return &c.AntientropyEnabled },
		"Whether this node compares its partitions with their other owners in the background, and repairs differences. If not, it leads no purges either, and the deleted keys that it would purge stay."),
	bind("antientropy_interval", "10s", duration(10*time.Millisecond, day), func(c *Config) *time.Duration { return &c.AntientropyInterval },
		"Time within which every partition is compared with each of its other owners, and between attempts to purge deleted keys."),
	bind("antientropy_bytes_per_second", "32MiB", size(64*kib, 64*gib), func(c *Config) *int64 { return &c.AntientropyBytesPerSecond },
		"Rate at which an otherwise idle node exchanges objects with other owners. Client requests slow it down."),
	bind("scrub_interval", "168h", duration(10*time.Second, 365*day), func(c *Config) *time.Duration { return &c.ScrubInterval },
		"Time within which the background scrub verifies every block on this node's disk. The scrub derives its read rate from it."),
	bind("transfer_bytes_per_second", "64MiB", size(64*kib, 64*gib), func(c *Config) *int64 { return &c.TransferBytesPerSecond },
		"Rate at which an otherwise idle node copies the partitions that it becomes an owner of. Owners that serve clients send at an eighth of it, or at a tenth when they are very busy."),
	bind("tombstones_min_age", "1h", duration(0, 10*year), func(c *Config) *time.Duration { return &c.TombstonesMinAge },
		"Age at which a purge of a deleted key is first attempted. It is a delay, not what makes a purge safe."),

	many(bind("backup_targets", "", backupTargets(), func(c *Config) *[]string { return &c.BackupTargets },
		"Where an admin may have this node write and read backups: these places, which must exist, and all below them. Give all nodes the same list.")),
	bind("backup_key_file", "", optional(keyFile()), func(c *Config) *string { return &c.BackupKeyFile },
		"File with the key that encrypts backups, 64 hexadecimal digits. Further lines are older keys. If empty, backups are not encrypted."),
	bind("backup_s3_endpoint", "https://s3.amazonaws.com", serverURL(), func(c *Config) *string { return &c.BackupS3Endpoint },
		"Server of the s3:// targets."),
	bind("backup_s3_region", "", label(true), func(c *Config) *string { return &c.BackupS3Region },
		"Region of the s3:// targets. If empty, the server is asked."),
	bind("backup_s3_credentials_file", "", optional(path()), func(c *Config) *string { return &c.BackupS3CredentialsFile },
		"AWS credentials file whose default profile is used for s3:// targets. If empty, the AWS_ variables are used, or else the machine's IAM role."),
	bind("backup_bytes_per_second", "64MiB", size(64*kib, 64*gib), func(c *Config) *int64 { return &c.BackupBytesPerSecond },
		"Rate of the backups and restores that this node runs in an otherwise idle cluster. While clients are served it is a twentieth of that for each core, and at most a fifth."),
	bind("backup_every", "0s", duration(0, year), func(c *Config) *time.Duration { return &c.BackupEvery },
		"Period in which the cluster is backed up once to the first of backup_targets, which all nodes must share. 0s is no schedule."),
	bind("backup_keep", "7", number[int](1, 1000), func(c *Config) *int { return &c.BackupKeep },
		"How many of the latest scheduled backups are kept."),
	bind("backup_keep_for", "0s", duration(0, 10*year), func(c *Config) *time.Duration { return &c.BackupKeepFor },
		"Age up to which scheduled backups are kept, however many they are."),
	derive(bind("backup_max_age", "", duration(0, 10*year), func(c *Config) *time.Duration { return &c.BackupMaxAge },
		"Age of the last complete backup at which the finding BackupOverdue is raised. It needs a schedule."), "twice backup_every"),

	bind("trace_endpoint", "", collectorURL(), func(c *Config) *string { return &c.TraceEndpoint },
		"OTLP/HTTP receiver that the spans of sampled requests are sent to. A URL without a path gets /v1/traces. If empty, nothing is sampled."),
	bind("trace_ratio", "0.001", ratio(), func(c *Config) *float64 { return &c.TraceRatio },
		"Share of requests that are sampled for trace_endpoint. A request with a traceparent header follows that header's sampled flag instead."),
	bind("profiles_enabled", "true", boolean(), func(c *Config) *bool { return &c.ProfilesEnabled },
		"Whether CPU and memory profiles are served under /debug/pprof/; starling diag --profiles collects them. They contain no keys or values."),
	bind("log_level", "info", logLevel(), func(c *Config) *slog.Level { return &c.LogLevel },
		"Lowest level of log records."),
	bind("log_format", "text", choice("text", "json"), func(c *Config) *string { return &c.LogFormat },
		"Format of log records on standard error."),

	bind("test_clock_offset", "0s", duration(-10*year, 10*year), func(c *Config) *time.Duration { return &c.TestClockOffset },
		"For tests only: added to this node's wall clock."),
	bind("test_replica_delay", "0s", duration(0, time.Hour), func(c *Config) *time.Duration { return &c.TestReplicaDelay },
		"For tests only: waited before every replica answer."),
}
