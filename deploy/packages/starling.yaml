# Settings of this node. All nodes of a cluster can have the same file.
#
#   every setting:     /usr/share/doc/starling/docs/reference/configuration.md
#   check this file:   starling config check --config /etc/starling/starling.yaml
#   apply it:          systemctl restart starling
#
# Edit two lines before the first start.

# 1. The first nodes of the cluster, this one included. They create the cluster when all of
#    them run. Later nodes join through any of them.
#join: [db1:4701, db2:4701, db3:4701]

# 2. This node's ca.crt, tls.crt and tls.key, from "starling cert node". The group starling
#    must be able to read them. On a network that you trust completely, write
#    "insecure: true" instead: anybody who reaches the node can then read and change all data.
#certs_dir: /etc/starling/certs

# The rack or availability zone. The replicas of a key are placed in different zones.
#zone: rack-a

# The first port is for clients. The others are for nodes only; gossip is TCP and UDP.
http: ":4700"
rpc: ":4701"
gossip: ":4702"

# This directory is the node's identity: never copy it. Removing the package leaves it.
data_dir: /var/lib/starling

# logrotate rotates this file. The node's own log is in the journal: journalctl -u starling
audit_log: /var/log/starling/audit.log

# After SIGTERM, the node fails /readyz but keeps serving for this long. Allow your load balancer
# enough time to notice.
drain_delay: 5s

# After a start, the node becomes ready only when it has reached another member. An upgrade that
# isolates the node therefore fails.
readiness: rollout

# The node needs 1.5 times this much memory, plus 150 MiB and room for bursts. Under MemoryMax= or
# memory_limit, leave it unset: the node then chooses a size that fits.
#cache_bytes: 256MiB

# A daily backup; see docs/operate/backup.md.
#backup_targets: [s3://my-backups/starling]
#backup_every: 24h
#backup_key_file: /etc/starling/backup.key
