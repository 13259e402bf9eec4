about: one node after another is cut off while owners make changes; all agree in the end
nodes: 12
tiers: [des, live]
network: {loss: 0.02, duplicate: 0.01, damage: 0.01}
workload: {instances: 1/node, replicas: 2, changes: 10s}
schedule:
  - {at: 20s, repeat: 12, every: 15s, do: isolate, node: any}
  - {then: 15s, repeat: 6, every: 20s, do: partition, share: 0.4}
calm: true
expect: {settle: 5m, takeover-budget: true}
sometimes: [partition, an owner changed something]
