# Example alerts for Prometheus. Copy them and adjust the thresholds. They expect a job named
# formation that scrapes every node (formd run --metrics HOST:PORT). docs/how-to/monitor-nodes.md explains how to
# load them, and docs/reference/metrics.md lists all metrics.
groups:
  - name: formation
    rules:
      - alert: FormationNodeDown
        expr: up{job="formation"} == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} serves no metrics: its host or formd is down"
          action: "on the host, run: systemctl status formd. Other nodes take over its replicas automatically; see: form events"

      - alert: FormationNodeUnreachable
        # Use the median, because a node that is cut off counts all others as dead. Subtract nodes
        # that are down or have no peer, because other alerts report them.
        expr: >-
          ceil(quantile by (job) (0.5, formd_nodes{live="dead"} unless on (instance) formd_synchronised == 0))
          - (count by (job) (up == 0 or formd_peers == 0) or 0 * count by (job) (formd_nodes)) > 0
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: "{{ $value }} nodes do not answer their peers"
          action: "find them with: form node ls. If one is permanently gone, run: form node forget NODE"

      - alert: FormationNodeAlone
        # On such a node this alert replaces FormationNotSynchronised and FormationMachinesPaused.
        expr: formd_peers == 0 and on (instance) sum by (instance) (formd_nodes) > 1
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is not connected to any other node"
          action: "on the host, run: form doctor"

      - alert: FormationStateNotWritable
        expr: formd_state_log_writable == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot write its state or its votes, so it acknowledges no changes or grants no leases"
          action: "free space in the --data folder, or repair the disk; formd then resumes automatically"

      - alert: FormationDiskAlmostFull
        expr: formd_data_free_bytes < 5e9 unless on (instance) formd_state_log_writable == 0
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.instance }} has only {{ $value | humanize1024 }}B free on its data disk"
          action: "free space on that disk, enlarge it, or on the host run: form node drain"

      - alert: FormationNotSynchronised
        expr: formd_synchronised == 0 unless on (instance) (formd_peers == 0 and on (instance) sum by (instance) (formd_nodes) > 1)
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has not synchronised its state with a peer, so it accepts no replicas from the network"
          action: "on the host, run: form doctor"

      - alert: FormationClockWrong
        # In a network of two nodes it fires for both.
        expr: abs(formd_clock_offset_seconds) > 30
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: "the clock of {{ $labels.instance }} differs from that of most peers by {{ $value | humanizeDuration }}"
          action: "on the host, run: timedatectl set-ntp true. form doctor shows both times"

      - alert: FormationDrainsForLong
        expr: formd_draining == 1
        for: 6h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} has been draining for six hours, and accepts no replicas"
          action: "when the maintenance is over, on the host run: form node undrain"

      - alert: FormationReplicasMissing
        expr: ceil(quantile by (job) (0.5, (formd_replicas_wanted - formd_replicas_ready - formd_replicas_over_quota) unless on (instance) formd_synchronised == 0)) > 0
        for: 15m
        labels: {severity: warn}
        annotations:
          summary: "{{ $value }} replicas that are within their owners' quotas are not ready"
          action: "find the instance with: form ls --all. For the reason, run: form explain INSTANCE"

      - alert: FormationCopiesMissing
        expr: ceil(quantile by (job) (0.5, formd_replicas_missing_copies unless on (instance) formd_synchronised == 0)) > 0
        for: 15m
        labels: {severity: warn}
        annotations:
          summary: "{{ $value }} replicas have too few copies in step, so the death of a node may lose data or need the owner"
          action: "find the instance with: form ls --all. To list its standbys, run: form inspect INSTANCE"

      - alert: FormationSiteUnreachable
        expr: ceil(quantile by (job) (0.5, formd_sites_unreachable unless on (instance) formd_synchronised == 0)) > 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "visitors cannot reach {{ $value }} instances, because their ingress nodes do not answer"
          action: "start those nodes, or point the names to another ingress. To find them, run: form ls --attention"

      - alert: FormationCapacityLow
        expr: sum by (job) (formd_memory_free_bytes) / sum by (job) (formd_memory_offered_bytes) < 0.1 or sum by (job) (formd_disk_free_bytes) / sum by (job) (formd_disk_offered_bytes) < 0.1
        for: 30m
        labels: {severity: warn}
        annotations:
          summary: "less than a tenth of the network's memory or disk is free, so the replicas of a failed node may not fit elsewhere"
          action: "add a node; get a ticket with: form net invite --role node"

      - alert: FormationMachinesEnd
        expr: sum by (instance, cause) (increase(formd_vm_ends_total{cause!="asked"}[30m])) > 3
        labels: {severity: warn}
        annotations:
          summary: "VMs on {{ $labels.instance }} keep stopping; cause: {{ $labels.cause }}"
          action: "on the host, run: form events --since 1h"

      - alert: FormationManyTakeovers
        expr: sum by (job) (increase(formd_takeovers_total[1h])) > 20
        labels: {severity: warn}
        annotations:
          summary: "{{ $value | humanize }} replicas moved to other nodes within an hour"
          action: "to see from where and why, run: form events --since 1h"

      - alert: FormationMachinesPaused
        expr: formd_vms_paused > 0 unless on (instance) (formd_peers == 0 and on (instance) sum by (instance) (formd_nodes) > 1)
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} VMs on {{ $labels.instance }} are paused, because a majority of their voters does not grant the lease"
          action: "run: form explain INSTANCE. Check that the voters are up with: form node ls"

      - alert: FormationKeyUsedTwice
        expr: max by (job) (formd_key_used_twice) > 0 or sum by (job) (increase(formd_equivocations_total{kind!="spec"}[15m])) > 0
        labels: {severity: page}
        annotations:
          summary: "two hosts run with the same node key, or a node has signed two conflicting statements"
          action: "find the node with: form doctor. On the copy, stop formd, run formd guests stop, and give it an empty --data folder and its own ticket"

      - alert: FormationVersionsDiffer
        expr: count by (job) (count by (job, version) (formd_build_info)) > 1
        for: 6h
        labels: {severity: info}
        annotations:
          summary: "the nodes run {{ $value }} different versions of formd"
          action: "find the older nodes with: form node ls. Then upgrade them"

      - alert: FormationBackupFailing
        expr: formd_backups_failing > 0
        for: 15m
        labels: {severity: warn}
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} cannot complete their scheduled backups"
          action: "on the host, find the instance and the reason with: form events"

      - alert: FormationBackupOverdue
        expr: formd_backups_overdue > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "the backups of {{ $value }} replicas on {{ $labels.instance }} are overdue"
          action: "on the host, find the instance and the reason with: form events"

      - alert: FormationJobFailed
        expr: formd_jobs_failing > 0 or increase(formd_jobs_failed_runs_total[15m]) > 0 or increase(formd_jobs_missed_runs_total[15m]) > 0
        labels: {severity: warn}
        annotations:
          summary: "a scheduled job on {{ $labels.instance }} has failed, or has missed a run"
          action: "on the host, find the instance and the job with: form events"

      - alert: FormationJobLate
        expr: formd_jobs_late > 0
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: "{{ $value }} scheduled jobs on {{ $labels.instance }} are due, and cannot start"
          action: "on the host, find the instance and the reason with: form events"

      - alert: FormationCertificateExpires
        expr: formd_ingress_certificates_expiry_timestamp_seconds - time() < 7 * 86400
        for: 1h
        labels: {severity: warn}
        annotations:
          summary: "a certificate on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          action: "on the host, run: form doctor"

      - alert: FormationFaults
        expr: sum by (instance, in) (increase(formd_panics_total[1h])) > 0
        labels: {severity: info}
        annotations:
          summary: "formd on {{ $labels.instance }} recovered from a panic in {{ $labels.in }}"
          action: "please report the bug, with the stack trace from formd's log"

      - alert: FormationHistoryDropped
        expr: increase(formd_history_dropped_total[1h]) > 0
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} dropped events before it could write them to disk"
          action: "free space in the --data folder"
