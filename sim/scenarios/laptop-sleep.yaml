about: hosts sleep and daemons freeze for minutes; none acts on its old state when it wakes
nodes: 10
network: {loss: 0.02, duplicate: 0.01, damage: 0.01}
workload: {instances: 1/node, replicas: 2}
schedule:
  - at: 20s
    repeat: 16
    every: 3s..40s
    choose:
      - {do: suspend, node: running, for: 10s..3m, weight: 3}
      - {do: stall, node: running, for: 10s..3m, weight: 3}
      - {do: bounce, node: any, for: 10s..2m, kind: machine, weight: 2}
      - {do: ship, node: up, replicas: 2, weight: 3}
until: 15m
calm: true
expect: {settle: 5m, sleepers-take-nothing: true, takeovers: some}
sometimes: [suspend, stall, a sleep was noticed]
