about: a fifth of the nodes lie; the honest ones still agree, and keep the replicas that only they may run
nodes: 10
network: {loss: 0.02, duplicate: 0.01, damage: 0.01}
liars: 0.2
schedule:
  - {at: 1s, repeat: 6, every: 1s, do: ship, owner: 0, node: honest, replicas: 2, operators: honest}
  - {then: 1s, repeat: 6, every: 1s, do: ship, owner: 1, node: honest, replicas: 2}
  - {then: 5s, do: delete, owner: 0, node: honest}
  - {then: 90s, do: corrupt}
  - {then: 1s, repeat: 16, every: 1s..10s, do: lie}
  - {then: 5s, do: kill, node: serving}
until: 5m
expect: {settle: 4m, moves: lost}
sometimes: [a node lies, a node equivocated, a node usurped, a replayed statement was nothing new]
