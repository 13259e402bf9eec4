about: the swarm grows fourfold within a minute; all nodes agree, and no replica is lost
nodes: 40
tiers: [des, live]
newcomers: 0.75
network: {loss: 0.02}
workload: {instances: 0.5/node, replicas: 2}
schedule:
  - {at: 10s, repeat: 20, every: 1s..3s, do: join, share: 0.05}
  - {then: 1s, do: join, share: 1}
expect: {settle: 4m, no-false-deaths: true}
sometimes: [join]
