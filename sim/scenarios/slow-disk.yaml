about: writes take seconds on some nodes; no node is confirmed dead
nodes: 10
network: {loss: 0.02}
workload: {instances: 1/node, replicas: 2, changes: 5s}
schedule:
  - {at: 20s, repeat: 12, every: 2s..15s, do: slow-disk, node: any, by: 500ms..5s, for: 10s..60s}
  - {at: 30s, repeat: 3, every: 20s..60s, do: bounce, node: any, for: 1s..8s, kind: daemon}
expect: {settle: 4m, no-false-deaths: true, takeovers: none}
sometimes: [slow disk]
