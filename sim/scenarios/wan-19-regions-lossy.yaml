about: a fleet in 19 regions loses 2 % of its packets; a statement reaches all nodes within a second
nodes: 200
network: {regions: true, loss: 0.02}
workload: {instances: 20, replicas: 2, changes: 2s, changes-after: 5s}
until: 45s
expect: {settle: 30s, no-false-deaths: true, takeovers: none, moves: none, delivery-p99: 1s, sends: 8}
