# The regions and latencies are those of a real fleet (sim/regions).
about: a fleet in 19 regions of the world; a statement reaches all nodes within 250 ms
nodes: 200
tiers: [des, live]
network: {regions: true}
workload: {instances: 20, replicas: 2, changes: 2s, changes-after: 5s}
until: 45s
expect: {settle: 30s, no-false-deaths: true, takeovers: none, moves: none, delivery-p99: 250ms, sends: 8}
