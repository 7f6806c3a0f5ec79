# Rendered by "make monitoring" from tools/monitoring: change it there.
rule_files:
  - rules.yml
evaluation_interval: 1m
tests:
  - name: NothingScraped fires
    interval: 1m
    input_series:
      - series: 'up{job="other"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: NothingScraped
        exp_alerts:
          - exp_labels:
              severity: critical
              job: starling
            exp_annotations:
              summary: "Prometheus has no Starling node to scrape"
              runbook_url: docs/runbooks/NothingScraped.md
  - name: NothingScraped is silent
    interval: 1m
    input_series:
      - series: 'up{cluster="c",instance="n1",job="starling"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: NothingScraped
        exp_alerts: []
  - name: ClusterUnreachable fires
    interval: 1m
    input_series:
      - series: 'up{cluster="c",instance="n1",job="starling"}'
        values: '0x2'
      - series: 'up{cluster="c",instance="n2",job="starling"}'
        values: '0x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: ClusterUnreachable
        exp_alerts:
          - exp_labels:
              severity: critical
              cluster: c
            exp_annotations:
              summary: "Prometheus cannot scrape any node of c"
              runbook_url: docs/runbooks/ClusterUnreachable.md
  - name: ClusterUnreachable is silent
    interval: 1m
    input_series:
      - series: 'up{cluster="c",instance="n1",job="starling"}'
        values: '0x2'
      - series: 'up{cluster="c",instance="n2",job="starling"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: ClusterUnreachable
        exp_alerts: []
  - name: NodeNotScraped fires
    interval: 1m
    input_series:
      - series: 'up{cluster="c",instance="n1",job="starling"}'
        values: '0x6'
      - series: 'up{cluster="c",instance="n2",job="starling"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: NodeNotScraped
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              instance: n1
              job: starling
            exp_annotations:
              summary: "Prometheus cannot scrape n1, although the cluster reports no node as down"
              runbook_url: docs/runbooks/NodeNotScraped.md
  - name: NodeNotScraped is silent
    interval: 1m
    input_series:
      - series: 'up{cluster="c",instance="n1",job="starling"}'
        values: '0x6'
      - series: 'up{cluster="c",instance="n2",job="starling"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="NodeDown",subject="n1"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: NodeNotScraped
        exp_alerts: []
  - name: NodeIsolated fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="NodeIsolated",subject="n3",severity="critical"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="NodeIsolated",subject="n3",severity="critical"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: NodeIsolated
        exp_alerts:
          - exp_labels:
              severity: critical
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 reaches no other member"
              runbook_url: docs/runbooks/NodeIsolated.md
  - name: NodeIsolated is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="NodeIsolated",subject="n3",severity="critical"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="critical"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="NodeIsolated",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: NodeIsolated
        exp_alerts: []
  - name: PartitionsWithoutQuorum fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="PartitionsWithoutQuorum",subject="n3",severity="critical"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="PartitionsWithoutQuorum",subject="n3",severity="critical"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: PartitionsWithoutQuorum
        exp_alerts:
          - exp_labels:
              severity: critical
              cluster: c
              subject: n3
            exp_annotations:
              summary: "Partitions have no majority of their owners"
              runbook_url: docs/runbooks/PartitionsWithoutQuorum.md
  - name: PartitionsWithoutQuorum is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="PartitionsWithoutQuorum",subject="n3",severity="critical"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="critical"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="PartitionsWithoutQuorum",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: PartitionsWithoutQuorum
        exp_alerts: []
  - name: HandoverStuck fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="HandoverStuck",subject="n3",severity="critical"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="HandoverStuck",subject="n3",severity="critical"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: HandoverStuck
        exp_alerts:
          - exp_labels:
              severity: critical
              cluster: c
              subject: n3
            exp_annotations:
              summary: "Partitions in their final handover have no quorum"
              runbook_url: docs/runbooks/HandoverStuck.md
  - name: HandoverStuck is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="HandoverStuck",subject="n3",severity="critical"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="critical"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="HandoverStuck",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: HandoverStuck
        exp_alerts: []
  - name: KeysInDoubt fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="KeysInDoubt",subject="n3",severity="critical"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="KeysInDoubt",subject="n3",severity="critical"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: KeysInDoubt
        exp_alerts:
          - exp_labels:
              severity: critical
              cluster: c
              subject: n3
            exp_annotations:
              summary: "Keys may lack their latest write because their owners were lost"
              runbook_url: docs/runbooks/KeysInDoubt.md
  - name: KeysInDoubt is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="KeysInDoubt",subject="n3",severity="critical"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="critical"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="KeysInDoubt",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: KeysInDoubt
        exp_alerts: []
  - name: WritesLost fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="WritesLost",subject="n3",severity="critical"}'
        values: '1x1'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="WritesLost",subject="n3",severity="critical"}'
        values: '1x1'
    alert_rule_test:
      - eval_time: 1m
        alertname: WritesLost
        exp_alerts:
          - exp_labels:
              severity: critical
              cluster: c
              subject: n3
            exp_annotations:
              summary: "Acknowledged writes may be lost because most owners lost their log"
              runbook_url: docs/runbooks/WritesLost.md
  - name: WritesLost is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="WritesLost",subject="n3",severity="critical"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="critical"}'
        values: '1x1'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="WritesLost",severity="note"}'
        values: '1x1'
    alert_rule_test:
      - eval_time: 1m
        alertname: WritesLost
        exp_alerts: []
  - name: KeysLost fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="KeysLost",subject="n3",severity="critical"}'
        values: '1x1'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="KeysLost",subject="n3",severity="critical"}'
        values: '1x1'
    alert_rule_test:
      - eval_time: 1m
        alertname: KeysLost
        exp_alerts:
          - exp_labels:
              severity: critical
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 has damaged keys that no replica could restore"
              runbook_url: docs/runbooks/KeysLost.md
  - name: KeysLost is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="KeysLost",subject="n3",severity="critical"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="critical"}'
        values: '1x1'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="KeysLost",severity="note"}'
        values: '1x1'
    alert_rule_test:
      - eval_time: 1m
        alertname: KeysLost
        exp_alerts: []
  - name: WritesRefused fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="WritesRefused",subject="n3",severity="critical"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="WritesRefused",subject="n3",severity="critical"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: WritesRefused
        exp_alerts:
          - exp_labels:
              severity: critical
              cluster: c
              subject: n3
            exp_annotations:
              summary: "Full disks leave partitions without a majority that can write"
              runbook_url: docs/runbooks/WritesRefused.md
  - name: WritesRefused is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="WritesRefused",subject="n3",severity="critical"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="critical"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="WritesRefused",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: WritesRefused
        exp_alerts: []
  - name: RequestErrors fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="RequestErrors",subject="n3",severity="critical"}'
        values: '1x3'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="RequestErrors",subject="n3",severity="critical"}'
        values: '1x3'
    alert_rule_test:
      - eval_time: 3m
        alertname: RequestErrors
        exp_alerts:
          - exp_labels:
              severity: critical
              cluster: c
              subject: n3
            exp_annotations:
              summary: "More than 1 % of the requests fail"
              runbook_url: docs/runbooks/RequestErrors.md
  - name: RequestErrors is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="RequestErrors",subject="n3",severity="critical"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="critical"}'
        values: '1x3'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="RequestErrors",severity="note"}'
        values: '1x3'
    alert_rule_test:
      - eval_time: 3m
        alertname: RequestErrors
        exp_alerts: []
  - name: AddressLost fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="AddressLost",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="AddressLost",subject="n3",severity="warning"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: AddressLost
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "The machine of n3 no longer has a configured address"
              runbook_url: docs/runbooks/AddressLost.md
  - name: AddressLost is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="AddressLost",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="AddressLost",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: AddressLost
        exp_alerts: []
  - name: CertificateRefused fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="CertificateRefused",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="CertificateRefused",subject="n3",severity="warning"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: CertificateRefused
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 is excluded from the cluster because a certificate was rejected"
              runbook_url: docs/runbooks/CertificateRefused.md
  - name: CertificateRefused is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="CertificateRefused",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="CertificateRefused",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: CertificateRefused
        exp_alerts: []
  - name: DataDirectoryOutdated fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="DataDirectoryOutdated",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="DataDirectoryOutdated",subject="n3",severity="warning"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: DataDirectoryOutdated
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 was started on an older copy of its data directory"
              runbook_url: docs/runbooks/DataDirectoryOutdated.md
  - name: DataDirectoryOutdated is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="DataDirectoryOutdated",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="DataDirectoryOutdated",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: DataDirectoryOutdated
        exp_alerts: []
  - name: DataDirectoryLost fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="DataDirectoryLost",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="DataDirectoryLost",subject="n3",severity="warning"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: DataDirectoryLost
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "A node without the data of n3 is running at its address"
              runbook_url: docs/runbooks/DataDirectoryLost.md
  - name: DataDirectoryLost is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="DataDirectoryLost",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="DataDirectoryLost",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: DataDirectoryLost
        exp_alerts: []
  - name: ZoneDown fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="ZoneDown",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="ZoneDown",subject="n3",severity="warning"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: ZoneDown
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "All nodes of n3 are down"
              runbook_url: docs/runbooks/ZoneDown.md
  - name: ZoneDown is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="ZoneDown",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="ZoneDown",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: ZoneDown
        exp_alerts: []
  - name: NodeDown fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="NodeDown",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="NodeDown",subject="n3",severity="warning"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: NodeDown
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 is down"
              runbook_url: docs/runbooks/NodeDown.md
  - name: NodeDown is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="NodeDown",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="NodeDown",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: NodeDown
        exp_alerts: []
  - name: NodeStopped fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="NodeStopped",subject="n3",severity="planned"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="NodeStopped",subject="n3",severity="planned"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: NodeStopped
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 was stopped and has not come back"
              runbook_url: docs/runbooks/NodeStopped.md
  - name: NodeStopped is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="NodeStopped",subject="n3",severity="planned"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="planned"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="NodeStopped",severity="note"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: NodeStopped
        exp_alerts: []
  - name: NodeRestarting fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="NodeRestarting",subject="n3",severity="warning"}'
        values: '1x1'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="NodeRestarting",subject="n3",severity="warning"}'
        values: '1x1'
    alert_rule_test:
      - eval_time: 1m
        alertname: NodeRestarting
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 keeps crashing"
              runbook_url: docs/runbooks/NodeRestarting.md
  - name: NodeRestarting is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="NodeRestarting",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x1'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="NodeRestarting",severity="note"}'
        values: '1x1'
    alert_rule_test:
      - eval_time: 1m
        alertname: NodeRestarting
        exp_alerts: []
  - name: NodeNotReady fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="NodeNotReady",subject="n3",severity="planned"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="NodeNotReady",subject="n3",severity="planned"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: NodeNotReady
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 is running but is not ready to serve requests"
              runbook_url: docs/runbooks/NodeNotReady.md
  - name: NodeNotReady is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="NodeNotReady",subject="n3",severity="planned"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="planned"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="NodeNotReady",severity="note"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: NodeNotReady
        exp_alerts: []
  - name: DiskFull fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="DiskFull",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="DiskFull",subject="n3",severity="warning"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: DiskFull
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "The disk of n3 is full"
              runbook_url: docs/runbooks/DiskFull.md
  - name: DiskFull is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="DiskFull",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="DiskFull",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: DiskFull
        exp_alerts: []
  - name: CorruptionDetected fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="CorruptionDetected",subject="n3",severity="warning"}'
        values: '1x1'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="CorruptionDetected",subject="n3",severity="warning"}'
        values: '1x1'
    alert_rule_test:
      - eval_time: 1m
        alertname: CorruptionDetected
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 found damaged data on its disk"
              runbook_url: docs/runbooks/CorruptionDetected.md
  - name: CorruptionDetected is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="CorruptionDetected",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x1'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="CorruptionDetected",severity="note"}'
        values: '1x1'
    alert_rule_test:
      - eval_time: 1m
        alertname: CorruptionDetected
        exp_alerts: []
  - name: FileDescriptorsLow fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="FileDescriptorsLow",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="FileDescriptorsLow",subject="n3",severity="warning"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: FileDescriptorsLow
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 is running out of file descriptors"
              runbook_url: docs/runbooks/FileDescriptorsLow.md
  - name: FileDescriptorsLow is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="FileDescriptorsLow",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="FileDescriptorsLow",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: FileDescriptorsLow
        exp_alerts: []
  - name: ProcessPauses fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="ProcessPauses",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="ProcessPauses",subject="n3",severity="warning"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: ProcessPauses
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "The process of n3 keeps freezing"
              runbook_url: docs/runbooks/ProcessPauses.md
  - name: ProcessPauses is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="ProcessPauses",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="ProcessPauses",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: ProcessPauses
        exp_alerts: []
  - name: DiskSlow fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="DiskSlow",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="DiskSlow",subject="n3",severity="warning"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: DiskSlow
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "The disk of n3 is slow"
              runbook_url: docs/runbooks/DiskSlow.md
  - name: DiskSlow is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="DiskSlow",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="DiskSlow",severity="note"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: DiskSlow
        exp_alerts: []
  - name: WriteStalls fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="WriteStalls",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="WriteStalls",subject="n3",severity="warning"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: WriteStalls
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "The store of n3 stalls writes"
              runbook_url: docs/runbooks/WriteStalls.md
  - name: WriteStalls is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="WriteStalls",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="WriteStalls",severity="note"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: WriteStalls
        exp_alerts: []
  - name: NodeSlow fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="NodeSlow",subject="n3",severity="warning"}'
        values: '1x3'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="NodeSlow",subject="n3",severity="warning"}'
        values: '1x3'
    alert_rule_test:
      - eval_time: 3m
        alertname: NodeSlow
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 responds slowly"
              runbook_url: docs/runbooks/NodeSlow.md
  - name: NodeSlow is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="NodeSlow",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x3'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="NodeSlow",severity="note"}'
        values: '1x3'
    alert_rule_test:
      - eval_time: 3m
        alertname: NodeSlow
        exp_alerts: []
  - name: PeerUnreachable fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="PeerUnreachable",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="PeerUnreachable",subject="n3",severity="warning"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: PeerUnreachable
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "Requests between running nodes are failing: n3"
              runbook_url: docs/runbooks/PeerUnreachable.md
  - name: PeerUnreachable is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="PeerUnreachable",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="PeerUnreachable",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: PeerUnreachable
        exp_alerts: []
  - name: GossipBlocked fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="GossipBlocked",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="GossipBlocked",subject="n3",severity="warning"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: GossipBlocked
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "Gossip between nodes is blocked: n3"
              runbook_url: docs/runbooks/GossipBlocked.md
  - name: GossipBlocked is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="GossipBlocked",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="GossipBlocked",severity="note"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: GossipBlocked
        exp_alerts: []
  - name: ClockSkew fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="ClockSkew",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="ClockSkew",subject="n3",severity="warning"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: ClockSkew
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "The clock of n3 is off by more than two seconds"
              runbook_url: docs/runbooks/ClockSkew.md
  - name: ClockSkew is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="ClockSkew",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="ClockSkew",severity="note"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: ClockSkew
        exp_alerts: []
  - name: DiskSpaceLow fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="DiskSpaceLow",subject="n3",severity="warning"}'
        values: '1x11'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="DiskSpaceLow",subject="n3",severity="warning"}'
        values: '1x11'
    alert_rule_test:
      - eval_time: 11m
        alertname: DiskSpaceLow
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "The disk of n3 is nearly full"
              runbook_url: docs/runbooks/DiskSpaceLow.md
  - name: DiskSpaceLow is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="DiskSpaceLow",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x11'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="DiskSpaceLow",severity="note"}'
        values: '1x11'
    alert_rule_test:
      - eval_time: 11m
        alertname: DiskSpaceLow
        exp_alerts: []
  - name: TransferLacksSpace fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="TransferLacksSpace",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="TransferLacksSpace",subject="n3",severity="warning"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: TransferLacksSpace
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "Transfers to n3 are paused for lack of disk space"
              runbook_url: docs/runbooks/TransferLacksSpace.md
  - name: TransferLacksSpace is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="TransferLacksSpace",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="TransferLacksSpace",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: TransferLacksSpace
        exp_alerts: []
  - name: HintsDropped fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="HintsDropped",subject="n3",severity="warning"}'
        values: '1x3'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="HintsDropped",subject="n3",severity="warning"}'
        values: '1x3'
    alert_rule_test:
      - eval_time: 3m
        alertname: HintsDropped
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 dropped hints, and an owner lacks these writes"
              runbook_url: docs/runbooks/HintsDropped.md
  - name: HintsDropped is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="HintsDropped",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x3'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="HintsDropped",severity="note"}'
        values: '1x3'
    alert_rule_test:
      - eval_time: 3m
        alertname: HintsDropped
        exp_alerts: []
  - name: HintSpaceLow fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="HintSpaceLow",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="HintSpaceLow",subject="n3",severity="warning"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: HintSpaceLow
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "More than 70 % of the hint space of n3 is used"
              runbook_url: docs/runbooks/HintSpaceLow.md
  - name: HintSpaceLow is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="HintSpaceLow",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="HintSpaceLow",severity="note"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: HintSpaceLow
        exp_alerts: []
  - name: QuotaSpaceLow fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="QuotaSpaceLow",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="QuotaSpaceLow",subject="n3",severity="warning"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: QuotaSpaceLow
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "More than 80 % of the quota of n3 is used"
              runbook_url: docs/runbooks/QuotaSpaceLow.md
  - name: QuotaSpaceLow is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="QuotaSpaceLow",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="QuotaSpaceLow",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: QuotaSpaceLow
        exp_alerts: []
  - name: IndexBuildPaused fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="IndexBuildPaused",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="IndexBuildPaused",subject="n3",severity="warning"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: IndexBuildPaused
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "The build of n3 has paused for lack of room"
              runbook_url: docs/runbooks/IndexBuildPaused.md
  - name: IndexBuildPaused is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="IndexBuildPaused",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="IndexBuildPaused",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: IndexBuildPaused
        exp_alerts: []
  - name: EditsUnsettled fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="EditsUnsettled",subject="n3",severity="warning"}'
        values: '1x1'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="EditsUnsettled",subject="n3",severity="warning"}'
        values: '1x1'
    alert_rule_test:
      - eval_time: 1m
        alertname: EditsUnsettled
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "A map or counter on n3 has too many unsettled edits"
              runbook_url: docs/runbooks/EditsUnsettled.md
  - name: EditsUnsettled is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="EditsUnsettled",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x1'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="EditsUnsettled",severity="note"}'
        values: '1x1'
    alert_rule_test:
      - eval_time: 1m
        alertname: EditsUnsettled
        exp_alerts: []
  - name: RecordSpaceLow fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="RecordSpaceLow",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="RecordSpaceLow",subject="n3",severity="warning"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: RecordSpaceLow
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 is running out of space for idempotency records"
              runbook_url: docs/runbooks/RecordSpaceLow.md
  - name: RecordSpaceLow is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="RecordSpaceLow",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="RecordSpaceLow",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: RecordSpaceLow
        exp_alerts: []
  - name: ExpiredDataLarge fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="ExpiredDataLarge",subject="n3",severity="warning"}'
        values: '1x1'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="ExpiredDataLarge",subject="n3",severity="warning"}'
        values: '1x1'
    alert_rule_test:
      - eval_time: 1m
        alertname: ExpiredDataLarge
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "Expired data is filling a key on n3"
              runbook_url: docs/runbooks/ExpiredDataLarge.md
  - name: ExpiredDataLarge is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="ExpiredDataLarge",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x1'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="ExpiredDataLarge",severity="note"}'
        values: '1x1'
    alert_rule_test:
      - eval_time: 1m
        alertname: ExpiredDataLarge
        exp_alerts: []
  - name: RequestsRefused fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="RequestsRefused",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="RequestsRefused",subject="n3",severity="warning"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: RequestsRefused
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 is overloaded and rejects requests"
              runbook_url: docs/runbooks/RequestsRefused.md
  - name: RequestsRefused is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="RequestsRefused",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="RequestsRefused",severity="note"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: RequestsRefused
        exp_alerts: []
  - name: RequestsSlow fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="RequestsSlow",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="RequestsSlow",subject="n3",severity="warning"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: RequestsSlow
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "More than 1 % of the requests take over half a second"
              runbook_url: docs/runbooks/RequestsSlow.md
  - name: RequestsSlow is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="RequestsSlow",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="RequestsSlow",severity="note"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: RequestsSlow
        exp_alerts: []
  - name: SiblingsMany fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="SiblingsMany",subject="n3",severity="warning"}'
        values: '1x16'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="SiblingsMany",subject="n3",severity="warning"}'
        values: '1x16'
    alert_rule_test:
      - eval_time: 16m
        alertname: SiblingsMany
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "More than 1 % of the reads find over 20 siblings"
              runbook_url: docs/runbooks/SiblingsMany.md
  - name: SiblingsMany is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="SiblingsMany",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x16'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="SiblingsMany",severity="note"}'
        values: '1x16'
    alert_rule_test:
      - eval_time: 16m
        alertname: SiblingsMany
        exp_alerts: []
  - name: HandlerPanic fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="HandlerPanic",subject="n3",severity="warning"}'
        values: '1x1'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="HandlerPanic",subject="n3",severity="warning"}'
        values: '1x1'
    alert_rule_test:
      - eval_time: 1m
        alertname: HandlerPanic
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 had an internal error while serving a request"
              runbook_url: docs/runbooks/HandlerPanic.md
  - name: HandlerPanic is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="HandlerPanic",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x1'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="HandlerPanic",severity="note"}'
        values: '1x1'
    alert_rule_test:
      - eval_time: 1m
        alertname: HandlerPanic
        exp_alerts: []
  - name: RingDisagreement fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="RingDisagreement",subject="n3",severity="warning"}'
        values: '1x3'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="RingDisagreement",subject="n3",severity="warning"}'
        values: '1x3'
    alert_rule_test:
      - eval_time: 3m
        alertname: RingDisagreement
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "The nodes disagree on partition ownership"
              runbook_url: docs/runbooks/RingDisagreement.md
  - name: RingDisagreement is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="RingDisagreement",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x3'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="RingDisagreement",severity="note"}'
        values: '1x3'
    alert_rule_test:
      - eval_time: 3m
        alertname: RingDisagreement
        exp_alerts: []
  - name: TransferStalled fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="TransferStalled",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="TransferStalled",subject="n3",severity="warning"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: TransferStalled
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 is waiting for partitions but is not receiving any data"
              runbook_url: docs/runbooks/TransferStalled.md
  - name: TransferStalled is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="TransferStalled",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="TransferStalled",severity="note"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: TransferStalled
        exp_alerts: []
  - name: HintsNotDelivered fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="HintsNotDelivered",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="HintsNotDelivered",subject="n3",severity="warning"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: HintsNotDelivered
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "The hints on n3 are not being delivered"
              runbook_url: docs/runbooks/HintsNotDelivered.md
  - name: HintsNotDelivered is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="HintsNotDelivered",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="HintsNotDelivered",severity="note"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: HintsNotDelivered
        exp_alerts: []
  - name: ConvergenceStale fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="ConvergenceStale",subject="n3",severity="warning"}'
        values: '1x11'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="ConvergenceStale",subject="n3",severity="warning"}'
        values: '1x11'
    alert_rule_test:
      - eval_time: 11m
        alertname: ConvergenceStale
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "Two replicas have not been verified as in sync for more than an hour"
              runbook_url: docs/runbooks/ConvergenceStale.md
  - name: ConvergenceStale is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="ConvergenceStale",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x11'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="ConvergenceStale",severity="note"}'
        values: '1x11'
    alert_rule_test:
      - eval_time: 11m
        alertname: ConvergenceStale
        exp_alerts: []
  - name: ScrubOverdue fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="ScrubOverdue",subject="n3",severity="warning"}'
        values: '1x61'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="ScrubOverdue",subject="n3",severity="warning"}'
        values: '1x61'
    alert_rule_test:
      - eval_time: 61m
        alertname: ScrubOverdue
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 has not verified the data on its disk in time"
              runbook_url: docs/runbooks/ScrubOverdue.md
  - name: ScrubOverdue is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="ScrubOverdue",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x61'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="ScrubOverdue",severity="note"}'
        values: '1x61'
    alert_rule_test:
      - eval_time: 61m
        alertname: ScrubOverdue
        exp_alerts: []
  - name: LinkDown fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="LinkDown",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="LinkDown",subject="n3",severity="warning"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: LinkDown
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "Link n3 is not receiving the changes of the other site"
              runbook_url: docs/runbooks/LinkDown.md
  - name: LinkDown is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="LinkDown",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="LinkDown",severity="note"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: LinkDown
        exp_alerts: []
  - name: LinkLagging fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="LinkLagging",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="LinkLagging",subject="n3",severity="warning"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: LinkLagging
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "Link n3 is more than a minute behind the other site"
              runbook_url: docs/runbooks/LinkLagging.md
  - name: LinkLagging is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="LinkLagging",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="LinkLagging",severity="note"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: LinkLagging
        exp_alerts: []
  - name: LinkPaused fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="LinkPaused",subject="n3",severity="planned"}'
        values: '1x61'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="LinkPaused",subject="n3",severity="planned"}'
        values: '1x61'
    alert_rule_test:
      - eval_time: 61m
        alertname: LinkPaused
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "Link n3 was paused and has not been resumed"
              runbook_url: docs/runbooks/LinkPaused.md
  - name: LinkPaused is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="LinkPaused",subject="n3",severity="planned"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="planned"}'
        values: '1x61'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="LinkPaused",severity="note"}'
        values: '1x61'
    alert_rule_test:
      - eval_time: 61m
        alertname: LinkPaused
        exp_alerts: []
  - name: PurgeBlocked fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="PurgeBlocked",subject="n3",severity="warning"}'
        values: '1x1'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="PurgeBlocked",subject="n3",severity="warning"}'
        values: '1x1'
    alert_rule_test:
      - eval_time: 1m
        alertname: PurgeBlocked
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "Deleted keys have not been purged for two hours"
              runbook_url: docs/runbooks/PurgeBlocked.md
  - name: PurgeBlocked is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="PurgeBlocked",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x1'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="PurgeBlocked",severity="note"}'
        values: '1x1'
    alert_rule_test:
      - eval_time: 1m
        alertname: PurgeBlocked
        exp_alerts: []
  - name: BackupKeyMissing fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="BackupKeyMissing",subject="n3",severity="critical"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="BackupKeyMissing",subject="n3",severity="critical"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: BackupKeyMissing
        exp_alerts:
          - exp_labels:
              severity: critical
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 refuses backups because it has no backup key"
              runbook_url: docs/runbooks/BackupKeyMissing.md
  - name: BackupKeyMissing is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="BackupKeyMissing",subject="n3",severity="critical"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="critical"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="BackupKeyMissing",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: BackupKeyMissing
        exp_alerts: []
  - name: BackupFailing fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="BackupFailing",subject="n3",severity="warning"}'
        values: '1x16'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="BackupFailing",subject="n3",severity="warning"}'
        values: '1x16'
    alert_rule_test:
      - eval_time: 16m
        alertname: BackupFailing
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 cannot run scheduled backups"
              runbook_url: docs/runbooks/BackupFailing.md
  - name: BackupFailing is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="BackupFailing",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x16'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="BackupFailing",severity="note"}'
        values: '1x16'
    alert_rule_test:
      - eval_time: 16m
        alertname: BackupFailing
        exp_alerts: []
  - name: BackupOverdue fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="BackupOverdue",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="BackupOverdue",subject="n3",severity="warning"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: BackupOverdue
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "The last complete backup is older than backup_max_age"
              runbook_url: docs/runbooks/BackupOverdue.md
  - name: BackupOverdue is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="BackupOverdue",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="BackupOverdue",severity="note"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: BackupOverdue
        exp_alerts: []
  - name: CertificateExpiring fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="CertificateExpiring",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="CertificateExpiring",subject="n3",severity="warning"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: CertificateExpiring
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "The certificate of n3 is about to expire"
              runbook_url: docs/runbooks/CertificateExpiring.md
  - name: CertificateExpiring is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="CertificateExpiring",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="CertificateExpiring",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: CertificateExpiring
        exp_alerts: []
  - name: CredentialExpiring fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="CredentialExpiring",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="CredentialExpiring",subject="n3",severity="warning"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: CredentialExpiring
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "A token or client certificate that n3 uses is about to expire"
              runbook_url: docs/runbooks/CredentialExpiring.md
  - name: CredentialExpiring is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="CredentialExpiring",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="CredentialExpiring",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: CredentialExpiring
        exp_alerts: []
  - name: CertificateMismatch fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="CertificateMismatch",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="CertificateMismatch",subject="n3",severity="warning"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: CertificateMismatch
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "The certificate of n3 is not valid for its address"
              runbook_url: docs/runbooks/CertificateMismatch.md
  - name: CertificateMismatch is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="CertificateMismatch",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="CertificateMismatch",severity="note"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: CertificateMismatch
        exp_alerts: []
  - name: CertificateUnusable fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="CertificateUnusable",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="CertificateUnusable",subject="n3",severity="warning"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: CertificateUnusable
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 cannot use its new certificate files"
              runbook_url: docs/runbooks/CertificateUnusable.md
  - name: CertificateUnusable is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="CertificateUnusable",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x6'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="CertificateUnusable",severity="note"}'
        values: '1x6'
    alert_rule_test:
      - eval_time: 6m
        alertname: CertificateUnusable
        exp_alerts: []
  - name: AuditFailing fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="AuditFailing",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="AuditFailing",subject="n3",severity="warning"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: AuditFailing
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 cannot write its audit log"
              runbook_url: docs/runbooks/AuditFailing.md
  - name: AuditFailing is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="AuditFailing",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="AuditFailing",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: AuditFailing
        exp_alerts: []
  - name: RevocationPending fires
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="RevocationPending",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="RevocationPending",subject="n3",severity="warning"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: RevocationPending
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: c
              subject: n3
            exp_annotations:
              summary: "n3 has not confirmed a revocation"
              runbook_url: docs/runbooks/RevocationPending.md
  - name: RevocationPending is silent
    interval: 1m
    input_series:
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="RevocationPending",subject="n3",severity="warning"}'
        values: '1 stale'
      - series: 'starling_finding{cluster="c",instance="n1",job="starling",finding="Another",subject="n3",severity="warning"}'
        values: '1x2'
      - series: 'starling_finding{cluster="c",instance="n2",job="starling",finding="RevocationPending",severity="note"}'
        values: '1x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: RevocationPending
        exp_alerts: []
