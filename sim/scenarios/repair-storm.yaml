about: a quarter of the fleet dies at once, for good; the rest takes over within its budget
nodes: 16
network: {loss: 0.02}
workload: {instances: 4/node, replicas: 2, memory-mib: 1200}
schedule:
  - at: 20s
    each:
      - {do: kill, node: 0}
      - {do: kill, node: 1}
      - {do: kill, node: 2}
      - {do: kill, node: 3}
expect: {settle: 6m, deaths: 10s, takeover-budget: true, takeovers: some, no-false-deaths: true, moves: lost}
sometimes: [kill]
