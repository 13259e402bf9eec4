# Ten minutes of a fleet's faults, of which CI runs the first. In the proc tier the daemons, sockets,
# disks and firewalls are real (make soak). Every stall is over before the end.
about: daemons are killed and frozen, disks fill up, the network splits and drops packets; no acknowledged statement is lost
nodes: 7
tiers: [proc, des]
network: {loss: 0.02}
workload: {instances: 1/node, replicas: 2}
schedule:
  - at: 1s
    repeat: 240
    every: 500ms..4500ms
    choose:
      - {do: bounce, node: up, for: 500ms..8s, weight: 4}
      - {do: crash, node: up, weight: 2}
      - {do: start, node: down, weight: 4}
      - {do: partition, weight: 2}
      - {do: isolate, node: up}
      - {do: heal, weight: 4}
      - {do: loss, share: 0.2}
      - {do: loss, share: 0.02, weight: 2}
      - {do: disk-full, node: up, for: 2s..10s, weight: 3}
      - {do: stall, node: up, for: 1s..15s, weight: 2}
      - {do: ship, node: up, weight: 4}
      - {do: scale, node: up, weight: 3}
      - {do: change, node: up, weight: 3}
      - {do: delete, node: up, weight: 3}
  - {then: 20s, do: heal}
until: 10m
calm: true
expect: {settle: 5m, agree: 30s}
sometimes: [crash, partition, disk full, stall]
