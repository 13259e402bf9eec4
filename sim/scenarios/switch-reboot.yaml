about: a third of the fleet is cut off for a while; no node exceeds its takeover budget
nodes: 15
tiers: [des, live]
network: {loss: 0.02, duplicate: 0.01, damage: 0.01}
workload: {instances: 1.333/node, replicas: 3}
schedule:
  - {at: 20s, do: partition, share: 0.34}
  - {then: 45s, do: heal}
expect: {settle: 5m, takeover-budget: true, takeovers: some}
