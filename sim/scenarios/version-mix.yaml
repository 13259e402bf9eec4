about: nodes and owners use two versions; all nodes keep the newer version's fields, byte for byte
nodes: 12
network: {loss: 0.02, duplicate: 0.01, damage: 0.01}
workload: {instances: 1/node, replicas: 2, changes: 10s}
schedule:
  - {at: 15s, do: ship, node: 0, name: told, replicas: 2}
  - {at: 20s, repeat: 12, every: 1s..20s, do: upgrade, node: up, for: 1s..9s}
  - {at: 25s, repeat: 6, every: 5s..30s, do: ship, node: up}
  - {at: 25s, repeat: 3, every: 5s..30s, do: extend, node: up, name: told}
  - {at: 30s, repeat: 3, every: 5s..30s, do: extend, node: up}
  - {at: 35s, repeat: 4, every: 5s..20s, do: scale, node: up, name: told}
calm: true
expect: {settle: 5m, no-false-deaths: true}
sometimes:
  - upgrade
  - a node said what the earlier version does not know
  - an owner changed an instance that has what this version does not know
