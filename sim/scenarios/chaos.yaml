about: nodes crash, sleep and are partitioned while owners ship, scale and delete; all agree in the end
nodes: 12
network: {loss: 0.2, duplicate: 0.1, damage: 0.05}
workload: {instances: 0.667/node, replicas: 2}
schedule:
  - at: 1s
    repeat: 40
    every: 0s..6s
    choose:
      - {do: crash, node: up, kind: daemon}
      - {do: crash, node: up, kind: machine}
      - {do: start, node: any, weight: 2}
      - {do: partition}
      - {do: heal}
      - {do: suspend, node: up, for: 0s..20s}
      - {do: ship, node: up}
      - {do: scale, node: up}
      - {do: delete, node: up}
  - {then: 5s, do: loss, share: 0.02}
calm: true
expect: {settle: 5m}
sometimes: [crash, a damaged message was refused]
