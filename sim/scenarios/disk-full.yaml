about: disks fill up and daemons restart repeatedly; no acknowledged statement is lost
nodes: 8
network: {loss: 0.02}
workload: {instances: 1/node, replicas: 2, changes: 3s}
schedule:
  - {at: 20s, repeat: 8, every: 5s..40s, do: disk-full, node: up, for: 10s..60s}
  - {at: 22s, repeat: 8, every: 5s..40s, do: ship, node: up}
until: 5m
calm: true
expect: {settle: 5m}
sometimes: [disk full, a write failed]
