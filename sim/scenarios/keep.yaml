about: under the contract keep, both sides of a partition run; the surplus stops when they meet
nodes: 10
network: {loss: 0.02, duplicate: 0.01, damage: 0.01}
workload: {instances: 0.667/node, replicas: 2}
schedule:
  - {at: 20s, do: isolate, node: any}
  - {then: 2m10s, do: heal}
  - {then: 2m, do: partition, share: 0.3}
  - {then: 2m10s, do: heal}
  - {then: 2m, do: partition}
  - {then: 2m10s, do: heal}
expect: {settle: 3m, agree: 30s, side-serves: 2m, takeovers: some}
sometimes: [partition]
