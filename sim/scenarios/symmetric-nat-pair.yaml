about: half of the nodes reach each other only through relays, which restart; no node is confirmed dead
nodes: 12
network: {loss: 0.02}
workload: {instances: 1/node, replicas: 2, changes: 15s}
schedule:
  - {at: 1s, do: nat, share: 0.5}
  - {at: 30s, repeat: 6, every: 20s..40s, do: bounce, node: any, for: 1s..8s, kind: daemon}
expect: {settle: 4m, no-false-deaths: true, moves: none, takeovers: none}
sometimes: [a node is behind a NAT, crash]
