about: a node fails and returns repeatedly; the other nodes' replicas stay where they are
nodes: 8
tiers: [des, live]
network: {loss: 0.02}
workload: {instances: 1.5/node, replicas: 2}
schedule:
  - {at: 20s, repeat: 12, every: 20s..45s, do: bounce, node: 2, for: 3s..30s, kind: machine}
calm: true
expect: {settle: 4m, no-false-deaths: true, moves: lost, takeover-budget: true}
sometimes: [crash]
