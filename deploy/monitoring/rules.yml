# Rendered by "make monitoring" from tools/monitoring: change it there.
groups:
  - name: starling-records
    interval: 15s
    rules:
      - record: cluster:starling_errors:ratio_rate5m
        expr: |-
          sum by (cluster) (
            rate(starling_http_requests_total{op!="admin",code=~"5.."}[5m])
            or rate(starling_http_batch_operations_total{code=~"5.."}[5m])
            or rate(starling_redis_commands_total{result=~"unavailable|uncertain"}[5m])
          ) / sum by (cluster) (
            rate(starling_http_requests_total{op!~"admin|batch"}[5m])
            or rate(starling_http_requests_total{op="batch",code!="200"}[5m])
            or rate(starling_http_batch_operations_total[5m])
            or rate(starling_redis_commands_total{op!="other"}[5m])
            or rate(starling_redis_commands_total{result=~"unavailable|uncertain"}[5m])
          )
      - record: cluster:starling_http_request_duration_seconds:p50_5m
        expr: |-
          histogram_quantile(0.5, sum by (cluster, op, le) (rate(starling_http_request_duration_seconds_bucket{op!="admin"}[5m])))
          or histogram_quantile(0.5, sum by (cluster, op) (rate(starling_http_request_duration_seconds{op!="admin"}[5m])))
      - record: cluster:starling_http_request_duration_seconds:p99_5m
        expr: |-
          histogram_quantile(0.99, sum by (cluster, op, le) (rate(starling_http_request_duration_seconds_bucket{op!="admin"}[5m])))
          or histogram_quantile(0.99, sum by (cluster, op) (rate(starling_http_request_duration_seconds{op!="admin"}[5m])))
      - record: instance:starling_requests:rate5m
        expr: |-
          sum by (cluster, instance) (
            rate(starling_http_requests_total{op!~"admin|batch"}[5m])
            or rate(starling_http_requests_total{op="batch",code!="200"}[5m])
            or rate(starling_http_batch_operations_total[5m])
            or rate(starling_redis_commands_total{op!="other"}[5m])
            or rate(starling_redis_commands_total{result=~"unavailable|uncertain"}[5m])
          )
      - record: instance:starling_errors:ratio_rate5m
        expr: |-
          sum by (cluster, instance) (
            rate(starling_http_requests_total{op!="admin",code=~"5.."}[5m])
            or rate(starling_http_batch_operations_total{code=~"5.."}[5m])
            or rate(starling_redis_commands_total{result=~"unavailable|uncertain"}[5m])
          ) / sum by (cluster, instance) (
            rate(starling_http_requests_total{op!~"admin|batch"}[5m])
            or rate(starling_http_requests_total{op="batch",code!="200"}[5m])
            or rate(starling_http_batch_operations_total[5m])
            or rate(starling_redis_commands_total{op!="other"}[5m])
            or rate(starling_redis_commands_total{result=~"unavailable|uncertain"}[5m])
          )
      - record: instance:starling_http_request_duration_seconds:p99_5m
        expr: |-
          histogram_quantile(0.99, sum by (cluster, instance, op, le) (rate(starling_http_request_duration_seconds_bucket{op!="admin"}[5m])))
          or histogram_quantile(0.99, sum by (cluster, instance, op) (rate(starling_http_request_duration_seconds{op!="admin"}[5m])))
      - record: cluster:starling_redis_command_duration_seconds:p50_5m
        expr: |-
          histogram_quantile(0.5, sum by (cluster, op, le) (rate(starling_redis_command_duration_seconds_bucket{op!="other"}[5m])))
          or histogram_quantile(0.5, sum by (cluster, op) (rate(starling_redis_command_duration_seconds{op!="other"}[5m])))
      - record: cluster:starling_redis_command_duration_seconds:p99_5m
        expr: |-
          histogram_quantile(0.99, sum by (cluster, op, le) (rate(starling_redis_command_duration_seconds_bucket{op!="other"}[5m])))
          or histogram_quantile(0.99, sum by (cluster, op) (rate(starling_redis_command_duration_seconds{op!="other"}[5m])))
      - record: instance:starling_redis_command_duration_seconds:p99_5m
        expr: |-
          histogram_quantile(0.99, sum by (cluster, instance, op, le) (rate(starling_redis_command_duration_seconds_bucket{op!="other"}[5m])))
          or histogram_quantile(0.99, sum by (cluster, instance, op) (rate(starling_redis_command_duration_seconds{op!="other"}[5m])))
      - record: cluster:starling_quorum_failures:rate5m
        expr: |-
          sum by (cluster, op, reason) (rate(starling_quorum_failures_total{reason!="canceled"}[5m]))
      - record: instance:starling_replica_errors:ratio_rate5m
        expr: |-
          sum by (cluster, instance, peer) (rate(starling_peer_request_failures_total[5m]))
          / sum by (cluster, instance, peer) (rate(starling_peer_requests_total[5m]))
      - record: cluster:starling_peer_request_duration_seconds:p99_5m
        expr: |-
          histogram_quantile(0.99, sum by (cluster, peer, le) (rate(starling_peer_request_duration_seconds_bucket[5m])))
          or histogram_quantile(0.99, sum by (cluster, peer) (rate(starling_peer_request_duration_seconds[5m])))
      - record: cluster:starling_ring_partitions:max
        expr: |-
          max by (cluster, owners) (starling_ring_partitions)
      - record: cluster:starling_hints:sum
        expr: |-
          sum by (cluster) (starling_store_hints)
      - record: cluster:starling_antientropy_oldest_proof_seconds:max
        expr: |-
          max by (cluster) (starling_antientropy_oldest_proof_seconds)
      - record: cluster:starling_antientropy_open_pairs:ratio
        expr: |-
          sum by (cluster) (starling_antientropy_open_pairs) / sum by (cluster) (starling_antientropy_pairs)
      - record: instance:starling_store_sync_wait_seconds:p99_5m
        expr: |-
          histogram_quantile(0.99, sum by (cluster, instance, le) (rate(starling_store_sync_wait_seconds_bucket[5m])))
          or histogram_quantile(0.99, sum by (cluster, instance) (rate(starling_store_sync_wait_seconds[5m])))
      - record: instance:starling_store_block_cache_hits:ratio_rate5m
        expr: |-
          sum by (cluster, instance) (rate(starling_store_block_cache_hits_total[5m]))
          / (sum by (cluster, instance) (rate(starling_store_block_cache_hits_total[5m])) + sum by (cluster, instance) (rate(starling_store_block_cache_misses_total[5m])))
      - record: instance:starling_store_disk_free:ratio
        expr: |-
          (starling_store_disk_free_bytes - starling_store_disk_floor_bytes) / (starling_store_disk_total_bytes > 0)
      - record: instance:starling_process_cpu:rate5m
        expr: |-
          sum by (cluster, instance) (rate(process_cpu_seconds_total{job="starling"}[5m]))
  - name: starling-alerts
    interval: 15s
    rules:
      - alert: NothingScraped
        expr: |-
          absent(up{job="starling"})
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus has no Starling node to scrape"
          runbook_url: docs/runbooks/NothingScraped.md
      - alert: ClusterUnreachable
        expr: |-
          max by (cluster) (max_over_time(up{job="starling"}[1m])) == 0
            and on (cluster) up{job="starling"} offset 1m
          or max by (cluster) (max_over_time(starling_finding{severity="critical"}[10m]))
            unless on (cluster) up{job="starling"} == 1
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "Prometheus cannot scrape any node of {{ $labels.cluster }}"
          runbook_url: docs/runbooks/ClusterUnreachable.md
      - alert: NodeNotScraped
        expr: |-
          up{job="starling"} == 0
          and on (cluster) up{job="starling"} == 1
          unless on (cluster) starling_finding{finding=~"ZoneDown|NodeDown|NodeStopped|DataDirectory.*|FileDescriptorsLow|ProcessPauses"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}, although the cluster reports no node as down"
          runbook_url: docs/runbooks/NodeNotScraped.md
      - alert: NodeIsolated
        expr: |-
          max by (cluster, subject) (starling_finding{finding="NodeIsolated",severity!="note"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.subject }} reaches no other member"
          runbook_url: docs/runbooks/NodeIsolated.md
      - alert: PartitionsWithoutQuorum
        expr: |-
          max by (cluster, subject) (starling_finding{finding="PartitionsWithoutQuorum",severity!="note"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Partitions have no majority of their owners"
          runbook_url: docs/runbooks/PartitionsWithoutQuorum.md
      - alert: HandoverStuck
        expr: |-
          max by (cluster, subject) (starling_finding{finding="HandoverStuck",severity!="note"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Partitions in their final handover have no quorum"
          runbook_url: docs/runbooks/HandoverStuck.md
      - alert: KeysInDoubt
        expr: |-
          max by (cluster, subject) (starling_finding{finding="KeysInDoubt",severity!="note"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Keys may lack their latest write because their owners were lost"
          runbook_url: docs/runbooks/KeysInDoubt.md
      - alert: WritesLost
        expr: |-
          max by (cluster, subject) (starling_finding{finding="WritesLost",severity!="note"})
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "Acknowledged writes may be lost because most owners lost their log"
          runbook_url: docs/runbooks/WritesLost.md
      - alert: KeysLost
        expr: |-
          max by (cluster, subject) (starling_finding{finding="KeysLost",severity!="note"})
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.subject }} has damaged keys that no replica could restore"
          runbook_url: docs/runbooks/KeysLost.md
      - alert: WritesRefused
        expr: |-
          max by (cluster, subject) (starling_finding{finding="WritesRefused",severity!="note"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Full disks leave partitions without a majority that can write"
          runbook_url: docs/runbooks/WritesRefused.md
      - alert: RequestErrors
        expr: |-
          max by (cluster, subject) (starling_finding{finding="RequestErrors",severity!="note"})
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "More than 1 % of the requests fail"
          runbook_url: docs/runbooks/RequestErrors.md
      - alert: AddressLost
        expr: |-
          max by (cluster, subject) (starling_finding{finding="AddressLost",severity!="note"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The machine of {{ $labels.subject }} no longer has a configured address"
          runbook_url: docs/runbooks/AddressLost.md
      - alert: CertificateRefused
        expr: |-
          max by (cluster, subject) (starling_finding{finding="CertificateRefused",severity!="note"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} is excluded from the cluster because a certificate was rejected"
          runbook_url: docs/runbooks/CertificateRefused.md
      - alert: DataDirectoryOutdated
        expr: |-
          max by (cluster, subject) (starling_finding{finding="DataDirectoryOutdated",severity!="note"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} was started on an older copy of its data directory"
          runbook_url: docs/runbooks/DataDirectoryOutdated.md
      - alert: DataDirectoryLost
        expr: |-
          max by (cluster, subject) (starling_finding{finding="DataDirectoryLost",severity!="note"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A node without the data of {{ $labels.subject }} is running at its address"
          runbook_url: docs/runbooks/DataDirectoryLost.md
      - alert: ZoneDown
        expr: |-
          max by (cluster, subject) (starling_finding{finding="ZoneDown",severity!="note"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "All nodes of {{ $labels.subject }} are down"
          runbook_url: docs/runbooks/ZoneDown.md
      - alert: NodeDown
        expr: |-
          max by (cluster, subject) (starling_finding{finding="NodeDown",severity!="note"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} is down"
          runbook_url: docs/runbooks/NodeDown.md
      - alert: NodeStopped
        expr: |-
          max by (cluster, subject) (starling_finding{finding="NodeStopped",severity!="note"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} was stopped and has not come back"
          runbook_url: docs/runbooks/NodeStopped.md
      - alert: NodeRestarting
        expr: |-
          max by (cluster, subject) (starling_finding{finding="NodeRestarting",severity!="note"})
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} keeps crashing"
          runbook_url: docs/runbooks/NodeRestarting.md
      - alert: NodeNotReady
        expr: |-
          max by (cluster, subject) (starling_finding{finding="NodeNotReady",severity!="note"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} is running but is not ready to serve requests"
          runbook_url: docs/runbooks/NodeNotReady.md
      - alert: DiskFull
        expr: |-
          max by (cluster, subject) (starling_finding{finding="DiskFull",severity!="note"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.subject }} is full"
          runbook_url: docs/runbooks/DiskFull.md
      - alert: CorruptionDetected
        expr: |-
          max by (cluster, subject) (starling_finding{finding="CorruptionDetected",severity!="note"})
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} found damaged data on its disk"
          runbook_url: docs/runbooks/CorruptionDetected.md
      - alert: FileDescriptorsLow
        expr: |-
          max by (cluster, subject) (starling_finding{finding="FileDescriptorsLow",severity!="note"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} is running out of file descriptors"
          runbook_url: docs/runbooks/FileDescriptorsLow.md
      - alert: ProcessPauses
        expr: |-
          max by (cluster, subject) (starling_finding{finding="ProcessPauses",severity!="note"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The process of {{ $labels.subject }} keeps freezing"
          runbook_url: docs/runbooks/ProcessPauses.md
      - alert: DiskSlow
        expr: |-
          max by (cluster, subject) (starling_finding{finding="DiskSlow",severity!="note"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.subject }} is slow"
          runbook_url: docs/runbooks/DiskSlow.md
      - alert: WriteStalls
        expr: |-
          max by (cluster, subject) (starling_finding{finding="WriteStalls",severity!="note"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The store of {{ $labels.subject }} stalls writes"
          runbook_url: docs/runbooks/WriteStalls.md
      - alert: NodeSlow
        expr: |-
          max by (cluster, subject) (starling_finding{finding="NodeSlow",severity!="note"})
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} responds slowly"
          runbook_url: docs/runbooks/NodeSlow.md
      - alert: PeerUnreachable
        expr: |-
          max by (cluster, subject) (starling_finding{finding="PeerUnreachable",severity!="note"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Requests between running nodes are failing: {{ $labels.subject }}"
          runbook_url: docs/runbooks/PeerUnreachable.md
      - alert: GossipBlocked
        expr: |-
          max by (cluster, subject) (starling_finding{finding="GossipBlocked",severity!="note"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Gossip between nodes is blocked: {{ $labels.subject }}"
          runbook_url: docs/runbooks/GossipBlocked.md
      - alert: ClockSkew
        expr: |-
          max by (cluster, subject) (starling_finding{finding="ClockSkew",severity!="note"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.subject }} is off by more than two seconds"
          runbook_url: docs/runbooks/ClockSkew.md
      - alert: DiskSpaceLow
        expr: |-
          max by (cluster, subject) (starling_finding{finding="DiskSpaceLow",severity!="note"})
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.subject }} is nearly full"
          runbook_url: docs/runbooks/DiskSpaceLow.md
      - alert: TransferLacksSpace
        expr: |-
          max by (cluster, subject) (starling_finding{finding="TransferLacksSpace",severity!="note"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Transfers to {{ $labels.subject }} are paused for lack of disk space"
          runbook_url: docs/runbooks/TransferLacksSpace.md
      - alert: HintsDropped
        expr: |-
          max by (cluster, subject) (starling_finding{finding="HintsDropped",severity!="note"})
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} dropped hints, and an owner lacks these writes"
          runbook_url: docs/runbooks/HintsDropped.md
      - alert: HintSpaceLow
        expr: |-
          max by (cluster, subject) (starling_finding{finding="HintSpaceLow",severity!="note"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "More than 70 % of the hint space of {{ $labels.subject }} is used"
          runbook_url: docs/runbooks/HintSpaceLow.md
      - alert: QuotaSpaceLow
        expr: |-
          max by (cluster, subject) (starling_finding{finding="QuotaSpaceLow",severity!="note"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "More than 80 % of the quota of {{ $labels.subject }} is used"
          runbook_url: docs/runbooks/QuotaSpaceLow.md
      - alert: IndexBuildPaused
        expr: |-
          max by (cluster, subject) (starling_finding{finding="IndexBuildPaused",severity!="note"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The build of {{ $labels.subject }} has paused for lack of room"
          runbook_url: docs/runbooks/IndexBuildPaused.md
      - alert: EditsUnsettled
        expr: |-
          max by (cluster, subject) (starling_finding{finding="EditsUnsettled",severity!="note"})
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "A map or counter on {{ $labels.subject }} has too many unsettled edits"
          runbook_url: docs/runbooks/EditsUnsettled.md
      - alert: RecordSpaceLow
        expr: |-
          max by (cluster, subject) (starling_finding{finding="RecordSpaceLow",severity!="note"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} is running out of space for idempotency records"
          runbook_url: docs/runbooks/RecordSpaceLow.md
      - alert: ExpiredDataLarge
        expr: |-
          max by (cluster, subject) (starling_finding{finding="ExpiredDataLarge",severity!="note"})
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "Expired data is filling a key on {{ $labels.subject }}"
          runbook_url: docs/runbooks/ExpiredDataLarge.md
      - alert: RequestsRefused
        expr: |-
          max by (cluster, subject) (starling_finding{finding="RequestsRefused",severity!="note"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} is overloaded and rejects requests"
          runbook_url: docs/runbooks/RequestsRefused.md
      - alert: RequestsSlow
        expr: |-
          max by (cluster, subject) (starling_finding{finding="RequestsSlow",severity!="note"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "More than 1 % of the requests take over half a second"
          runbook_url: docs/runbooks/RequestsSlow.md
      - alert: SiblingsMany
        expr: |-
          max by (cluster, subject) (starling_finding{finding="SiblingsMany",severity!="note"})
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "More than 1 % of the reads find over 20 siblings"
          runbook_url: docs/runbooks/SiblingsMany.md
      - alert: HandlerPanic
        expr: |-
          max by (cluster, subject) (starling_finding{finding="HandlerPanic",severity!="note"})
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} had an internal error while serving a request"
          runbook_url: docs/runbooks/HandlerPanic.md
      - alert: RingDisagreement
        expr: |-
          max by (cluster, subject) (starling_finding{finding="RingDisagreement",severity!="note"})
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The nodes disagree on partition ownership"
          runbook_url: docs/runbooks/RingDisagreement.md
      - alert: TransferStalled
        expr: |-
          max by (cluster, subject) (starling_finding{finding="TransferStalled",severity!="note"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} is waiting for partitions but is not receiving any data"
          runbook_url: docs/runbooks/TransferStalled.md
      - alert: HintsNotDelivered
        expr: |-
          max by (cluster, subject) (starling_finding{finding="HintsNotDelivered",severity!="note"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The hints on {{ $labels.subject }} are not being delivered"
          runbook_url: docs/runbooks/HintsNotDelivered.md
      - alert: ConvergenceStale
        expr: |-
          max by (cluster, subject) (starling_finding{finding="ConvergenceStale",severity!="note"})
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Two replicas have not been verified as in sync for more than an hour"
          runbook_url: docs/runbooks/ConvergenceStale.md
      - alert: ScrubOverdue
        expr: |-
          max by (cluster, subject) (starling_finding{finding="ScrubOverdue",severity!="note"})
        for: 60m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} has not verified the data on its disk in time"
          runbook_url: docs/runbooks/ScrubOverdue.md
      - alert: LinkDown
        expr: |-
          max by (cluster, subject) (starling_finding{finding="LinkDown",severity!="note"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Link {{ $labels.subject }} is not receiving the changes of the other site"
          runbook_url: docs/runbooks/LinkDown.md
      - alert: LinkLagging
        expr: |-
          max by (cluster, subject) (starling_finding{finding="LinkLagging",severity!="note"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Link {{ $labels.subject }} is more than a minute behind the other site"
          runbook_url: docs/runbooks/LinkLagging.md
      - alert: LinkPaused
        expr: |-
          max by (cluster, subject) (starling_finding{finding="LinkPaused",severity!="note"})
        for: 60m
        labels:
          severity: warning
        annotations:
          summary: "Link {{ $labels.subject }} was paused and has not been resumed"
          runbook_url: docs/runbooks/LinkPaused.md
      - alert: PurgeBlocked
        expr: |-
          max by (cluster, subject) (starling_finding{finding="PurgeBlocked",severity!="note"})
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "Deleted keys have not been purged for two hours"
          runbook_url: docs/runbooks/PurgeBlocked.md
      - alert: BackupKeyMissing
        expr: |-
          max by (cluster, subject) (starling_finding{finding="BackupKeyMissing",severity!="note"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.subject }} refuses backups because it has no backup key"
          runbook_url: docs/runbooks/BackupKeyMissing.md
      - alert: BackupFailing
        expr: |-
          max by (cluster, subject) (starling_finding{finding="BackupFailing",severity!="note"})
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} cannot run scheduled backups"
          runbook_url: docs/runbooks/BackupFailing.md
      - alert: BackupOverdue
        expr: |-
          max by (cluster, subject) (starling_finding{finding="BackupOverdue",severity!="note"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The last complete backup is older than backup_max_age"
          runbook_url: docs/runbooks/BackupOverdue.md
      - alert: CertificateExpiring
        expr: |-
          max by (cluster, subject) (starling_finding{finding="CertificateExpiring",severity!="note"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.subject }} is about to expire"
          runbook_url: docs/runbooks/CertificateExpiring.md
      - alert: CredentialExpiring
        expr: |-
          max by (cluster, subject) (starling_finding{finding="CredentialExpiring",severity!="note"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A token or client certificate that {{ $labels.subject }} uses is about to expire"
          runbook_url: docs/runbooks/CredentialExpiring.md
      - alert: CertificateMismatch
        expr: |-
          max by (cluster, subject) (starling_finding{finding="CertificateMismatch",severity!="note"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.subject }} is not valid for its address"
          runbook_url: docs/runbooks/CertificateMismatch.md
      - alert: CertificateUnusable
        expr: |-
          max by (cluster, subject) (starling_finding{finding="CertificateUnusable",severity!="note"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} cannot use its new certificate files"
          runbook_url: docs/runbooks/CertificateUnusable.md
      - alert: AuditFailing
        expr: |-
          max by (cluster, subject) (starling_finding{finding="AuditFailing",severity!="note"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} cannot write its audit log"
          runbook_url: docs/runbooks/AuditFailing.md
      - alert: RevocationPending
        expr: |-
          max by (cluster, subject) (starling_finding{finding="RevocationPending",severity!="note"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} has not confirmed a revocation"
          runbook_url: docs/runbooks/RevocationPending.md
