about: daemons restart in the next version, one after another; nothing moves
nodes: 10
network: {loss: 0.02}
workload: {instances: 1/node, replicas: 2}
schedule:
  - {at: 5s, do: ship, node: 0, name: told, replicas: 1}
  - {then: 5s, do: extend, node: 1, name: told}
  - {at: 20s, do: upgrade, node: 0, for: 2s..9s}
  - {then: 15s, do: upgrade, node: 1, for: 2s..9s}
  - {then: 2s, do: scale, node: 5, name: told, replicas: 2}
  - {then: 13s, do: upgrade, node: 2, for: 2s..9s}
  - {then: 15s, do: upgrade, node: 3, for: 2s..9s}
  - {then: 15s, do: upgrade, node: 4, for: 2s..9s}
  - {then: 15s, do: upgrade, node: 5, for: 2s..9s}
until: 2m
expect: {settle: 2m, moves: none, takeovers: none, no-false-deaths: true}
sometimes:
  - upgrade
  - an owner changed an instance that has what this version does not know
