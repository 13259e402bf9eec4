about: the node that founded the network fails in nine ways; the visitor is served, and no confirmed row is lost
nodes: 6
tiers: [proc, vm]
workload: {site: true}
schedule:
  - {at: 1s, do: disk-full, node: first, for: 40s}
  - {then: 41s, do: bounce, node: first, for: 40s}
  - {then: 41s, do: disk-errors, node: first, for: 40s}
  - {then: 41s, do: disk-hang, node: first, for: 40s}
  - {then: 41s, do: suspend, node: first, for: 40s}
  - {then: 41s, do: cut, node: first, share: 1}
  - {then: 40s, do: heal}
  - {then: 1s, do: loss, node: first, share: 0.2}
  - {then: 40s, do: loss, share: 0}
  - {then: 1s, do: clock-jump, node: first, by: 1h}
  - {then: 41s, do: reinstall, node: first, for: 40s}
until: 6m20s
calm: true
expect: {served: 30s, truthful: 30s}
