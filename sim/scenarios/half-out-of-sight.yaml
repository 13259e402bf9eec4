about: more than half of the fleet is cut off at once; the rest takes over within its budget
nodes: 10
network: {loss: 0.02}
workload: {instances: 5/node, replicas: 2, memory-mib: 256}
schedule:
  - {at: 20s, do: partition, share: 0.6}
  - {then: 150s, do: heal}
expect: {settle: 8m, takeover-budget: true, takeovers: some}
sometimes: [partition]
