// Package appspec defines what an owner wants of an instance, and how each value is signed.
//
// A spec is a flat document of keys, so that two devices can set different ones at once. The names and encodings of the
// keys never change. A value that this version cannot read counts as absent, and is kept. The package is pure, and does
// not merge; package crdt does.
package appspec

import (
	"bytes"
	"fmt"
	"maps"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Spec is the desired state of one instance, merged from its owner's statements. The maps and
// slices of a Spec from a View are shared: do not modify them.
type Spec struct {
	ID    string   // 32 lower base32 characters, see InstanceID
	Owner stmt.Key // the key that created it

	Settings
	Policy
	Orders

	// The entries of these four belong to different parts, and share one set of names; package release sorts them.
	Env     map[string]string
	Labels  map[string]string // a node must have all of them
	Jobs    map[string]Job    // the scheduled jobs, by name
	Domains []string          // the rules of the owner's own DNS names; see internal/domain

	// Generation counts the merged changes. Equal statements give an equal Generation, and each
	// change raises it. It falls only on a freeze, or when a root loses to another of the same
	// epoch.
	Generation uint64
	// Epoch is the document's epoch, raised by every re-root.
	Epoch uint64
	// Term counts the changes of Voters. An Author raises it.
	Term uint64
	// Critical lists the unknown keys that the owner marked as critical. If there are any, a node
	// must not claim the instance.
	Critical []string

	// A View fills the rest.

	// Vouches are those of the keys in Operators, or without any the owner's.
	Vouches []Vouches
	// OwnerIsPublic means that the owner is a public member: it has a budget.
	OwnerIsPublic bool
	// Expired means that the fence's lifetime has ended. A node's View then shows the instance as stopped.
	Expired bool `json:"-"`
	// Frozen means that two different statements were signed for one change. The spec then has the
	// values of its root, until the owner publishes a higher epoch.
	Frozen bool
	// ChangedBy is the owner or delegate that signed the last accepted change.
	ChangedBy stmt.Key
	// Turns is also kept in the record of a deletion.
	Turns Turns `json:"-"`
}

var specKeys = []key{
	entries("env/", func(s *Spec) *map[string]string { return &s.Env }, readName, stmt.Text, func(_, _ string) bool { return true }),
	entries(PrefixLabel, func(s *Spec) *map[string]string { return &s.Labels }, readName, stmt.Text, isValidLabel),
	entries("job/", func(s *Spec) *map[string]Job { return &s.Jobs }, readName, readStruct[Job], isValidJob),
	list("domains", func(s *Spec) *[]string { return &s.Domains }, readTexts, anyValue).ofOwner(), // or a delegate could take another instance's name
	value("term", func(s *Spec) *uint64 { return &s.Term }, stmt.Uint, IsValidCounter).ofOwner(),
	value(KeyGeneration, func(s *Spec) *uint64 { return &s.Generation }, stmt.Uint, IsValidCounter).signedBy(nil),
	{name: keyCritical, read: func(_ *Spec, _ string, raw []byte) bool {
		return bytes.Equal(raw, criticalGrant) || bytes.Equal(raw, criticalFence)
	}},
	{name: KeyTurns, read: skipValue, isOwners: true},
	{name: KeyMarks, read: skipValue},
}

// A partition contract decides what a replica does when the swarm splits.
const (
	PartitionKeep         = "keep"          // keeps running
	PartitionStopMinority = "stop-minority" // stops if its node cannot reach a majority of the voters
	PartitionFence        = "fence"         // runs only with a lease from a majority of the voters
)

// CanSleep reports whether a host may save the guest's memory. It cannot read that of a confidential guest, and a
// guest with a lease must not resume without one.
func (s *Spec) CanSleep() bool { return !s.IsConfidential() && s.Partition != PartitionFence }

// Sleeps reports whether Sleep or Paused takes effect.
func (s *Spec) Sleeps() bool { return (s.Sleep != 0 || s.Paused) && s.CanSleep() }

// Limits of the values of a spec. A value over its limit, or of the wrong type, reads as absent on
// every node and is kept in Spec.Unknown. The statement is still accepted. Otherwise a replica
// could not accept later changes either, and versions with different limits would never converge.
const (
	// MaxReplicas is the largest Spec.Replicas. Slot numbers are below it.
	MaxReplicas = 64
	// MaxVoters is the largest number of Spec.Voters.
	MaxVoters = 9
	// MaxVCPU is the largest Spec.VCPU.
	MaxVCPU = 128
	// MaxMemory is the largest Spec.MemoryBytes.
	MaxMemory = 256_000 << 20
	// MaxDisk is the largest Spec.DiskBytes.
	MaxDisk = 65_535 << 30
	// MaxWord is the most bytes of a region, a partition contract, a GPU, a label key or a label
	// value.
	MaxWord = 63
	// MaxCounter is the largest counter; JSON can still represent the next one.
	MaxCounter = 1<<53 - 1
)

func isValidPack(s string) bool   { return s == "" || stmt.IsCID(s) }
func isValidReplicas(n int) bool  { return n >= 0 && n <= MaxReplicas }
func isValidSlot(n int) bool      { return n >= 0 && n < MaxReplicas }
func isValidVCPU(n int) bool      { return n >= 0 && n <= MaxVCPU }
func isValidMemory(n uint64) bool { return n <= MaxMemory }
func isValidDisk(n uint64) bool   { return n <= MaxDisk }

// IsValidCounter reports whether n is at most MaxCounter.
func IsValidCounter(n uint64) bool { return n <= MaxCounter }

// IsValidWord reports whether s has at most MaxWord bytes.
func IsValidWord(s string) bool     { return len(s) <= MaxWord }
func isValidLabel(k, v string) bool { return k != "" && IsValidWord(k) && IsValidWord(v) }
func anyValue[T any](T) bool        { return true }
func isValidVoters(v []stmt.Key) bool {
	return len(v)%2 == 1 && len(v) <= MaxVoters && len(lists.Unique(v)) == len(v) && !slices.Contains(v, stmt.Key{})
}

// Validate returns an error for a spec that an Author must not sign.
func (s *Spec) Validate() error {
	switch {
	case !stmt.IsLabel(s.Name):
		return fmt.Errorf("%w: name %.80q is not a DNS label", stmt.ErrInvalid, s.Name)
	case !isValidPack(s.Pack):
		return fmt.Errorf("%w: pack %.140q is not a CID", stmt.ErrInvalid, s.Pack)
	case !isValidReplicas(s.Replicas):
		return fmt.Errorf("%w: %d replicas (0 to %d)", stmt.ErrInvalid, s.Replicas, MaxReplicas)
	case !isValidVCPU(s.VCPU):
		return fmt.Errorf("%w: %d vCPUs (at most %d)", stmt.ErrInvalid, s.VCPU, MaxVCPU)
	case !isValidMemory(s.MemoryBytes):
		return fmt.Errorf("%w: %d bytes of memory (at most %d)", stmt.ErrInvalid, s.MemoryBytes, uint64(MaxMemory))
	case !isValidDisk(s.DiskBytes):
		return fmt.Errorf("%w: %d bytes of disk (at most %d)", stmt.ErrInvalid, s.DiskBytes, uint64(MaxDisk))
	case !isValidDiskName(s.Disk):
		return fmt.Errorf("%w: %.100q is not a disk name (a DNS label, optionally followed by a dot and a number)", stmt.ErrInvalid, s.Disk)
	case len(s.Voters) > 0 && !isValidVoters(s.Voters):
		return fmt.Errorf("%w: %d voters (an odd number of different nodes, at most %d)", stmt.ErrInvalid, len(s.Voters), MaxVoters)
	case len(s.Voters) == 0 && (s.Partition == PartitionStopMinority || s.Partition == PartitionFence):
		return fmt.Errorf("%w: partition contract %s without voters", stmt.ErrInvalid, s.Partition)
	case len(s.Operators) > MaxHosts || len(s.Leaving) > MaxHosts:
		return fmt.Errorf("%w: %d hosts and %d that leave (at most %d each)", stmt.ErrInvalid, len(s.Operators), len(s.Leaving), MaxHosts)
	case !IsValidCounter(s.Term):
		return fmt.Errorf("%w: term %d", stmt.ErrInvalid, s.Term)
	case !IsValidCounter(s.Restart) || !IsValidCounter(s.Recreate):
		return fmt.Errorf("%w: restart %d, recreate %d", stmt.ErrInvalid, s.Restart, s.Recreate)
	case !IsValidWord(s.Region) || !IsValidWord(s.Partition) || !IsValidWord(s.GPU):
		return fmt.Errorf("%w: region, partition or GPU of more than %d bytes", stmt.ErrInvalid, MaxWord)
	case !isValidReplicate(s.Replicate):
		return fmt.Errorf("%w: replicate %.80q (sync, strict, async or off)", stmt.ErrInvalid, s.Replicate)
	case !isValidCopies(s.Copies):
		return fmt.Errorf("%w: %d copies (%d to %d)", stmt.ErrInvalid, s.Copies, MinCopies, MaxCopies)
	case !isValidHold(s.HeldFor):
		return fmt.Errorf("%w: held for the secrets %.80q", stmt.ErrInvalid, s.HeldFor)
	case s.Phase != "" && s.Phase != PhaseRunning && s.Phase != PhaseStopped:
		return fmt.Errorf("%w: phase %q", stmt.ErrInvalid, s.Phase)
	}
	for k, v := range s.Labels { // any order: one is enough
		if !isValidLabel(k, v) {
			return fmt.Errorf("%w: label %.80q: key or value missing or of more than %d bytes", stmt.ErrInvalid, k, MaxWord)
		}
	}
	return nil
}

// Clone returns a copy that shares nothing that a caller may modify.
func (s *Spec) Clone() Spec {
	c := *s
	c.Delegates, c.Unknown = slices.Clone(s.Delegates), maps.Clone(s.Unknown)
	for _, k := range keys {
		if k.detach != nil {
			k.detach(&c)
		}
	}
	return c
}

// Turns tells how often the owner has changed three protections of an instance.
type Turns struct {
	Fence    uint32 `cbor:"fence,omitempty"`
	Hosts    uint32 `cbor:"hosts,omitempty"`
	Password uint32 `cbor:"password,omitempty"` // was added or removed
}
