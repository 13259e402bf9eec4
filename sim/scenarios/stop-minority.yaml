# A node that reaches no peer first doubts its own health. It takes 13 s to decide and 2 s to stop.
# The other nodes take over in the order of their ranks.
about: under the contract stop-minority, the side of a partition with too few voters stops
nodes: 10
network: {loss: 0.02, duplicate: 0.01, damage: 0.01}
workload: {instances: 0.667/node, replicas: 2, partition: stop-minority, voters: 3}
schedule:
  - {at: 20s, do: isolate, node: any}
  - {then: 2m10s, do: heal}
  - {then: 2m, do: partition, share: 0.3}
  - {then: 2m10s, do: heal}
  - {then: 2m, do: partition}
  - {then: 2m10s, do: heal}
expect: {settle: 3m, side-stops: 15s, side-serves: 2m}
sometimes: [partition]
