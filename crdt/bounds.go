package crdt

import (
	"fmt"
	"math"

	"github.com/formthefog/formation/crdt/stmt"
)

// Limits of the values of a spec. A value over its limit, or of the wrong type, reads as absent on
// every node and is kept in Spec.Unknown. The statement is still accepted. Otherwise a replica
// could not accept later changes either, and versions with different limits would never converge.
const (
	// MaxVCPU is the largest Spec.VCPU.
	MaxVCPU = 128
	// MaxMemory is the largest Spec.MemoryBytes.
	MaxMemory = 256_000 << 20
	// MaxDisk is the largest Spec.DiskBytes.
	MaxDisk = 65_535 << 30
	// MaxWord is the most bytes of a region, a partition contract, a GPU, a label key or a label
	// value.
	MaxWord = 63
	// maxCounter is the largest counter; JSON can still represent the next one.
	maxCounter = 1<<53 - 1
)

func isValidPack(s string) bool     { return s == "" || stmt.IsCID(s) }
func isValidReplicas(n int) bool    { return n >= 0 && n <= MaxReplicas }
func isValidVCPU(n int) bool        { return n >= 0 && n <= MaxVCPU }
func isValidMemory(n uint64) bool   { return n <= MaxMemory }
func isValidDisk(n uint64) bool     { return n <= MaxDisk }
func isValidCounter(n uint64) bool  { return n <= maxCounter }
func isValidWord(s string) bool     { return len(s) <= MaxWord }
func isValidLabel(k, v string) bool { return k != "" && isValidWord(k) && isValidWord(v) }
func anyValue[T any](T) bool        { return true }
func isValidVoters(v []stmt.Key) bool {
	seen := map[stmt.Key]bool{}
	for _, k := range v {
		seen[k] = true
	}
	return len(v)%2 == 1 && len(v) <= MaxVoters && len(seen) == len(v) && !seen[stmt.Key{}]
}
func anyPair(_, _ string) bool { return true }

// setIfValid decodes raw into p and reports true, unless decoding fails or good rejects the value.
func setIfValid[T any](p *T, raw []byte, read func([]byte) (T, error), good func(T) bool) bool {
	v, err := read(raw)
	if err != nil || !good(v) {
		return false
	}
	*p = v
	return true
}

func readInt(raw []byte) (int, error) {
	n, err := stmt.Uint(raw)
	return int(min(n, math.MaxInt)), err
}

func readTexts(raw []byte) (list []string, err error) {
	err = stmt.Elements(raw, func(v []byte) error {
		s, err := stmt.Text(v)
		list = append(list, s)
		return err
	})
	return list, err
}

func readKeys(raw []byte) (list []stmt.Key, err error) {
	err = stmt.Elements(raw, func(v []byte) error {
		list = append(list, stmt.Key{})
		return list[len(list)-1].UnmarshalCBOR(v)
	})
	return list, err
}

// validate returns an error for a spec that an Author must not sign.
func (s *Spec) validate() error {
	switch {
	case !isLabel(s.Name):
		return fmt.Errorf("%w: name %.80q is not a DNS label", ErrInvalid, s.Name)
	case !isValidPack(s.Pack):
		return fmt.Errorf("%w: pack %.140q is not a CID", ErrInvalid, s.Pack)
	case !isValidReplicas(s.Replicas):
		return fmt.Errorf("%w: %d replicas (0 to %d)", ErrInvalid, s.Replicas, MaxReplicas)
	case !isValidVCPU(s.VCPU):
		return fmt.Errorf("%w: %d vCPUs (at most %d)", ErrInvalid, s.VCPU, MaxVCPU)
	case !isValidMemory(s.MemoryBytes):
		return fmt.Errorf("%w: %d bytes of memory (at most %d)", ErrInvalid, s.MemoryBytes, uint64(MaxMemory))
	case !isValidDisk(s.DiskBytes):
		return fmt.Errorf("%w: %d bytes of disk (at most %d)", ErrInvalid, s.DiskBytes, uint64(MaxDisk))
	case !isValidDiskName(s.Disk):
		return fmt.Errorf("%w: %.100q is not a disk name (a DNS label, optionally followed by a dot and a number)", ErrInvalid, s.Disk)
	case len(s.Voters) > 0 && !isValidVoters(s.Voters):
		return fmt.Errorf("%w: %d voters (an odd number of different nodes, at most %d)", ErrInvalid, len(s.Voters), MaxVoters)
	case len(s.Voters) == 0 && (s.Partition == PartitionStopMinority || s.Partition == PartitionFence):
		return fmt.Errorf("%w: partition contract %s without voters", ErrInvalid, s.Partition)
	case !isValidCounter(s.Term):
		return fmt.Errorf("%w: term %d", ErrInvalid, s.Term)
	case !isValidCounter(s.Restart) || !isValidCounter(s.Recreate):
		return fmt.Errorf("%w: restart %d, recreate %d", ErrInvalid, s.Restart, s.Recreate)
	case !isValidWord(s.Region) || !isValidWord(s.Partition) || !isValidWord(s.GPU):
		return fmt.Errorf("%w: region, partition or GPU of more than %d bytes", ErrInvalid, MaxWord)
	case s.Phase != "" && s.Phase != PhaseRunning && s.Phase != PhaseStopped:
		return fmt.Errorf("%w: phase %q", ErrInvalid, s.Phase)
	}
	for k, v := range s.Labels { // any order: one is enough
		if !isValidLabel(k, v) {
			return fmt.Errorf("%w: label %.80q: key or value missing or of more than %d bytes", ErrInvalid, k, MaxWord)
		}
	}
	return nil
}
