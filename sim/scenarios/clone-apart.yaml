# The original cannot answer its twin. Its replicas may be taken over meanwhile, as in any partition.
about: a copy of a host starts while the original is cut off; no leased instance runs twice
nodes: 12
newcomers: 0.25
workload: {instances: 12, replicas: 2, partition: fence, voters: 3}
schedule:
  - {at: 60s, do: copy, node: serving}
  - {then: 3s, do: clone, kind: apart}
  - {then: 40s, do: heal}
calm: true
expect: {settle: 3m}
sometimes: [a copy started, a machine gave way to another with its key]
