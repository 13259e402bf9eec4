about: a deleted instance does not run again, even when liars replay old statements
nodes: 10
liars: 0.2
network: {loss: 0.05, duplicate: 0.05}
schedule:
  - {at: 1s, repeat: 6, every: 1s, do: ship, owner: 0, node: honest, replicas: 2, operators: honest}
  - {then: 60s, repeat: 4, every: 5s, do: delete, owner: 0, node: honest}
  - {then: 60s, do: corrupt}
  - {then: 1s, repeat: 12, every: 1s..10s, do: lie, kind: replay}
  - {then: 1s, repeat: 3, every: 1s..10s, do: lie, kind: usurp}
  - {then: 5s, repeat: 3, every: 5s..20s, do: bounce, node: honest, for: 1s..9s, kind: daemon}
until: 8m
expect: {settle: 4m}
sometimes: [a node replayed, a replayed statement was nothing new]
