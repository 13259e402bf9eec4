# With --nodes 10000 --once, this measures whether the simulator keeps up with real time.
about: a fleet of any size in 19 regions, with one instance per ten nodes; nothing moves, and a change reaches all nodes within 250 ms
nodes: 200
tiers: [des]
network: {regions: true}
workload: {instances: 0.1/node, replicas: 2, changes: 4s, changes-after: 5s}
until: 60s
expect: {settle: 30s, no-false-deaths: true, takeovers: none, moves: none, delivery-p99: 250ms, sends: 8}
