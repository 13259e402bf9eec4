# Example alerts for Prometheus: copy them, and change what is too early or too late
# for you. They expect every node to be scraped (formd run --metrics HOST:PORT) by a job
# that is named formation. docs/metrics.md lists all metrics; form events tells what
# happened on a node, and why.
groups:
  - name: formation
    rules:
      - alert: FormationNodeDown
        expr: up{job="formation"} == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} gives no metrics: its machine or formd is down"
          action: "on its machine: systemctl status formd. Others take its replicas over by themselves: form events"

      - alert: FormationNodeUnreachable
        # By the median: a node that is cut off counts all others as dead.
        # Nodes that are down or have no peer are subtracted: other alerts name them.
        expr: >-
          ceil(quantile by (job) (0.5, formd_nodes{live="dead"} unless on (instance) formd_synchronised == 0))
          - (count by (job) (up == 0 or formd_peers == 0) or 0 * count by (job) (formd_nodes)) > 0
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: "{{ $value }} nodes do not answer their peers"
          action: "form node ls shows which; one that is gone for good: form node forget NODE"

      - alert: FormationNodeAlone
        # It stands for FormationNotSynchronised and FormationMachinesPaused on such a node.
        expr: formd_peers == 0 and on (instance) sum by (instance) (formd_nodes) > 1
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is connected to no other node"
          action: "on its machine: form doctor"

      - alert: FormationStateNotWritable
        expr: formd_state_log_writable == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot write its state or its votes: it acknowledges nothing, or grants no lease"
          action: "free some space below --data, or repair the disk; formd goes on by itself"

      - alert: FormationDiskAlmostFull
        expr: formd_data_free_bytes < 5e9 unless on (instance) formd_state_log_writable == 0
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B left on the disk of its data"
          action: "free some space there, or form node drain on that node, or a larger disk"

      - alert: FormationNotSynchronised
        expr: formd_synchronised == 0 unless on (instance) (formd_peers == 0 and on (instance) sum by (instance) (formd_nodes) > 1)
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has not compared its state with a peer, and takes no replica of the network"
          action: "on its machine: form doctor"

      - alert: FormationClockWrong
        # In a network of two nodes it fires for both.
        expr: abs(formd_clock_offset_seconds) > 30
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: "the clock of {{ $labels.instance }} differs from those of most peers by {{ $value | humanizeDuration }}"
          action: "on its machine: timedatectl set-ntp true; form doctor shows both times"

      - alert: FormationDrainsForLong
        expr: formd_draining == 1
        for: 6h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} has been draining for six hours, and takes no replica"
          action: "when its maintenance is over, on that node: form node undrain"

      - alert: FormationReplicasMissing
        expr: ceil(quantile by (job) (0.5, (formd_replicas_wanted - formd_replicas_ready - formd_replicas_over_quota) unless on (instance) formd_synchronised == 0)) > 0
        for: 15m
        labels: {severity: warn}
        annotations:
          summary: "{{ $value }} replicas that owners want and may have do not serve"
          action: "form ls --all shows of which instance; form manage explain INSTANCE says why"

      - alert: FormationCapacityLow
        expr: sum by (job) (formd_memory_free_bytes) / sum by (job) (formd_memory_offered_bytes) < 0.1 or sum by (job) (formd_disk_free_bytes) / sum by (job) (formd_disk_offered_bytes) < 0.1
        for: 30m
        labels: {severity: warn}
        annotations:
          summary: "less than a tenth of the network's memory or disk is free: replicas of a node that dies may find no room"
          action: "add a node: form net invite"

      - alert: FormationMachinesEnd
        expr: sum by (instance, cause) (increase(formd_vm_ends_total{cause!="asked"}[30m])) > 3
        labels: {severity: warn}
        annotations:
          summary: "machines on {{ $labels.instance }} end again and again; cause: {{ $labels.cause }}"
          action: "on that node: form events --since 1h"

      - alert: FormationManyTakeovers
        expr: sum by (job) (increase(formd_takeovers_total[1h])) > 20
        labels: {severity: warn}
        annotations:
          summary: "{{ $value | humanize }} replicas moved to other nodes within an hour"
          action: "form events --since 1h says from where, and why"

      - alert: FormationMachinesPaused
        expr: formd_vms_paused > 0 unless on (instance) (formd_peers == 0 and on (instance) sum by (instance) (formd_nodes) > 1)
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} machines on {{ $labels.instance }} are paused: most of their voters do not grant the lease"
          action: "form manage explain INSTANCE; are the voters up? form node ls"

      - alert: FormationKeyUsedTwice
        expr: max by (job) (formd_key_used_twice) > 0 or sum by (job) (increase(formd_equivocations_total{kind!="spec"}[15m])) > 0
        labels: {severity: page}
        annotations:
          summary: "two machines run with the key of one node, or a node has said two things at once"
          action: "form doctor names it; on the copy, stop formd, then run formd guests stop, and give it an empty --data and a ticket of its own"

      - alert: FormationVersionsDiffer
        expr: count by (job) (count by (job, version) (formd_build_info)) > 1
        for: 6h
        labels: {severity: info}
        annotations:
          summary: "the nodes run {{ $value }} versions of formd"
          action: "form node ls shows which; upgrade the others"

      - alert: FormationCertificateExpires
        expr: formd_ingress_certificates_expiry_timestamp_seconds - time() < 7 * 86400
        for: 1h
        labels: {severity: warn}
        annotations:
          summary: "a certificate on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          action: "on that node: form doctor"

      - alert: FormationFaults
        expr: sum by (instance, in) (increase(formd_panics_total[1h])) > 0
        labels: {severity: info}
        annotations:
          summary: "formd on {{ $labels.instance }} had a fault in {{ $labels.in }}, and runs on"
          action: "the log has its stack: please report it"

      - alert: FormationHistoryDropped
        expr: increase(formd_history_dropped_total[1h]) > 0
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} forgets events before it could write them"
          action: "free some space below --data"
