// Package nodelabel has the labels by which a node tells what it can do, what ails it, and what its operator allows.
//
// A node's labels are its own word. They guide placement, and prove nothing.
package nodelabel

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
)

// Every node sets these labels to these values, and a spec requires those that it uses. Stored specs have them, and
// other code reads from them what an instance is, so they stay. A new ability raises Protocol instead.
const (
	Images, ImagesRun     = "formd.images", "run"                  // packs of container images
	Mounts, MountsMerged  = "formd.mounts", "merged"               // local files that a guest merges into volumes
	Services, ServicesRun = "formd.services", "run"                // several compose services in one VM, and those that call one by name
	Tasks, TasksRun       = crdt.TasksLabel, "run"                 // the tasks of form run
	Jobs, JobsRun         = "formd.jobs", "run"                    // scheduled jobs
	Backups, BackupsMade  = "formd.backups", "made"                // scheduled backups
	Restores, RestoresRun = "formd.restores", "run"                // a new instance that waits for its data or its secrets
	Volumes, VolumesKept  = "formd.volumes", "kept"                // volumes, which survive a change of disk
	Disks, DisksKept      = "formd.disks", "kept"                  // disks that are no longer wanted are set aside
	Copies, CopiesKept    = "formd.copies", "kept"                 // copies of a replica's disks
	Hosts, HostsNamed     = appspec.HostsLabel, appspec.HostsNamed // named hosts, and vouches for them
)

// Nodes that can run confidential guests set Confidential to ConfidentialRun, and TEE to the kind
// of their processor. A confidential instance requires the first label. Unless its grant accepts simulated
// evidence, it also requires TEESNP. Guests check the evidence themselves.
const (
	Confidential    = "formd.confidential"
	ConfidentialRun = "run"
	TEE             = "formd.tee"
	TEESNP          = "sev-snp"
	TEESimulated    = "simulated"
)

// A node that only votes sets Witness to WitnessVotes. It offers no capacity.
const Witness, WitnessVotes = "formd.witness", "votes"

// IsWitness reports whether a node with these labels only votes.
func IsWitness(labels map[string]string) bool { return labels[Witness] == WitnessVotes }

// A node whose host is about to shut down sets Leaving to LeavingNow. No replica moves there.
const Leaving, LeavingNow = "formd.leaving", "now"

// A node that has the network's root key sets RootKey to RootKeyKept. Only forecasts read it.
const RootKey, RootKeyKept = "formd.root-key", "kept"
