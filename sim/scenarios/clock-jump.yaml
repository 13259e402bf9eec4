# Decisions use the time since boot. The wall clock is only displayed.
about: wall clocks jump back and forth by hours; no decision changes
nodes: 8
network: {loss: 0.02}
drift: 1000
workload: {instances: 4, replicas: 2, partition: fence, voters: 3}
schedule:
  - {at: 20s, repeat: 16, every: 1s..15s, do: clock-jump, node: running, by: -5h..5h}
expect: {settle: 1m, takeovers: none, moves: none, no-false-deaths: true}
sometimes: [clock jump]
