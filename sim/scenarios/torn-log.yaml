about: hosts crash during writes and logs get corrupted; no acknowledged statement is lost
nodes: 10
network: {loss: 0.02, duplicate: 0.01, damage: 0.01}
workload: {instances: 1/node, replicas: 2, changes: 5s}
schedule:
  - {at: 20s, repeat: 14, every: 3s..25s, do: torn-log, node: up, for: 2s..30s}
  - at: 25s
    repeat: 5
    every: 20s..60s
    each:
      - {do: bit-rot, node: 3}
      - {do: bounce, node: 3, for: 2s..20s, kind: daemon}
calm: true
expect: {settle: 5m}
sometimes: [bit rot, crash]
