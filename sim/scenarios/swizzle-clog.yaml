# This is FoundationDB's "swizzle-clog" test.
about: links clog one by one and clear in another order; the late messages do no harm
nodes: 10
tiers: [des, live]
network: {loss: 0.01, duplicate: 0.01}
workload: {instances: 1/node, replicas: 2, changes: 10s}
schedule:
  - {at: 20s, repeat: 5, every: 1s..8s, do: clog, node: any}
  - {then: 5s, repeat: 5, every: 1s..8s, do: unclog, node: clogged}
  - {then: 30s, repeat: 7, every: 0s..5s, do: clog, node: any}
  - {then: 40s, repeat: 7, every: 0s..5s, do: unclog, node: clogged}
calm: true
expect: {settle: 5m}
sometimes: [clog, unclog]
