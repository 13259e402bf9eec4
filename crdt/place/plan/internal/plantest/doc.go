// Package plantest has the swarms on which the tests of plan, world and explain run. A Cluster runs Plan on simulated
// hosts in virtual time, and a CopySwarm lets a test play the copying service. Both are deterministic. They model no
// signatures, gossip or disks; package sim does.
package plantest
