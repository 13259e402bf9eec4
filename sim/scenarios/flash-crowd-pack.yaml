# The benchmarks of p2p/exchange measure the speed of a single fetch.
about: most nodes fetch one pack from a single node at once, which later dies for good
nodes: 20
network: {loss: 0.02}
schedule:
  - {at: 5s, do: ship, node: 0, name: crowd, replicas: 16, pack-mib: 512}
  - {then: 2m, do: scale, node: 1, name: crowd, replicas: 3}
  - {then: 30s, do: scale, node: 2, name: crowd, replicas: 18}
  - {then: 2s, do: kill, node: 0}
  - {then: 20s, do: kill, node: serving}
expect: {settle: 4m, deaths: 10s}
sometimes: [kill, a pack was fetched, a fetch went on from another]
