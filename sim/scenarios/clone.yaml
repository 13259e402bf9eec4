# A node's --data is copied, so two hosts run with its key. One copy starts 3 s after the original;
# the other is two minutes old.
about: copies of hosts start and take nothing over; no leased instance runs twice
nodes: 12
newcomers: 0.25
workload: {instances: 12, replicas: 2, partition: fence, voters: 3}
schedule:
  - {at: 60s, do: copy, node: serving, for: 1s}
  - {then: 4s, do: clone}
  - {then: 60s, do: copy, node: serving}
  - {then: 120s, do: clone}
until: 260s
calm: true
expect: {settle: 3m, takeovers: none}
sometimes: [a copy started, a machine gave way to another with its key]
