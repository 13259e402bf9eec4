# The takeover delay is 10 s (crdt/place/plan).
about: a daemon and a host each restart within the takeover delay; nothing moves
nodes: 10
tiers: [des, live]
network: {loss: 0.02, duplicate: 0.01, damage: 0.01}
workload: {instances: 1.5/node, replicas: 2}
schedule:
  - {at: 20s, do: bounce, node: any, for: 9s, kind: daemon}
  - {at: 110s, do: bounce, node: any, for: 9s, kind: machine}
until: 140s
expect: {settle: 2m, moves: none, takeovers: none}
