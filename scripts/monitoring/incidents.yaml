# Test incidents for the alerts in alerts.yaml, with one sample a minute, and a healthy day that
# fires no alert. Run them with:
#   promtool test rules scripts/monitoring/incidents.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  # One host loses power.
  - interval: 1m
    input_series:
      - {series: 'up{instance="n1",job="formation"}', values: '1x30'}
      - {series: 'up{instance="n2",job="formation"}', values: '1x9 0x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="FormationNodeDown",alertstate="firing"}'
        eval_time: 13m
        exp_samples: [{labels: 'ALERTS{alertname="FormationNodeDown",alertstate="firing",instance="n2",job="formation",severity="page"}', value: 1}]
  # The same, as its peers see it. They confirm the death within seconds.
  - interval: 1m
    input_series:
      - {series: 'formd_nodes{instance="n1",job="formation",live="dead"}', values: '0x9 1x20'}
      - {series: 'formd_nodes{instance="n3",job="formation",live="dead"}', values: '0x9 1x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="FormationNodeUnreachable",alertstate="firing"}'
        eval_time: 16m
        exp_samples: [{labels: 'ALERTS{alertname="FormationNodeUnreachable",alertstate="firing",job="formation",severity="warn"}', value: 1}]
  # A removed node keeps running and is still scraped. Its view must not fire alerts about the other
  # nodes.
  - interval: 1m
    input_series:
      - {series: 'formd_synchronised{instance="n1",job="formation"}', values: '1x30'}
      - {series: 'formd_synchronised{instance="n4",job="formation"}', values: '1x9 0x20'}
      - {series: 'formd_nodes{instance="n1",job="formation",live="dead"}', values: '0x30'}
      - {series: 'formd_nodes{instance="n4",job="formation",live="dead"}', values: '0x9 3x20'}
      - {series: 'formd_replicas_wanted{instance="n4",job="formation"}', values: '9x30'}
      - {series: 'formd_replicas_ready{instance="n4",job="formation"}', values: '9x9 0x20'}
      - {series: 'formd_replicas_over_quota{instance="n4",job="formation"}', values: '0x30'}
    promql_expr_test:
      - expr: 'ALERTS{}'
        eval_time: 28m
        exp_samples: [{labels: 'ALERTS{alertname="FormationNotSynchronised",alertstate="firing",instance="n4",job="formation",severity="page"}', value: 1}]
  # A node is cut off, but Prometheus still reaches it. The view of the other nodes counts.
  - interval: 1m
    input_series:
      - {series: 'formd_nodes{instance="n1",job="formation",live="dead"}', values: '0x9 1x30'}
      - {series: 'formd_nodes{instance="n2",job="formation",live="dead"}', values: '0x9 1x30'}
      - {series: 'formd_nodes{instance="n3",job="formation",live="dead"}', values: '0x9 1x30'}
      - {series: 'formd_nodes{instance="n4",job="formation",live="dead"}', values: '0x9 3x30'}
    promql_expr_test:
      - expr: 'max(formd_nodes)'
        eval_time: 20m
        exp_samples: [{labels: '{}', value: 3}]
      - expr: 'ceil(quantile by (job) (0.5, formd_nodes{live="dead"}))'
        eval_time: 20m
        exp_samples: [{labels: '{job="formation"}', value: 1}]
      - expr: 'ALERTS{alertname="FormationNodeUnreachable",alertstate="firing"}'
        eval_time: 20m
        exp_samples: [{labels: 'ALERTS{alertname="FormationNodeUnreachable",alertstate="firing",job="formation",severity="warn"}', value: 1}]
  # One host's clock is a day behind.
  - interval: 1m
    input_series:
      - {series: 'formd_clock_offset_seconds{instance="n1",job="formation"}', values: '0.4x30'}
      - {series: 'formd_clock_offset_seconds{instance="n2",job="formation"}', values: '0x9 -86400x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="FormationClockWrong",alertstate="firing"}'
        eval_time: 20m
        exp_samples:
          - {labels: 'ALERTS{alertname="FormationClockWrong",alertstate="firing",instance="n2",job="formation",severity="warn"}', value: 1}
  # A power cut raises one alert, though the monitor and the peers both see it.
  - interval: 1m
    input_series:
      - {series: 'up{instance="n2",job="formation"}', values: '1x9 0x20'}
      - {series: 'formd_nodes{instance="n1",job="formation",live="dead"}', values: '0x9 1x20'}
    promql_expr_test:
      - expr: 'ALERTS{}'
        eval_time: 20m
        exp_samples:
          - {labels: 'ALERTS{alertname="FormationNodeDown",alertstate="firing",instance="n2",job="formation",severity="page"}', value: 1}
  # The alert for the power cut does not hide a second node, which only its peers miss.
  - interval: 1m
    input_series:
      - {series: 'up{instance="n2",job="formation"}', values: '1x9 0x20'}
      - {series: 'formd_nodes{instance="n1",job="formation",live="dead"}', values: '0x9 2x20'}
    promql_expr_test:
      - expr: 'ALERTS{}'
        eval_time: 20m
        exp_samples:
          - {labels: 'ALERTS{alertname="FormationNodeDown",alertstate="firing",instance="n2",job="formation",severity="page"}', value: 1}
          - {labels: 'ALERTS{alertname="FormationNodeUnreachable",alertstate="firing",job="formation",severity="warn"}', value: 1}
  # A node without peers raises one alert.
  - interval: 1m
    input_series:
      - {series: 'formd_peers{instance="n3",job="formation"}', values: '2x9 0x20'}
      - {series: 'formd_synchronised{instance="n3",job="formation"}', values: '1x9 0x20'}
      - {series: 'formd_vms_paused{instance="n3",job="formation"}', values: '0x9 1x20'}
      - {series: 'formd_nodes{instance="n1",job="formation",live="dead"}', values: '0x9 1x20'}
      - {series: 'formd_nodes{instance="n2",job="formation",live="dead"}', values: '0x9 1x20'}
      - {series: 'formd_nodes{instance="n3",job="formation",live="dead"}', values: '0x9 2x20'}
    promql_expr_test:
      - expr: 'ALERTS{}'
        eval_time: 20m
        exp_samples:
          - {labels: 'ALERTS{alertname="FormationNodeAlone",alertstate="firing",instance="n3",job="formation",severity="page"}', value: 1}
  # A full disk raises one alert.
  - interval: 1m
    input_series:
      - {series: 'formd_data_free_bytes{instance="n1",job="formation"}', values: '9e9x9 0x20'}
      - {series: 'formd_state_log_writable{instance="n1",job="formation"}', values: '1x9 0x20'}
    promql_expr_test:
      - expr: 'ALERTS{}'
        eval_time: 20m
        exp_samples:
          - {labels: 'ALERTS{alertname="FormationStateNotWritable",alertstate="firing",instance="n1",job="formation",severity="page"}', value: 1}
  # A cable is pulled.
  - interval: 1m
    input_series:
      - {series: 'formd_peers{instance="n1",job="formation"}', values: '2x9 0x20'}
      - {series: 'formd_nodes{instance="n1",job="formation",live="alive"}', values: '3x9 1x20'}
      - {series: 'formd_nodes{instance="n1",job="formation",live="dead"}', values: '0x9 2x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="FormationNodeAlone",alertstate="firing"}'
        eval_time: 16m
        exp_samples: [{labels: 'ALERTS{alertname="FormationNodeAlone",alertstate="firing",instance="n1",job="formation",severity="page"}', value: 1}]
  # The disk of the data directory is full, and has room again later.
  - interval: 1m
    input_series:
      - {series: 'formd_state_log_writable{instance="n1",job="formation"}', values: '1x9 0x10 1x10'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="FormationStateNotWritable",alertstate="firing"}'
        eval_time: 12m
        exp_samples: [{labels: 'ALERTS{alertname="FormationStateNotWritable",alertstate="firing",instance="n1",job="formation",severity="page"}', value: 1}]
  # The disk fills at 1 GB a minute.
  - interval: 1m
    input_series:
      - {series: 'formd_data_free_bytes{instance="n1",job="formation"}', values: '20e9-1e9x18 1e9x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="FormationDiskAlmostFull",alertstate="firing"}'
        eval_time: 25m
        exp_samples: [{labels: 'ALERTS{alertname="FormationDiskAlmostFull",alertstate="firing",instance="n1",job="formation",severity="warn"}', value: 1}]
  # A node starts with a state that it cannot compare with anybody.
  - interval: 1m
    input_series:
      - {series: 'formd_synchronised{instance="n1",job="formation"}', values: '0x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="FormationNotSynchronised",alertstate="firing"}'
        eval_time: 6m
        exp_samples: [{labels: 'ALERTS{alertname="FormationNotSynchronised",alertstate="firing",instance="n1",job="formation",severity="page"}', value: 1}]
  # The maintenance is over, but the node was not undrained.
  - interval: 1m
    input_series:
      - {series: 'formd_draining{instance="n1",job="formation"}', values: '0x9 1x500'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="FormationDrainsForLong",alertstate="firing"}'
        eval_time: 7h
        exp_samples: [{labels: 'ALERTS{alertname="FormationDrainsForLong",alertstate="firing",instance="n1",job="formation",severity="info"}', value: 1}]
  # A node dies, and no other has room for two of its replicas.
  - interval: 1m
    input_series:
      - {series: 'formd_replicas_wanted{instance="n1",job="formation"}', values: '21x60'}
      - {series: 'formd_replicas_ready{instance="n1",job="formation"}', values: '21x9 14x1 19x50'}
      - {series: 'formd_replicas_over_quota{instance="n1",job="formation"}', values: '0x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="FormationReplicasMissing",alertstate="firing"}'
        eval_time: 30m
        exp_samples: [{labels: 'ALERTS{alertname="FormationReplicasMissing",alertstate="firing",job="formation",severity="warn"}', value: 1}]
  # An owner scales beyond its quota, which is not the operator's problem. Two other replicas are
  # not ready.
  - interval: 1m
    input_series:
      - {series: 'formd_replicas_wanted{instance="n1",job="formation"}', values: '21x9 27x200'}
      - {series: 'formd_replicas_ready{instance="n1",job="formation"}', values: '21x99 19x110'}
      - {series: 'formd_replicas_over_quota{instance="n1",job="formation"}', values: '0x9 6x200'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="FormationReplicasMissing"}', eval_time: 90m, exp_samples: []}
      - expr: 'ALERTS{alertname="FormationReplicasMissing",alertstate="firing"}'
        eval_time: 2h
        exp_samples: [{labels: 'ALERTS{alertname="FormationReplicasMissing",alertstate="firing",job="formation",severity="warn"}', value: 1}]
  # A standby reboots and catches up, which needs nobody. Later its disk is full.
  - interval: 1m
    input_series:
      - {series: 'formd_replicas_missing_copies{instance="n1",job="formation"}', values: '0x9 1x9 0x19 1x30'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="FormationCopiesMissing",alertstate="firing"}', eval_time: 19m, exp_samples: []}
      - expr: 'ALERTS{alertname="FormationCopiesMissing",alertstate="firing"}'
        eval_time: 1h
        exp_samples: [{labels: 'ALERTS{alertname="FormationCopiesMissing",alertstate="firing",job="formation",severity="warn"}', value: 1}]
  # The only ingress restarts. Later it dies.
  - interval: 1m
    input_series:
      - {series: 'formd_sites_unreachable{instance="n1",job="formation"}', values: '0x9 1 0x9 1x10'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="FormationSiteUnreachable",alertstate="firing"}', eval_time: 12m, exp_samples: []}
      - expr: 'ALERTS{alertname="FormationSiteUnreachable",alertstate="firing"}'
        eval_time: 25m
        exp_samples: [{labels: 'ALERTS{alertname="FormationSiteUnreachable",alertstate="firing",job="formation",severity="page"}', value: 1}]
  # An S3 server restarts, and the next attempt succeeds. Later its access key is revoked.
  - interval: 1m
    input_series:
      - {series: 'formd_backups_failing{instance="n1",job="formation"}', values: '0x9 1x4 0x24 1x80'}
      - {series: 'formd_backups_overdue{instance="n1",job="formation"}', values: '0x69 1x50'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname=~"FormationBackup.*",alertstate="firing"}', eval_time: 14m, exp_samples: []}
      - expr: 'ALERTS{alertname="FormationBackupFailing",alertstate="firing"}'
        eval_time: 1h
        exp_samples: [{labels: 'ALERTS{alertname="FormationBackupFailing",alertstate="firing",instance="n1",job="formation",severity="warn"}', value: 1}]
      - {expr: 'ALERTS{alertname="FormationBackupOverdue"}', eval_time: 1h, exp_samples: []}
      - expr: 'ALERTS{alertname="FormationBackupOverdue",alertstate="firing"}'
        eval_time: 80m
        exp_samples: [{labels: 'ALERTS{alertname="FormationBackupOverdue",alertstate="firing",instance="n1",job="formation",severity="page"}', value: 1}]
  # One run of a frequent job fails, and the next succeeds. Later no replica is ready.
  - interval: 1m
    input_series:
      - {series: 'formd_jobs_failed_runs_total{instance="n1",job="formation"}', values: '0x9 1x80'}
      - {series: 'formd_jobs_late{instance="n1",job="formation"}', values: '0x59 1x30'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="FormationJobFailed",alertstate="firing"}'
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="FormationJobFailed",alertstate="firing",instance="n1",job="formation",severity="warn"}', value: 1}]
      - {expr: 'ALERTS{alertname=~"FormationJob.*"}', eval_time: 50m, exp_samples: []}
      - expr: 'ALERTS{alertname="FormationJobLate",alertstate="firing"}'
        eval_time: 70m
        exp_samples: [{labels: 'ALERTS{alertname="FormationJobLate",alertstate="firing",instance="n1",job="formation",severity="warn"}', value: 1}]
  # Instances take the last of the memory.
  - interval: 1m
    input_series:
      - {series: 'formd_memory_free_bytes{instance="n1",job="formation"}', values: '8e9-1e8x79 1e8x60'}
      - {series: 'formd_memory_offered_bytes{instance="n1",job="formation"}', values: '8e9x140'}
      - {series: 'formd_disk_free_bytes{instance="n1",job="formation"}', values: '5e10x140'}
      - {series: 'formd_disk_offered_bytes{instance="n1",job="formation"}', values: '1e11x140'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="FormationCapacityLow",alertstate="firing"}'
        eval_time: 2h
        exp_samples: [{labels: 'ALERTS{alertname="FormationCapacityLow",alertstate="firing",job="formation",severity="warn"}', value: 1}]
  # An app's guest is repeatedly killed for lack of memory and restarted.
  - interval: 1m
    input_series:
      - {series: 'formd_vm_ends_total{instance="n1",job="formation",cause="signal"}', values: '0x9 1+1x10 11x30'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="FormationMachinesEnd",alertstate="firing"}'
        eval_time: 20m
        exp_samples: [{labels: 'ALERTS{alertname="FormationMachinesEnd",alertstate="firing",cause="signal",instance="n1",severity="warn"}', value: 1}]
  # A switch with a third of the hosts fails.
  - interval: 1m
    input_series:
      - {series: 'formd_takeovers_total{instance="n1",job="formation"}', values: '0x9 12 24x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="FormationManyTakeovers",alertstate="firing"}'
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="FormationManyTakeovers",alertstate="firing",job="formation",severity="warn"}', value: 1}]
  # Two of three voters are cut off.
  - interval: 1m
    input_series:
      - {series: 'formd_vms_paused{instance="n1",job="formation"}', values: '0x9 1x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="FormationMachinesPaused",alertstate="firing"}'
        eval_time: 13m
        exp_samples: [{labels: 'ALERTS{alertname="FormationMachinesPaused",alertstate="firing",instance="n1",job="formation",severity="page"}', value: 1}]
  # A host was cloned with its data directory.
  - interval: 1m
    input_series:
      - {series: 'formd_key_used_twice{instance="n2",job="formation"}', values: '0x9 1x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="FormationKeyUsedTwice",alertstate="firing"}'
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="FormationKeyUsedTwice",alertstate="firing",job="formation",severity="page"}', value: 1}]
  # The same, seen from the original alone: nobody scrapes the copy.
  - interval: 1m
    input_series:
      - {series: 'formd_key_used_twice{instance="n1",job="formation"}', values: '0x9 1x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="FormationKeyUsedTwice",alertstate="firing"}'
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="FormationKeyUsedTwice",alertstate="firing",job="formation",severity="page"}', value: 1}]
  # Two hosts have signed conflicting statements. The copy is stopped, and the alert ends.
  - interval: 1m
    input_series:
      - {series: 'formd_equivocations_total{instance="n1",job="formation",kind="node"}', values: '0x9 1x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="FormationKeyUsedTwice",alertstate="firing"}'
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="FormationKeyUsedTwice",alertstate="firing",job="formation",severity="page"}', value: 1}]
      - expr: 'ALERTS{alertname="FormationKeyUsedTwice",alertstate="firing"}'
        eval_time: 30m
        exp_samples: []
  # One node was left out when the others were upgraded.
  - interval: 1m
    input_series:
      - {series: 'formd_build_info{instance="n1",job="formation",version="v1.2.0"}', values: '1x500'}
      - {series: 'formd_build_info{instance="n2",job="formation",version="v1.1.0"}', values: '1x500'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="FormationVersionsDiffer",alertstate="firing"}'
        eval_time: 7h
        exp_samples: [{labels: 'ALERTS{alertname="FormationVersionsDiffer",alertstate="firing",job="formation",severity="info"}', value: 1}]
  # The authority refuses to renew.
  - interval: 1m
    input_series:
      - {series: 'formd_ingress_certificates_expiry_timestamp_seconds{instance="n1",job="formation"}', values: '600000x120'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="FormationCertificateExpires",alertstate="firing"}'
        eval_time: 90m
        exp_samples: [{labels: 'ALERTS{alertname="FormationCertificateExpires",alertstate="firing",instance="n1",job="formation",severity="warn"}', value: 1}]
  # A peer's request causes a panic.
  - interval: 1m
    input_series:
      - {series: 'formd_panics_total{instance="n1",job="formation",in="http"}', values: '0x9 1x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="FormationFaults",alertstate="firing"}'
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="FormationFaults",alertstate="firing",in="http",instance="n1",severity="info"}', value: 1}]
  # The disk is full for so long that old events are forgotten.
  - interval: 1m
    input_series:
      - {series: 'formd_history_dropped_total{instance="n1",job="formation"}', values: '0x9 1+5x60'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="FormationHistoryDropped",alertstate="firing"}'
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="FormationHistoryDropped",alertstate="firing",instance="n1",job="formation",severity="info"}', value: 1}]

  # A healthy day of three nodes: an hour of maintenance on n2, whose replicas n1 and n3
  # take over, an upgrade one by one, a guest that ends now and then, and a busy evening.
  - interval: 1m
    input_series:
      - {series: 'up{instance="n1",job="formation"}', values: '1x600 0x1 1x840'}
      - {series: 'formd_peers{instance="n1",job="formation"}', values: '2x600 1x1 2x840'}
      - {series: 'formd_nodes{instance="n1",job="formation",live="alive"}', values: '3x600 2x1 3x840'}
      - {series: 'formd_nodes{instance="n1",job="formation",live="dead"}', values: '0x600 1x1 0x840'}
      - {series: 'formd_state_log_writable{instance="n1",job="formation"}', values: '1x1440'}
      - {series: 'formd_data_free_bytes{instance="n1",job="formation"}', values: '90e9-1e7x1440'}
      - {series: 'formd_synchronised{instance="n1",job="formation"}', values: '1x600 0x1 1x840'}
      - {series: 'formd_draining{instance="n1",job="formation"}', values: '0x1440'}
      - {series: 'formd_replicas_wanted{instance="n1",job="formation"}', values: '21x1440'}
      - {series: 'formd_replicas_ready{instance="n1",job="formation"}', values: '21x500 20x5 21x95 18x2 21x840'}
      - {series: 'formd_replicas_over_quota{instance="n1",job="formation"}', values: '0x1440'}
      - {series: 'formd_memory_free_bytes{instance="n1",job="formation"}', values: '12e9x900 6e9x300 12e9x240'}
      - {series: 'formd_memory_offered_bytes{instance="n1",job="formation"}', values: '32e9x1440'}
      - {series: 'formd_disk_free_bytes{instance="n1",job="formation"}', values: '60e9x1440'}
      - {series: 'formd_disk_offered_bytes{instance="n1",job="formation"}', values: '99e9x1440'}
      - {series: 'formd_vm_ends_total{instance="n1",job="formation",cause="asked"}', values: '0x500 1+1x7 8x932'}
      - {series: 'formd_vm_ends_total{instance="n1",job="formation",cause="poweroff"}', values: '0x300 1x600 2x540'}
      - {series: 'formd_takeovers_total{instance="n1",job="formation"}', values: '0x500 1+1x3 4x936'}
      - {series: 'formd_vms_paused{instance="n1",job="formation"}', values: '0x1440'}
      - {series: 'formd_key_used_twice{instance="n1",job="formation"}', values: '0x1440'}
      - {series: 'formd_equivocations_total{instance="n1",job="formation",kind="node"}', values: '0x1440'}
      - {series: 'formd_equivocations_total{instance="n1",job="formation",kind="spec"}', values: '0x700 1x740'}
      - {series: 'formd_build_info{instance="n1",job="formation",version="v1.1.0"}', values: '1x600 _x841'}
      - {series: 'formd_build_info{instance="n1",job="formation",version="v1.2.0"}', values: '_x601 1x840'}
      - {series: 'formd_panics_total{instance="n1",job="formation",in="http"}', values: '0x1440'}
      - {series: 'formd_history_dropped_total{instance="n1",job="formation"}', values: '0x1440'}
      - {series: 'up{instance="n2",job="formation"}', values: '1x600 0x1 1x840'}
      - {series: 'formd_peers{instance="n2",job="formation"}', values: '2x600 1x1 2x840'}
      - {series: 'formd_nodes{instance="n2",job="formation",live="alive"}', values: '3x600 2x1 3x840'}
      - {series: 'formd_nodes{instance="n2",job="formation",live="dead"}', values: '0x600 1x1 0x840'}
      - {series: 'formd_state_log_writable{instance="n2",job="formation"}', values: '1x1440'}
      - {series: 'formd_data_free_bytes{instance="n2",job="formation"}', values: '90e9-1e7x1440'}
      - {series: 'formd_synchronised{instance="n2",job="formation"}', values: '1x600 0x1 1x840'}
      - {series: 'formd_draining{instance="n2",job="formation"}', values: '0x500 1x60 0x880'}
      - {series: 'formd_replicas_wanted{instance="n2",job="formation"}', values: '21x1440'}
      - {series: 'formd_replicas_ready{instance="n2",job="formation"}', values: '21x500 20x5 21x95 18x2 21x840'}
      - {series: 'formd_replicas_over_quota{instance="n2",job="formation"}', values: '0x1440'}
      - {series: 'formd_memory_free_bytes{instance="n2",job="formation"}', values: '12e9x900 6e9x300 12e9x240'}
      - {series: 'formd_memory_offered_bytes{instance="n2",job="formation"}', values: '32e9x1440'}
      - {series: 'formd_disk_free_bytes{instance="n2",job="formation"}', values: '60e9x1440'}
      - {series: 'formd_disk_offered_bytes{instance="n2",job="formation"}', values: '99e9x1440'}
      - {series: 'formd_vm_ends_total{instance="n2",job="formation",cause="asked"}', values: '0x500 1+1x7 8x932'}
      - {series: 'formd_vm_ends_total{instance="n2",job="formation",cause="poweroff"}', values: '0x300 1x600 2x540'}
      - {series: 'formd_takeovers_total{instance="n2",job="formation"}', values: '0x1440'}
      - {series: 'formd_vms_paused{instance="n2",job="formation"}', values: '0x1440'}
      - {series: 'formd_key_used_twice{instance="n2",job="formation"}', values: '0x1440'}
      - {series: 'formd_equivocations_total{instance="n2",job="formation",kind="node"}', values: '0x1440'}
      - {series: 'formd_equivocations_total{instance="n2",job="formation",kind="spec"}', values: '0x700 1x740'}
      - {series: 'formd_build_info{instance="n2",job="formation",version="v1.1.0"}', values: '1x600 _x841'}
      - {series: 'formd_build_info{instance="n2",job="formation",version="v1.2.0"}', values: '_x601 1x840'}
      - {series: 'formd_panics_total{instance="n2",job="formation",in="http"}', values: '0x1440'}
      - {series: 'formd_history_dropped_total{instance="n2",job="formation"}', values: '0x1440'}
      - {series: 'up{instance="n3",job="formation"}', values: '1x600 0x1 1x840'}
      - {series: 'formd_peers{instance="n3",job="formation"}', values: '2x600 1x1 2x840'}
      - {series: 'formd_nodes{instance="n3",job="formation",live="alive"}', values: '3x600 2x1 3x840'}
      - {series: 'formd_nodes{instance="n3",job="formation",live="dead"}', values: '0x600 1x1 0x840'}
      - {series: 'formd_state_log_writable{instance="n3",job="formation"}', values: '1x1440'}
      - {series: 'formd_data_free_bytes{instance="n3",job="formation"}', values: '90e9-1e7x1440'}
      - {series: 'formd_synchronised{instance="n3",job="formation"}', values: '1x600 0x1 1x840'}
      - {series: 'formd_draining{instance="n3",job="formation"}', values: '0x1440'}
      - {series: 'formd_replicas_wanted{instance="n3",job="formation"}', values: '21x1440'}
      - {series: 'formd_replicas_ready{instance="n3",job="formation"}', values: '21x500 20x5 21x95 18x2 21x840'}
      - {series: 'formd_replicas_over_quota{instance="n3",job="formation"}', values: '0x1440'}
      - {series: 'formd_memory_free_bytes{instance="n3",job="formation"}', values: '12e9x900 6e9x300 12e9x240'}
      - {series: 'formd_memory_offered_bytes{instance="n3",job="formation"}', values: '32e9x1440'}
      - {series: 'formd_disk_free_bytes{instance="n3",job="formation"}', values: '60e9x1440'}
      - {series: 'formd_disk_offered_bytes{instance="n3",job="formation"}', values: '99e9x1440'}
      - {series: 'formd_vm_ends_total{instance="n3",job="formation",cause="asked"}', values: '0x500 1+1x7 8x932'}
      - {series: 'formd_vm_ends_total{instance="n3",job="formation",cause="poweroff"}', values: '0x300 1x600 2x540'}
      - {series: 'formd_takeovers_total{instance="n3",job="formation"}', values: '0x500 1+1x3 4x936'}
      - {series: 'formd_vms_paused{instance="n3",job="formation"}', values: '0x1440'}
      - {series: 'formd_key_used_twice{instance="n3",job="formation"}', values: '0x1440'}
      - {series: 'formd_equivocations_total{instance="n3",job="formation",kind="node"}', values: '0x1440'}
      - {series: 'formd_equivocations_total{instance="n3",job="formation",kind="spec"}', values: '0x700 1x740'}
      - {series: 'formd_build_info{instance="n3",job="formation",version="v1.1.0"}', values: '1x600 _x841'}
      - {series: 'formd_build_info{instance="n3",job="formation",version="v1.2.0"}', values: '_x601 1x840'}
      - {series: 'formd_panics_total{instance="n3",job="formation",in="http"}', values: '0x1440'}
      - {series: 'formd_history_dropped_total{instance="n3",job="formation"}', values: '0x1440'}
      - {series: 'formd_ingress_certificates_expiry_timestamp_seconds{instance="n1",job="formation"}', values: '5e6x1440'}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[1d])', eval_time: 1d, exp_samples: []}
      - {expr: 'count(formd_synchronised)', eval_time: 1d, exp_samples: [{labels: '{}', value: 3}]}
