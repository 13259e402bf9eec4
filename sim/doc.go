// Package sim runs scenarios in the simulator and checks their invariants, during the run and once
// all faults have ended. It also has the built-in scenarios, and shrinks the schedule of a run that
// fails. The command is form sim; docs/reference/scenarios.md describes its use.
//
// # Tiers
//
// A tier carries out a scenario. From the most repeatable to the most real:
//
//	tier  package  time     what is real
//	des   des      virtual  formd's decisions; this package drives it
//	live  live     virtual  libp2p, gossip and the state's log
//	proc  proc     real     formd processes, sockets and file systems
//	vm    proc     real     the same, and QEMU
//
// # Other packages
//
//	scenario   parses a scenario, and expands it into steps for a seed
//	scenarios  the built-in YAML files
//	record     the recording and the metrics of a run, for all tiers
//	page       draws a recording as one HTML file
//	gossip     a model of gossipsub, which des uses and live verifies
//	regions    the places of a real fleet, and the delays between them
//	chance     independent random streams from one seed
//
// Guarantees: in the tier des, a scenario, a number of nodes and a seed always give the same
// events. A shrunk schedule breaks the same invariant as the whole one.
//
// Not guaranteed: a run that passes says nothing about other seeds.
package sim
