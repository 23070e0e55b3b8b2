# Alert rules for Prometheus. Each cluster must be a job of its own.
groups:
  - name: meridian
    rules:
      - alert: MeridianNodeDown
        expr: up{job=~"meridian.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          runbook: docs/troubleshooting.md#meridiannodedown

      - alert: MeridianNodeUnresponsive
        expr: |
          # 8 is the default of phi-threshold.
          max by (job, node) (meridian_phi) >= 8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} sends no heartbeats"
          runbook: docs/troubleshooting.md#meridiannodeunresponsive

      - alert: MeridianReplicasMissing
        expr: max by (job) (meridian_partitions_under_replicated) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} have too few copies in sync"
          runbook: docs/troubleshooting.md#meridianreplicasmissing

      - alert: MeridianPartitionsUnavailable
        expr: max by (job) (meridian_partitions_without_leader) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} have no leader"
          runbook: docs/troubleshooting.md#meridianpartitionsunavailable

      - alert: MeridianQuorumErrors
        expr: sum by (job) (rate(meridian_error_replies_total{code=~"NOQUORUM|UNKNOWN"}[1m])) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Clients of {{ $labels.job }} get NOQUORUM or UNKNOWN"
          runbook: docs/troubleshooting.md#meridianquorumerrors

      - alert: MeridianMapFrozen
        expr: sum by (job) (meridian_metadata_is_leader) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The metadata log of {{ $labels.job }} has no leader"
          runbook: docs/troubleshooting.md#meridianmapfrozen

      - alert: MeridianClusterDivided
        expr: |
          meridian_cluster_members{status="alive"}
            < on (job) group_left count by (job) (meridian_cluster_map_epoch)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not reach all running nodes"
          runbook: docs/troubleshooting.md#meridianclusterdivided

      - alert: MeridianDatacenterBehind
        expr: sum by (job, datacenter) (meridian_datacenter_partitions_behind) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions have no copy in sync in {{ $labels.datacenter }}"
          runbook: docs/troubleshooting.md#meridiandatacenterbehind

      - alert: MeridianPrimaryLinkDown
        expr: meridian_primary_link_down == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The replica {{ $labels.instance }} does not follow its primary"
          runbook: docs/troubleshooting.md#meridianprimarylinkdown

      - alert: MeridianDiskAlmostFull
        expr: meridian_disk_free_bytes / meridian_disk_size_bytes < 0.15
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} free"
          runbook: docs/troubleshooting.md#meridiandiskalmostfull

      - alert: MeridianWritesRefused
        expr: meridian_writes_refused == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write to its disk"
          runbook: docs/troubleshooting.md#meridianwritesrefused

      - alert: MeridianTableDamaged
        expr: meridian_damaged_table == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} is damaged"
          runbook: docs/troubleshooting.md#meridiantabledamaged

      - alert: MeridianArchiveFailing
        expr: meridian_wal_archive_waiting > 0 or increase(meridian_wal_archive_dropped_total[1h]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot archive its log"
          runbook: docs/troubleshooting.md#meridianarchivefailing

      - alert: MeridianOutOfMemory
        expr: rate(meridian_error_replies_total{code="OOM"}[2m]) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes because of maxmemory"
          runbook: docs/troubleshooting.md#meridianoutofmemory

      - alert: MeridianConnectionsNearLimit
        expr: meridian_connected_clients / meridian_clients_max > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of maxclients"
          runbook: docs/troubleshooting.md#meridianconnectionsnearlimit

      - alert: MeridianSlowRequests
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (
            rate(meridian_request_duration_seconds_bucket[5m])
          )) > 0.025
          and sum by (job, instance) (rate(meridian_request_duration_seconds_count[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "p99 on {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          runbook: docs/troubleshooting.md#meridianslowrequests

      - alert: MeridianCertificateExpiring
        expr: |
          (
            meridian_cluster_certificate_remaining_seconds < meridian_tls_certificate_remaining_seconds
            or meridian_tls_certificate_remaining_seconds
          ) < 14 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} has {{ $value | humanizeDuration }} left"
          runbook: docs/troubleshooting.md#meridiancertificateexpiring
