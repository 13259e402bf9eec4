// Package proc runs a scenario on real formd processes, in real time. Each daemon has its own
// network namespace and a small file system. It uses the fake VM driver (tier proc) or QEMU (tier
// vm). A kernel bridge connects the nodes, or a switch in this process if frames must be delayed,
// duplicated or damaged. So a run shows what processes, sockets, file systems and the kernel really
// do: kill -9 between two writes, a full disk, a firewall, a link around the world.
//
// Guarantees:
//
//   - A run leaves no process, network namespace, mount, socket or file, however it ends. If the
//     run itself is killed, the next one cleans up: everything has a name or an environment
//     variable that identifies its run.
//   - No traffic leaves the namespaces. The host's own network, firewall and configuration are
//     neither read nor changed.
//   - Whatever the tier cannot do is refused by name before the run starts ([Refuse]).
//
// Not guaranteed:
//
//   - The same seed gives the same schedule, but not the same run. There is no hash of events.
//   - A busy host cannot be told from a slow daemon. It also delays the frames of the in-process
//     switch.
//   - Writes survive a kill, of a daemon or a whole node, even if they are not synced. Only disk-errors
//     loses them. Package des models what a power cut loses.
//   - A VM counts as running only once its entrypoint writes output.
//
// The package needs Linux, root, ip and nft, /dev/net/tun for the in-process switch, and mkfs.ext4 and
// loop devices for disks that hang or fail.
package proc
