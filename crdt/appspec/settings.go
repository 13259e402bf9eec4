package appspec

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
)

// Settings are the values of a release that have fields of their own. A rollback brings them back. A Fallback stores
// them under the names in their tags, so the nodes can bring them back too.
type Settings struct {
	Pack string `cbor:"pack"` // CID of the Formpack
	// Disk names each replica's disk; set it with NameDisk. A node without a disk of this name creates an empty one.
	// If it is empty, the name is derived from Pack, DiskBytes and Recreate.
	Disk        string      `cbor:"diskname,omitempty"`
	VCPU        int         `cbor:"vcpu,omitempty"`
	MemoryBytes uint64      `cbor:"mem,omitempty"`
	Reservation Reservation `cbor:"-"` // see Fallback.Borrowed
	DiskBytes   uint64      `cbor:"disk,omitempty"`
	Expose      []string    `cbor:"expose,omitempty"` // "8080/tcp"

	// These two decide where the replicas run, so both releases of a trial have the same.
	Partition string `cbor:"-"` // keep | stop-minority | fence; "" = keep
	GPU       string `cbor:"-"` // "model[:n]"; "" = none
}

var settingKeys = []key{
	value("pack", func(s *Spec) *string { return &s.Pack }, stmt.Text, isValidPack),
	value("diskname", func(s *Spec) *string { return &s.Disk }, stmt.Text, isValidDiskName),
	value("vcpu", func(s *Spec) *int { return &s.VCPU }, readInt, isValidVCPU),
	value("mem", func(s *Spec) *uint64 { return &s.MemoryBytes }, stmt.Uint, isValidMemory),
	value("reservation", func(s *Spec) *Reservation { return &s.Reservation }, readStruct[Reservation], Reservation.isValid),
	value("disk", func(s *Spec) *uint64 { return &s.DiskBytes }, stmt.Uint, isValidDisk),
	list("expose", func(s *Spec) *[]string { return &s.Expose }, readTexts, anyValue),
	value(keyPartition, func(s *Spec) *string { return &s.Partition }, stmt.Text, IsValidWord).ofOwner(),
	value("gpu", func(s *Spec) *string { return &s.GPU }, stmt.Text, IsValidWord),
}

// isValid checks the settings of a Fallback, which has them in one value instead of under these keys.
func (s *Settings) isValid() bool {
	return stmt.IsCID(s.Pack) && isValidDiskName(s.Disk) && isValidVCPU(s.VCPU) && isValidMemory(s.MemoryBytes) && isValidDisk(s.DiskBytes)
}

// ReleaseID changes whenever the spec asks for another VM. Placement and scaling do not change it.
// Stored fallbacks name it, so add a new setting at the end, and only if it is set.
func (s *Spec) ReleaseID() uint64 {
	h := sha256.New()
	fmt.Fprintf(h, "%q %q %d %d %d %d %d %q %q %q %q %t", s.Pack, s.Disk, s.Restart, s.Recreate, s.VCPU, s.MemoryBytes, s.DiskBytes,
		s.Expose, s.SSHKeys, s.Name, cmp.Or(s.Partition, PartitionKeep), len(s.HeldFor) > 0)
	for _, k := range slices.Sorted(maps.Keys(s.Env)) {
		fmt.Fprintf(h, " %q=%q", k, s.Env[k])
	}
	if s.HasCopies() {
		fmt.Fprint(h, " copies")
	}
	return binary.BigEndian.Uint64(h.Sum(nil)) & MaxCounter
}

// RestartToken changes when a replica must boot again with its disk. The folders of VMs store it, so add a new
// setting at the end, and only if it is set.
func (s *Spec) RestartToken() uint64 {
	h := sha256.New()
	fmt.Fprintf(h, "%d\x00%d\x00%d\x00", s.Restart, s.VCPU, s.MemoryBytes)
	for _, k := range slices.Sorted(maps.Keys(s.Env)) {
		fmt.Fprintf(h, "%q=%q\x00", k, s.Env[k])
	}
	fmt.Fprintf(h, "\x00%q\x00%q\x00%q", s.SSHKeys, s.Expose, s.Name)
	if s.Partition == PartitionFence {
		fmt.Fprint(h, "\x00fence")
	}
	if s.Fence.Isolated {
		fmt.Fprint(h, "\x00isolated")
	}
	if len(s.HeldFor) > 0 {
		fmt.Fprint(h, "\x00held")
	}
	if s.HasCopies() {
		fmt.Fprint(h, "\x00copies")
	}
	if name, _ := s.DiskName(); name != "" { // otherwise a new pack or size means a new disk
		fmt.Fprintf(h, "\x00%s\x00%d", s.Pack, s.DiskBytes)
	}
	return binary.BigEndian.Uint64(h.Sum(nil))
}

// SettingsToken is RestartToken without the pack and the size of the disk. Those may change
// without a boot, if the new pack differs only in larger disks.
func (s *Spec) SettingsToken() uint64 {
	rest := *s
	rest.Pack, rest.DiskBytes = "", 0
	return rest.RestartToken()
}

// LaunchDigest hashes the values that decide, beside the pack, what a confidential guest runs and on which disk. Its
// evidence has the digest, and guests of all versions must agree on it. So add a new setting at the end, and only if it is set.
func (s *Spec) LaunchDigest() stmt.ID {
	b := stmt.AppendText(stmt.AppendText([]byte("formation/settings-of-spec/1\x00"), s.Name), s.Disk)
	b = stmt.AppendUint(stmt.AppendUint(b, s.Recreate), uint64(max(s.VCPU, 1)))
	variables := make([]string, 0, len(s.Env))
	for name, value := range s.Env { // any order: sorted below
		variables = append(variables, string(stmt.AppendText(stmt.AppendText(nil, name), value)))
	}
	slices.Sort(variables)
	for _, list := range [][]string{variables, s.Expose, s.HeldFor} {
		b = stmt.AppendArray(b, len(list))
		for _, text := range list {
			b = stmt.AppendBytes(b, []byte(text))
		}
	}
	return sha256.Sum256(b)
}
