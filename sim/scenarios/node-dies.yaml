about: a host dies for good; only its replicas move
nodes: 10
network: {loss: 0.02, duplicate: 0.01, damage: 0.01}
workload: {instances: 1.5/node, replicas: 2}
schedule:
  - {at: 20s, do: kill, node: any}
expect: {settle: 3m, deaths: 10s, moves: lost, no-false-deaths: true}
