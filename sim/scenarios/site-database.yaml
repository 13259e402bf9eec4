# Run it with the pack of docs/examples/rows; see docs/reference/scenarios.md.
about: half an hour of faults, one at a time, beneath a real database; no confirmed row is lost
nodes: 6
tiers: [vm]
workload: {site: true, memory-mib: 512}
schedule:
  - {at: 10s, do: cut, node: holder, share: 1}
  - {then: 60s, do: heal}
  - {then: 5s, do: loss, node: holder, share: 0.2}
  - {then: 60s, do: loss, share: 0}
  - {then: 5s, do: clock-jump, node: standby, by: 1h}
  - then: 65s
    repeat: 22
    every: 65s
    choose:
      - {do: bounce, node: holder, for: 60s, kind: machine, weight: 2}
      - {do: disk-full, node: holder, for: 60s, weight: 2}
      - {do: disk-errors, node: holder, for: 60s, weight: 2}
      - {do: disk-hang, node: holder, for: 60s, weight: 2}
      - {do: suspend, node: holder, for: 60s, weight: 2}
      - {do: disk-full, node: standby, for: 60s}
      - {do: disk-errors, node: standby, for: 60s}
      - {do: disk-hang, node: standby, for: 60s}
      - {do: suspend, node: ingress, for: 60s}
      - {do: bounce, node: first, for: 60s}
      - {do: bounce, node: witness, for: 60s}
  - {then: 65s, do: reinstall, node: holder, for: 60s}
until: 30m
calm: true
expect: {served: 30s, truthful: 30s}
