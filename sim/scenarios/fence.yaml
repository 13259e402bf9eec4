# Partitions start at every point of a lease (30 s). Clock rates differ by up to a sixth, and some
# voters lose their disks. docs/explanation/partitions.md has the times.
about: partitions, crashes, sleep and clock drift hit leased instances; each runs on at most one host
nodes: 7
network: {loss: 0.02, duplicate: 0.01, damage: 0.01}
drift: 76923
workload: {instances: 4, replicas: 2, partition: fence, voters: 3}
schedule:
  - {at: 20s, do: partition, node: serving}
  # A holder is cut off while all daemons restart, so voters must remember their votes.
  - then: 60s
    repeat: 3
    every: 60s
    each:
      - {do: isolate, node: serving}
      - {do: bounce, node: each, for: 500ms..2s, kind: daemon}
  - then: 60s
    repeat: 50
    every: 0s..20s
    choose:
      - {do: partition, node: running, weight: 2}
      - {do: isolate, node: running}
      - {do: heal}
      - {do: bounce, node: running, for: 1s..9s, kind: daemon}
      - {do: bounce, node: running, for: 1s..9s, kind: machine}
      - {do: suspend, node: running, for: 1s..91s}
      - {do: stall, node: running, for: 1s..91s}
      - {do: lose-votes, node: down}
calm: true
expect: {settle: 5m, takeovers: some}
sometimes: [partition, crash, suspend, stall, a sleep was noticed, a paused machine went on, a node took its replica back]
