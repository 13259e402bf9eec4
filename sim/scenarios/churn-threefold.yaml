# Time is compressed: a week lasts two minutes.
about: hosts fail and return as in a real grid, a quarter of them in half an hour; every replica comes back
nodes: 20
network: {loss: 0.02}
workload: {instances: 1/node, replicas: 2, changes: 1m}
schedule:
  - {at: 10s, lifetimes: 2m, do: bounce, node: each, for: 5s..3m, kind: machine}
until: 30m
calm: true
expect: {settle: 5m, takeovers: some, no-false-deaths: true, takeover-budget: true}
sometimes: [crash]
