about: liars forge statements, claim slots and overstate their capacity; honest nodes keep their replicas
nodes: 10
network: {loss: 0.02}
liars: 0.3
schedule:
  - {at: 1s, repeat: 5, every: 1s, do: ship, owner: 0, node: honest, replicas: 2, operators: honest}
  - {then: 90s, do: corrupt}
  - {then: 1s, repeat: 10, every: 1s..6s, each: [{do: lie, kind: forge}, {do: lie, kind: usurp}]}
  - {then: 1s, repeat: 5, every: 1s..6s, do: lie, kind: boast}
until: 4m
expect: {settle: 4m, moves: none, takeovers: none}
sometimes: [a node forged, a forged statement was refused, a node usurped, a node boasted]
