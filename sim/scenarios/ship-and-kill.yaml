about: a host dies right after it acknowledges a shipped instance; no acknowledged statement is lost
nodes: 10
network: {loss: 0.02, duplicate: 0.01, damage: 0.01}
schedule:
  - {at: 1s, do: slow-disk, node: 0, by: 50ms..300ms, for: 10m}
  - at: 5s
    repeat: 8
    every: 10s..20s
    each:
      - {do: ship, node: 0, replicas: 2}
      - {do: ship, node: 1, replicas: 3}
      - {do: change, node: 2}
  - {at: 5.02s, repeat: 8, every: 10s..20s, do: bounce, node: 0, for: 1s..40s, kind: machine}
  - {at: 5.5s, repeat: 8, every: 10s..20s, do: bounce, node: 1, for: 1s..40s, kind: daemon}
calm: true
expect: {settle: 4m}
sometimes: [crash]
