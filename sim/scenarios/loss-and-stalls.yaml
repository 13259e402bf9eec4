about: 2 % of messages are lost and daemons freeze for half a second; no node is confirmed dead
nodes: 10
network: {loss: 0.02}
workload: {instances: 1/node, replicas: 1}
schedule:
  - {at: 1s, repeat: 20/node, every: 0s..6s, do: stall, node: any, for: 500ms}
expect: {settle: 30s, no-false-deaths: true, takeovers: none, moves: none}
sometimes: [stall]
