about: the only node with a pack fails during the first fetches; the others wait, and resume where they stopped
nodes: 10
network: {loss: 0.02}
workload: {instances: 0.5/node, replicas: 2}
schedule:
  - {at: 5s, do: ship, node: 0, name: lone, replicas: 3, pack-mib: 512}
  - {then: 1s, do: crash, node: 0, kind: machine}
  - {then: 2m, do: start, node: 0}
expect: {settle: 3m, deaths: 10s}
sometimes: [a fetch found nobody to fetch from, a fetch lost a source, a pack was fetched]
