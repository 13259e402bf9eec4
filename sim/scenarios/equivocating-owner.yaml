about: an owner signs two changes with the same sequence number; all nodes agree on one of them
nodes: 10
network: {loss: 0.05, duplicate: 0.05, damage: 0.02}
workload: {instances: 0.6/node, replicas: 2}
schedule:
  - {at: 20s, repeat: 12, every: 2s..15s, do: equivocate-owner}
  - {at: 25s, repeat: 3, every: 20s..40s, do: partition}
  - {at: 35s, repeat: 3, every: 20s..40s, do: heal}
calm: true
expect: {settle: 4m}
sometimes: [an owner equivocated]
