# The first host never returns, so its replicas' holders must replace it after ten minutes.
about: hosts die, sleep, drain and are cut off while guests write; no confirmed write is lost, and all copies return
nodes: 10
network: {loss: 0.02}
workload: {instances: 0.6/node, replicas: 1, replicate: sync}
schedule:
  - {at: 60s, do: kill, node: serving}
  - {then: 90s, do: isolate, node: serving}
  - {then: 90s, do: heal}
  - then: 30s
    repeat: 24
    every: 0s..30s
    choose:
      - {do: partition, node: running}
      - {do: isolate, node: running}
      - {do: heal, weight: 2}
      - {do: bounce, node: running, for: 1s..9s, kind: daemon}
      - {do: bounce, node: running, for: 1s..90s, kind: machine, weight: 2}
      - {do: suspend, node: running, for: 1s..90s}
      - {do: change, node: up}
  - {then: 10s, do: heal}
  - {then: 90s, do: drain, node: serving}
calm: true
expect: {settle: 15m, takeovers: some}
sometimes: [partition, a node took over with the data, a holder was deposed]
