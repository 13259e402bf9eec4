# Two of the seven hosts lie, and one of them is a voter. Four honest machines lose power, so at least one
# key keeper always has the key. One of them never returns, which leaves just enough honest voters.
about: hosts that replay, withhold and forge never get a confidential instance's key; honest guests get it without the owner
nodes: 7
tiers: [live]
liars: 0.3
network: {loss: 0.01}
workload: {confidential: 2, voters: 5}
schedule:
  - {at: 1s, do: corrupt}
  - {then: 1s, do: lie, kind: forge}
  - {then: 10s, do: lie, kind: replay}
  - {then: 10s, do: bounce, node: serving, for: 1s..20s, kind: machine}
  - {then: 5s, do: lie, kind: forge}
  - {then: 20s, do: kill, node: serving}
  - {then: 10s, do: lie, kind: replay}
  - {then: 5s, do: partition}
  - {then: 5s, do: bounce, node: serving, for: 1s..20s, kind: machine}
  - {then: 5s, do: lie}
  - {then: 20s, do: heal}
  - {then: 5s, do: bounce, node: up, for: 1s..9s, kind: daemon}
  - {then: 20s, do: lie}
  - {then: 5s, do: bounce, node: serving, for: 1s..20s, kind: machine}
calm: true
expect: {keys: 10m}
sometimes:
  - a liar forged an answer
  - a liar replayed an answer
  - a liar withheld an answer
  - a guest refused a false answer
  - a guest refused its own lying host
  - a guest on an honest host refused a liar
  - a replica got its key despite the liars
