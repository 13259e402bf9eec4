package nodelabel

import (
	"slices"
)

// A node whose host is short of memory sets Memory to MemoryShort, and gets no new replicas. It still takes over
// a replica whose copy it keeps, because that replica may have nowhere else to go.
const (
	Memory      = "formd.memory"
	MemoryShort = "short"
)

// IsShortOfMemory reports whether a node with these labels refuses new replicas for lack of memory.
func IsShortOfMemory(labels map[string]string) bool { return labels[Memory] == MemoryShort }

// A node that cannot write to its disk sets Writes to WritesNothing, and Disk to a DiskTrouble.
const (
	Writes        = "formd.writes"
	WritesNothing = "no"
	Disk          = "formd.disk"
)

// DiskTrouble tells why a node cannot write to its disk. It follows the words "its disk is".
type DiskTrouble string

// The troubles of a disk.
const (
	DiskFull       DiskTrouble = "full"
	DiskReadOnly   DiskTrouble = "read-only"
	DiskFailing    DiskTrouble = "failing"
	DiskHung       DiskTrouble = "hung"
	DiskUnwritable DiskTrouble = "unwritable" // for an unknown cause
)

// Unwritable reports whether a node with these labels cannot write to its disk.
func Unwritable(labels map[string]string) bool { return labels[Writes] == WritesNothing }

// DescribeUnwritable returns the words that follow the name of an Unwritable node.
func DescribeUnwritable(labels map[string]string) string {
	if t := DiskTrouble(labels[Disk]); slices.Contains([]DiskTrouble{DiskFull, DiskReadOnly, DiskFailing, DiskHung}, t) {
		return "cannot write to its disk, which is " + string(t)
	}
	return "cannot write to its disk"
}
