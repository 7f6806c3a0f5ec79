package config

import (
	"log/slog"
	"strings"
	"time"

	"starling/internal/certs"
)

// field describes one setting in the settings table.
type field struct {
	name        string // key in the file
	def         string // default value, in the text format that set accepts
	derived     string // describes the default if it is computed; empty otherwise
	description string
	label       string // value placeholder shown by --help
	allowed     string // describes the valid values, for errors and documentation
	repeats     bool   // whether the flag may be repeated
	set         func(c *Config, text string) bool
	get         func(c *Config) string
}

func (f field) flag() string { return strings.ReplaceAll(f.name, "_", "-") }
func (f field) env() string  { return envPrefix + strings.ToUpper(f.name) }

// shownDefault returns the default as it is displayed in help and documentation.
func (f field) shownDefault() string {
	if f.derived != "" {
		return f.derived
	}
	return f.def
}

// bind returns a field whose value is parsed and formatted by k, and stored in the Config field
// that at points to.
func bind[T any](name, def string, k kind[T], at func(*Config) *T, description string) field {
	return field{
		name:        name,
		def:         def,
		description: description,
		label:       k.label,
		allowed:     k.allowed,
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

// withDerivedDefault marks the default of f as computed. from describes how it is computed.
func withDerivedDefault(f field, from string) field {
	f.derived = from
	return f
}

// repeatable marks f as a setting whose flag may be repeated.
func repeatable(f field) field {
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

// fields lists all settings, in the order in which they are documented.
var fields = []field{
	withDerivedDefault(bind("name", "", label(false), func(c *Config) *string { return &c.Name },
		"Name of this node in API responses and command output. It must be unique in the cluster. "+
			"If certs_dir is set, the name comes from the certificate and cannot be changed."),
		"the host name"),
	bind("data_dir", "./starling-data", path(), func(c *Config) *string { return &c.DataDir },
		"Directory for this node's data. It contains the node's identity, so never copy it or share it between nodes."),

	bind("http", "127.0.0.1:4700", listenAddress(), func(c *Config) *string { return &c.HTTP },
		"Listen address for HTTP clients. "+
			"All listen addresses must be on loopback unless certs_dir or insecure is set."),
	bind("rpc", "127.0.0.1:4701", listenAddress(), func(c *Config) *string { return &c.RPC },
		"Listen address for requests from other nodes."),
	bind("gossip", "127.0.0.1:4702", listenAddress(), func(c *Config) *string { return &c.Gossip },
		"Listen address for gossip and failure detection (TCP and UDP)."),
	bind("redis", "", optional(listenAddress()), func(c *Config) *string { return &c.Redis },
		"Listen address for Redis clients, usually on port 6379. If empty, the Redis protocol is disabled."),
	repeatable(bind("redis_databases", "redis", bucketNames(), func(c *Config) *[]string { return &c.RedisDatabases },
		"Buckets that store the Redis databases 0, 1 and so on. Each bucket must be declared with "+
			"conflicts=linearizable or conflicts=redis. Use the same list on all nodes.")),
	repeatable(bind("redis_prefixes", "", redisPrefixes(), func(c *Config) *[]RedisPrefix { return &c.RedisPrefixes },
		"Rules that store Redis keys with a given prefix in another bucket. For example, sessions/sess: "+
			"applies to database 0, and 1=limits/rate: to database 1. Use the same list on all nodes.")),
	withDerivedDefault(bind("advertise_http", "", peerAddress(), func(c *Config) *string { return &c.AdvertiseHTTP },
		"HTTP address that this node advertises to clients and other nodes."), "from http"),
	withDerivedDefault(bind("advertise_rpc", "", peerAddress(), func(c *Config) *string { return &c.AdvertiseRPC },
		"RPC address that this node advertises to other nodes."), "from rpc"),
	withDerivedDefault(
		bind("advertise_gossip", "", peerAddress(), func(c *Config) *string { return &c.AdvertiseGossip },
			"Gossip address that this node advertises to other nodes."),
		"from gossip",
	),
	repeatable(bind("join", "", peerAddresses(), func(c *Config) *[]string { return &c.Join },
		"RPC addresses of members to join through. If the list includes this node and all listed nodes are new, "+
			"they create a cluster together. Unless replicas is 1, the cluster serves clients only once two of them "+
			"are members. Not needed once the node is a member.")),
	bind("bootstrap", "false", boolean(), func(c *Config) *bool { return &c.Bootstrap },
		"Whether to create a new cluster if join is empty and the data directory does not belong to a cluster. "+
			"Cannot be combined with join. Without join, it is required unless rpc is on loopback, because an "+
			"empty directory may be the result of a lost disk."),
	bind("replace", "", label(true), func(c *Config) *string { return &c.Replace },
		"Name or ID of a dead member that this node replaces when it joins. Requires join, and is only used on "+
			"the first start."),
	bind("zone", "", label(true), func(c *Config) *string { return &c.Zone },
		"Failure domain of this node. The replicas of a key are placed in different zones if there are enough zones. "+
			"If it is not set, a member keeps its zone, and a replacement inherits the zone of the dead member. "+
			"Other new nodes must set it if all members have zones, and those differ."),
	bind("weight", "100", number[uint32](1, 10000), func(c *Config) *uint32 { return &c.Weight },
		"This node's share of the data relative to other nodes. "+
			"A node with weight 200 stores twice as much as a node with weight 100. "+
			"If it is not set, it is kept or inherited like zone."),
	bind("force", "false", boolean(), func(c *Config) *bool { return &c.Force },
		"Whether to join, replace a member, or change zone or weight even if the data would not fit on the disks. "+
			"Transfers then pause until there is room."),

	bind("certs_dir", "", optional(path()), func(c *Config) *string { return &c.CertsDir },
		"Directory with this node's ca.crt, tls.crt and tls.key. Setting it enables TLS, "+
			"gossip encryption and authentication. Changes to the files take effect within a second."),
	bind("public_certs_dir", "", optional(path()), func(c *Config) *string { return &c.PublicCertsDir },
		"Directory with a second tls.crt and tls.key, for example from a public CA. "+
			"Clients that connect to one of its names are shown this certificate. Requires certs_dir. "+
			"Changes to the files take effect within a second."),
	withDerivedDefault(bind("security", "", securityLevel(), func(c *Config) *certs.Level { return &c.Security },
		"Security level. Raise it one step at a time to secure a running cluster. accept: "+
			"the node accepts encrypted traffic. prefer: it also encrypts the traffic that it sends. require: "+
			"it rejects unencrypted traffic and clients without credentials."),
		"require with certs_dir, else off"),
	repeatable(bind("node_names", "", namePatterns(), func(c *Config) *[]string { return &c.NodeNames },
		"Patterns for the common names or DNS names that identify node certificates. Required unless the CA was "+
			"created by starling cert. Anyone who can obtain a matching certificate can join the cluster.")),
	repeatable(bind("cors_origins", "", origins(), func(c *Config) *[]string { return &c.CORSOrigins },
		"Origins whose web pages may call the HTTP API. Pages authenticate only with tokens, "+
			"and have full access unless security is require. Use the same list on all nodes.")),
	repeatable(bind("host_names", "", hostNames(), func(c *Config) *[]string { return &c.HostNames },
		"DNS names that plain HTTP requests may use, besides advertise_http, IP addresses and names without a dot. "+
			"Unless security is require, other names are rejected if this is set, or if the node listens only on "+
			"loopback.")),
	bind("insecure", "false", boolean(), func(c *Config) *bool { return &c.Insecure },
		"Whether the node may listen on non-loopback addresses when security is not require. "+
			"Anyone who can connect to it can then read and modify all data."),
	withDerivedDefault(bind("audit_log", "", optional(path()), func(c *Config) *string { return &c.AuditLog },
		"Path of the audit log, or - for standard output. The log has one JSON line for each administrative action "+
			"and each denied request. SIGHUP reopens the file."),
		"- unless security is off"),

	bind("replicas", "3", number[int](1, 7), func(c *Config) *int { return &c.Replicas },
		"Number of replicas of each key (N). Fixed when the cluster is created. "+
			"To change it, fill a new cluster through links or from a backup."),
	bind("partitions", "1024", powerOfTwo(65536), func(c *Config) *int { return &c.Partitions },
		"Number of partitions of the key space (Q). Fixed when the cluster is created. "+
			"Load is balanced with at least 12 partitions per node: use 1024 for up to 85 nodes, 4096 for up to 341, "+
			"and 16384 for up to the limit of 1024 nodes."),

	bind("durability", "sync", choice("sync", "interval", "none"), func(c *Config) *string { return &c.Durability },
		"When a replica acknowledges a write. sync: after the write is on disk. interval: "+
			"immediately, and the log is synced periodically; a process or machine crash loses up to one interval of "+
			"acknowledged writes. none: immediately; a process crash loses the last few tens of KiB of writes, "+
			"and a machine crash loses the last few minutes. "+
			"Linearizable buckets and buckets with a change feed always use sync."),
	bind("durability_interval", "100ms", duration(time.Millisecond, time.Minute),
		func(c *Config) *time.Duration { return &c.DurabilityInterval },
		"Maximum time between log syncs when durability is interval."),
	bind("max_value_bytes", "1MiB", size(1, 4*mib), func(c *Config) *int64 { return &c.MaxValueBytes },
		"Maximum size of a value, except in DynamoDB tables. Larger values are rejected with status 413."),
	bind("max_siblings", "100", number[int](1, 1000), func(c *Config) *int { return &c.MaxSiblings },
		"Maximum number of siblings per key. A put that would exceed it at the coordinating owner is rejected "+
			"with status 409."),
	withDerivedDefault(
		bind("memory_limit", "", size(0, maxMemoryLimit), func(c *Config) *int64 { return &c.MemoryLimit },
			"Memory limit of the process, or 0 for no limit. The defaults of cache_bytes, max_inflight, "+
				"max_inflight_bytes and max_connections are lowered to fit it. "+
				"The node fails to start if explicitly set values do not fit."),
		"the control group's limit",
	),
	bind("cache_bytes", "256MiB", size(mib, tib), func(c *Config) *int64 { return &c.CacheBytes },
		"Memory for the store's caches and memtables. At least half of it is used for the caches."),
	bind("huge_pages", "true", boolean(), func(c *Config) *bool { return &c.HugePages },
		"Whether to use transparent huge pages on Linux, which reduces the CPU time per request. "+
			"Ignored if memory_limit or GOMEMLIMIT is in effect."),
	bind("free_floor_bytes", "256MiB", size(mib, tib), func(c *Config) *int64 { return &c.FreeFloorBytes },
		"Free disk space below which new values are rejected with status 507, until a quarter more is free. "+
			"Deletes are accepted until free space falls to a quarter of this value or 64MiB, whichever is less."),

	bind("max_inflight", "1024", number[int](1, 65536), func(c *Config) *int { return &c.MaxInflight },
		"Maximum number of concurrent client requests. Further requests are rejected with status 503, "+
			"but an eighth more is reserved for users and buckets within their share."),
	bind("max_inflight_bytes", "256MiB", size(mib, tib), func(c *Config) *int64 { return &c.MaxInflightBytes },
		"Maximum total size of the values held by concurrent client requests. Further requests are rejected with "+
			"status 503, with the same reserve as max_inflight. "+
			"One read may exceed the limit by the size of its own values."),
	bind("max_connections", "8192", number[int](1, 1<<20), func(c *Config) *int { return &c.MaxConnections },
		"Maximum number of open client connections per protocol. "+
			"If the file descriptor limit requires a lower value, the node logs it at startup. "+
			"At the limit, a new HTTP connection replaces the connection that has been idle longest, "+
			"or is rejected with status 503 if none is idle or slow. Up to three quarters of this number of requests may "+
			"wait for a key to change."),
	bind("default_timeout", "5s", duration(time.Millisecond, time.Hour),
		func(c *Config) *time.Duration { return &c.DefaultTimeout },
		"Timeout for requests that do not specify one, such as Redis and DynamoDB calls."),
	bind("max_timeout", "1m", duration(time.Millisecond, time.Hour),
		func(c *Config) *time.Duration { return &c.MaxTimeout },
		"Maximum timeout that a request may specify. An increment may specify at most 10s."),
	bind("shutdown_grace", "10s", duration(0, time.Hour), func(c *Config) *time.Duration { return &c.ShutdownGrace },
		"How long the node waits for running requests to finish during shutdown."),
	bind("drain_delay", "0s", duration(0, time.Hour), func(c *Config) *time.Duration { return &c.DrainDelay },
		"How long a node that is shutting down keeps accepting client requests while /readyz fails. "+
			"This gives load balancers time to stop routing to it."),
	bind("readiness", "active", choice("active", "rollout"), func(c *Config) *string { return &c.Readiness },
		"When /readyz succeeds. active: while the node is an active member. "+
			"rollout (for tools that use /readyz to drive rolling restarts): also while the node is leaving, "+
			"but only after it has contacted another member since startup, if there is one."),

	bind("read_repair_enabled", "true", boolean(), func(c *Config) *bool { return &c.ReadRepairEnabled },
		"Whether reads repair the stale replicas that they find."),
	bind("hints_enabled", "true", boolean(), func(c *Config) *bool { return &c.HintsEnabled },
		"Whether to use hinted handoff: this node stores writes for owners that are down, "+
			"and sends such writes to fallback nodes. If false, quorums are strict."),
	bind("hints_max_bytes", "1GiB", size(0, 64*tib), func(c *Config) *int64 { return &c.HintsMaxBytes },
		"Maximum total size of the hints stored on this node. Further hints are dropped. "+
			"A write is rejected with status 503 only if it needs the hint to reach its quorum."),
	withDerivedDefault(
		bind("hints_max_target_bytes", "", size(0, 64*tib), func(c *Config) *int64 {
			return &c.HintsMaxTargetBytes
		},
			"Maximum size of the hints that this node stores for a single target node."),
		"half of hints_max_bytes",
	),
	bind("hints_bytes_per_second", "8MiB", size(64*kib, 64*gib),
		func(c *Config) *int64 { return &c.HintsBytesPerSecond },
		"Rate limit for hint delivery. The rate is reduced while client requests are delayed."),
	bind("undeclared_max_bytes", "0", size(0, 1024*tib), func(c *Config) *int64 { return &c.UndeclaredMaxBytes },
		"Quota of all undeclared buckets together, as the size of one replica in the whole cluster. "+
			"It works like the property max_bytes of a declared bucket. 0 means no quota."),
	bind("changes_max_bytes", "1GiB", size(64*kib, 64*tib), func(c *Config) *int64 { return &c.ChangesMaxBytes },
		"Maximum size of this node's journal for each bucket with a change feed. "+
			"A change takes about 40 bytes plus the lengths of the bucket's name and the key. "+
			"Beyond the limit, the oldest changes are discarded before the bucket's changes property says so."),
	bind("link_bytes_per_second", "32MiB", size(64*kib, 64*gib),
		func(c *Config) *int64 { return &c.LinkBytesPerSecond },
		"Rate limit for the changes that this node pulls from linked clusters. While client requests are delayed at "+
			"either site, the limit falls to 20% of this value, and under overload to 5%."),
	bind("antientropy_enabled", "true", boolean(), func(c *Config) *bool { return &c.AntientropyEnabled },
		"Whether this node compares its partitions with their other owners in the background and repairs "+
			"differences. If false, the node also stops coordinating purges, "+
			"so the tombstones that it would purge remain, as do the expired parts of maps and counters."),
	bind("antientropy_interval", "10s", duration(10*time.Millisecond, day),
		func(c *Config) *time.Duration { return &c.AntientropyInterval },
		"Time within which every partition is compared with each of its other owners. "+
			"Also the interval between attempts to purge deleted keys, "+
			"although complete purge passes are at least tombstones_min_age/60 apart."),
	bind("antientropy_bytes_per_second", "32MiB", size(64*kib, 64*gib),
		func(c *Config) *int64 { return &c.AntientropyBytesPerSecond },
		"Rate limit for the objects that anti-entropy exchanges with other owners. "+
			"The rate is reduced while client requests are delayed."),
	bind("scrub_interval", "168h", duration(10*time.Second, 365*day),
		func(c *Config) *time.Duration { return &c.ScrubInterval },
		"Time within which the background scrub verifies every block on this node's disk. "+
			"The scrub derives its read rate from it."),
	bind("transfer_bytes_per_second", "64MiB", size(64*kib, 64*gib),
		func(c *Config) *int64 { return &c.TransferBytesPerSecond },
		"Rate limit for the partitions that this node receives or sends. While client requests are delayed, "+
			"owners slow down to an eighth of this rate, or a tenth if they are overloaded."),
	bind("tombstones_min_age", "1h", duration(0, 10*year),
		func(c *Config) *time.Duration { return &c.TombstonesMinAge },
		"Minimum age of a tombstone before the node tries to purge it. This only delays purging: "+
			"purges are safe with any value."),

	repeatable(bind("backup_targets", "", backupTargets(), func(c *Config) *[]string { return &c.BackupTargets },
		"Locations that an admin may use for backups and restores on this node, including everything below them. "+
			"The locations must exist. Use the same list on all nodes.")),
	bind("backup_key_file", "", optional(keyFile()), func(c *Config) *string { return &c.BackupKeyFile },
		"File with the backup encryption key as 64 hexadecimal digits. Additional lines hold older keys. "+
			"The word none stands for no encryption. If empty, a node with security takes no backups, and any other "+
			"node does not encrypt them."),
	bind("backup_s3_endpoint", "https://s3.amazonaws.com", serverURL(),
		func(c *Config) *string { return &c.BackupS3Endpoint },
		"URL of the S3 server for s3:// targets."),
	bind("backup_s3_region", "", label(true), func(c *Config) *string { return &c.BackupS3Region },
		"Region for s3:// targets. If empty, it comes from the endpoint, AWS_REGION, the AWS configuration file or "+
			"the server. The node follows a redirect to another region."),
	bind("backup_s3_virtual_host", "false", boolean(), func(c *Config) *bool { return &c.BackupS3VirtualHost },
		"Whether to address a bucket as BUCKET.HOST on every server. If false, only Amazon, Google and Alibaba are "+
			"addressed in that way, and other servers as HOST/BUCKET."),
	bind("backup_s3_credentials_file", "", optional(path()),
		func(c *Config) *string { return &c.BackupS3CredentialsFile },
		"AWS credentials file whose default profile is used for s3:// targets. "+
			"If empty, the node uses the AWS_ environment variables, and then the machine's IAM role."),
	bind("backup_s3_ca_file", "", optional(path()), func(c *Config) *string { return &c.BackupS3CAFile },
		"PEM file with the private certificate authority of the S3 server. If empty, the node uses the file named by "+
			"AWS_CA_BUNDLE, if any. The system's authorities are always trusted."),
	bind("backup_s3_sse", "", optional(serverSideEncryption()), func(c *Config) *string { return &c.BackupS3SSE },
		"Server-side encryption to request with every upload, for buckets whose policy requires it. "+
			"It is independent of backup_key_file."),
	bind("backup_s3_storage_class", "", optional(storageClass()),
		func(c *Config) *string { return &c.BackupS3StorageClass },
		"S3 storage class for the data files of backups. If empty, the bucket's default is used."),
	bind("backup_bytes_per_second", "64MiB", size(64*kib, 64*gib),
		func(c *Config) *int64 { return &c.BackupBytesPerSecond },
		"Rate limit for the backups and restores that this node runs. While client requests are delayed, "+
			"the limit falls to 3% of this value per CPU core, but at least 5% and at most 20%."),
	bind("backup_every", "0s", duration(0, year), func(c *Config) *time.Duration { return &c.BackupEvery },
		"Interval between scheduled backups of the cluster, at least 10s. They are written to the first of "+
			"backup_targets, which all nodes must share. 0s disables scheduled backups."),
	bind("backup_keep", "7", number[int](1, 1000), func(c *Config) *int { return &c.BackupKeep },
		"Number of most recent scheduled backups to keep."),
	bind("backup_keep_for", "0s", duration(0, 10*year), func(c *Config) *time.Duration { return &c.BackupKeepFor },
		"Scheduled backups younger than this are kept even if there are more than backup_keep."),
	withDerivedDefault(
		bind("backup_max_age", "", duration(0, 10*year), func(c *Config) *time.Duration { return &c.BackupMaxAge },
			"The BackupOverdue health finding is raised when the last complete backup is older than this. "+
				"Requires backup_every, and must exceed it."),
		"twice backup_every",
	),

	bind("trace_endpoint", "", collectorURL(), func(c *Config) *string { return &c.TraceEndpoint },
		"URL of the OTLP/HTTP receiver for the spans of sampled requests. "+
			"If the URL has no path, /v1/traces is used. If empty, OTEL_EXPORTER_OTLP_TRACES_ENDPOINT or "+
			"OTEL_EXPORTER_OTLP_ENDPOINT is used. Without an endpoint, no requests are sampled."),
	bind("trace_ratio", "0.001", ratio(), func(c *Config) *float64 { return &c.TraceRatio },
		"Fraction of requests that are sampled and sent to trace_endpoint. For a request with a traceparent header, "+
			"the header's sampled flag is used instead. OTEL_TRACES_SAMPLER applies only if trace_ratio is not set."),
	bind("profiles_enabled", "true", boolean(), func(c *Config) *bool { return &c.ProfilesEnabled },
		"Whether CPU and memory profiles are served under /debug/pprof/; starling diag --profiles collects them. "+
			"They contain no keys or values."),
	bind("log_level", "info", logLevel(), func(c *Config) *slog.Level { return &c.LogLevel },
		"Minimum level of the messages that are logged."),
	bind("log_format", "text", choice("text", "json"), func(c *Config) *string { return &c.LogFormat },
		"Format of log records on standard error."),

	bind("test_clock_offset", "0s", duration(-10*year, 10*year),
		func(c *Config) *time.Duration { return &c.TestClockOffset },
		"For tests only: offset added to this node's wall clock."),
	bind("test_replica_delay", "0s", duration(0, time.Hour),
		func(c *Config) *time.Duration { return &c.TestReplicaDelay },
		"For tests only: delay before every response that this node sends as a replica."),
}
