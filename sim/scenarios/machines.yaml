# With --tier vm the daemons, their VMs and their network are real.
about: VMs outlive their daemon and restart elsewhere when their host dies; a leased one runs only once
nodes: 6
tiers: [vm, des]
workload: {instances: 1, replicas: 2, partition: fence, voters: 3, memory-mib: 256}
schedule:
  - {at: 1s, do: ship, node: up, name: web, replicas: 2}
  - {at: 60s, do: bounce, node: serving, for: 3s, kind: daemon}
  - {then: 20s, do: bounce, node: serving, for: 20s, kind: machine}
  - {then: 40s, do: partition, node: serving}
  - {then: 60s, do: heal}
  - {then: 5s, do: suspend, node: serving, for: 40s}
  - {then: 45s, do: kill, node: serving}
until: 4m
calm: true
expect: {settle: 10m, agree: 1m}
sometimes: [crash, partition, suspend]
