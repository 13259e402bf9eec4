package disks

import "strings"

// NextSuffix ends the name of the run directory of a VM that starts beside a replica's current VM.
// The rest of the name is the replica's ID, which both VMs have.
const NextSuffix = ".next"

func idOfRunDir(name string) string { return strings.TrimSuffix(name, NextSuffix) }
