# QUIC closes a connection after 30 s without an answer.
about: two halves are apart until all connections between them have died; they agree within 30 s of the heal
nodes: 20
tiers: [des, live]
network: {loss: 0.01}
schedule:
  - {at: 20s, do: partition, share: 0.5}
  - {then: 20s, repeat: 4, every: 5s, do: ship, node: up, replicas: 1}
  - {then: 31s, do: heal}
expect: {settle: 30s}
sometimes: [partition]
