# The delays are those of wan-19-regions. In the proc tier they apply to real frames, and the kernel
# drops the damaged ones.
about: daemons around the world agree and lose nothing, over links that delay, drop, duplicate and damage
nodes: 7
tiers: [proc, des]
network: {regions: true, loss: 0.02, duplicate: 0.01, damage: 0.01}
workload: {instances: 1/node, replicas: 2}
schedule:
  - at: 1s
    repeat: 8
    every: 1s..5s
    choose:
      - {do: ship, node: up}
      - {do: scale, node: up}
      - {do: change, node: up}
      - {do: delete, node: up}
  - {at: 3s, do: slow, node: up, by: 800ms, for: 20s}
  - {at: 6s, do: bounce, node: up, for: 10s}
  - {at: 8s, do: crash, node: up}
  - {at: 12s, do: isolate, node: up}
  - {then: 15s, do: heal}
calm: true
expect: {settle: 5m, agree: 30s}
sometimes: [crash, partition, slow]
