about: a third of the nodes drain; every replica keeps running throughout
nodes: 12
network: {loss: 0.02}
workload: {instances: 1/node, replicas: 2}
schedule:
  - at: 20s
    each:
      - {do: drain, node: 0}
      - {do: drain, node: 1}
      - {do: drain, node: 2}
      - {do: drain, node: 3}
until: 4m
expect: {settle: 4m, no-false-deaths: true, moves: lost, served-always: true}
