// Package appspec defines what an owner wants of an instance, and how each value is signed.
//
// A spec is a flat document of keys, so that two devices can set different ones at once. The names and encodings of the
// keys never change. A value that this version cannot read counts as absent, and is kept. The package is pure, and does
// not merge; package crdt does.
package appspec

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/idle"
	"github.com/formthefog/formation/internal/lists"
)

// Spec is the desired state of one instance, merged from its owner's statements. The maps and
// slices of a Spec from a View are shared: do not modify them.
type Spec struct {
	ID    string   // 32 lower base32 characters, see InstanceID
	Owner stmt.Key // the key that created it

	Name string // DNS label; not unique between owners
	Pack string // CID of the Formpack
	// Generation counts the merged changes. Equal statements give an equal Generation, and each
	// change raises it. It falls only on a freeze, or when a root loses to another of the same
	// epoch.
	Generation  uint64
	Replicas    int // 0…MaxReplicas
	Phase       Phase
	Restart     uint64 // raise it to restart the replicas with their disks
	Recreate    uint64 // raise it to recreate the replicas with empty disks
	VCPU        int
	MemoryBytes uint64
	Reservation Reservation
	DiskBytes   uint64
	// Disk names each replica's disk; set it with NameDisk. A node without a disk of this name
	// creates an empty one. Older versions leave it empty; the name is then derived from Pack,
	// DiskBytes and Recreate.
	Disk      string
	Env       map[string]string
	SSHKeys   []string          // authorized_keys lines for every user
	Expose    []string          // "8080/tcp"
	Labels    map[string]string // a node must have all of them
	Region    string            // a node must be in it; "" = anywhere
	Partition string            // keep | stop-minority | fence; "" = keep
	// Voters are the nodes whose majority counts for stop-minority and fence. They are distinct,
	// and their number is odd and at most MaxVoters.
	Voters []stmt.Key
	// Term counts the changes of Voters. An Author raises it.
	Term uint64
	GPU  string // "model[:n]"; "" = none

	// Operators are the hosts that the owner names: nodes, operators that the root key has assigned, and
	// keys that vouch for nodes. If there are none, any member node may run the instance, and AnyHost
	// tells whether the owner has chosen that.
	Operators []stmt.Key
	AnyHost   bool
	// Leaving are nodes that the owner no longer names. They hand their replicas and copies over.
	Leaving []stmt.Key
	// Vouches are those of the keys in Operators, or without any the owner's. The View fills them.
	Vouches []Vouches
	// OwnerIsPublic means that the owner is a public member: it has a budget. The View fills it.
	OwnerIsPublic bool
	// PackProofs show that the owner knows the content of its latest packs; see cmd/internal/node/replicas/packguard.
	PackProofs []string
	// PublicChain lets ingress nodes give the instance's signed statements to anybody.
	PublicChain bool
	// Domains are the rules of the owner's own DNS names; see internal/domain. They are no part of a release.
	Domains []string
	// Private keeps the public ports of Expose from the ingress, as for a copy. Only the owner changes it.
	Private bool `json:",omitzero"`
	// Networks decide which of the owner's instances are peers on the mesh; see crdt/reach. Only the owner changes them.
	Networks []string `json:",omitempty"`
	// Grant is nil unless the instance is confidential; but see IsConfidential.
	Grant *Grant
	// Fence limits the guests; set it with SetFence. Only the owner changes it. A View adds the membership's fence.
	Fence fence.Fence `json:",omitzero"`
	// Expired means that the fence's lifetime has ended. A node's View then shows the instance as stopped.
	Expired bool `json:"-"`
	// Sleep lets idle replicas sleep until they are asked. Paused makes them sleep at once, and refuse requests.
	Sleep  idle.Seconds `json:",omitzero"`
	Paused bool         `json:",omitzero"`

	// Fallback is the release to return to if this one fails. Its maps and slices are never modified.
	Fallback Fallback

	// Replicate is one of the Replicate constants; "" is like ReplicateOff. Copies is how many nodes
	// should have each replica's disks, including the replica's own; 0 = DefaultCopies.
	Replicate string
	Copies    int
	// Moves and Takeovers are the owner's last orders, by slot.
	Moves     map[int]Move
	Takeovers map[int]Takeover

	// Restores are the unfinished restores, by slot.
	Restores map[int]Restore
	// HeldFor lists secrets that the owner has yet to set; "$" in front marks a variable. While it
	// is not empty, the replicas run no program of the pack.
	HeldFor []string

	// Needs names the owner's instances that a restore starts before this one. Nodes ignore it.
	Needs []string
	// KitKeys marks those SSHKeys that come from a kit of the owner. Nodes ignore it.
	KitKeys []string
	// Origin tells the owner and the delegates, and nobody else, which folder or image the instance came from. Build has
	// the flags that later builds keep. Nodes ignore both.
	Origin string   `json:",omitempty"`
	Build  []string `json:",omitempty"`

	// Backups shows how often nodes back the instance up.
	Backups Backups

	// Jobs are the scheduled jobs, by name. While JobsPaused is set, they run only on request.
	Jobs       map[string]Job
	JobsPaused bool

	// Delegates are other keys that may change the instance. They cannot delete it or change its
	// delegates. An Author sorts them.
	Delegates []stmt.Key

	// Unknown has the keys that this version cannot read, as canonical CBOR. An Author preserves
	// them.
	Unknown map[string][]byte
	// Critical lists the unknown keys that the owner marked as critical. If there are any, a node
	// must not claim the instance.
	Critical []string
	// Frozen means that two different statements were signed for one change. The spec then has the
	// values of its root, until the owner publishes a higher epoch.
	Frozen bool
	// Epoch is the document's epoch, raised by every re-root.
	Epoch uint64
	// ChangedBy is the owner or delegate that signed the last accepted change. The View fills it.
	ChangedBy stmt.Key
	// Turns is filled by the View, and kept in the record of a deletion.
	Turns Turns `json:"-"`
}

// Phase is the state that an owner wants for an instance.
type Phase string

// The wanted phases. A zero Phase reads as PhaseRunning.
const (
	PhaseRunning Phase = "running"
	PhaseStopped Phase = "stopped"
)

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

// NameDisk sets the disk that the replicas use; name is a DNS label. Older versions of form ignore
// the name and raise Recreate to get an empty disk, so the value also records the current Recreate.
// Call NameDisk after changing Recreate.
func (s *Spec) NameDisk(name string) {
	s.Disk = name + "." + strconv.FormatUint(s.Recreate, 10)
}

// DiskName returns the disk name that the owner signed, and how often Recreate was raised since.
// Both are zero if only older versions have signed the spec.
func (s *Spec) DiskName() (name string, recreated uint64) {
	name, count, counted := strings.Cut(s.Disk, ".")
	if at, err := strconv.ParseUint(count, 10, 64); counted && err == nil && s.Recreate > at {
		return name, s.Recreate - at
	}
	return name, 0
}

// isValidDiskName reports whether s is empty, or a DNS label with an optional dot and number.
func isValidDiskName(s string) bool {
	name, count, counted := strings.Cut(s, ".")
	if !counted {
		return s == "" || stmt.IsLabel(s)
	}
	n, err := strconv.ParseUint(count, 10, 64)
	return stmt.IsLabel(name) && err == nil && IsValidCounter(n) && strconv.FormatUint(n, 10) == count
}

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

func isValidPack(s string) bool     { return s == "" || stmt.IsCID(s) }
func isValidReplicas(n int) bool    { return n >= 0 && n <= MaxReplicas }
func isValidSlot(n int) bool        { return n >= 0 && n < MaxReplicas }
func isValidVCPU(n int) bool        { return n >= 0 && n <= MaxVCPU }
func isValidMemory(n uint64) bool   { return n <= MaxMemory }
func isValidDisk(n uint64) bool     { return n <= MaxDisk }
func IsValidCounter(n uint64) bool  { return n <= MaxCounter }
func IsValidWord(s string) bool     { return len(s) <= MaxWord }
func isValidLabel(k, v string) bool { return k != "" && IsValidWord(k) && IsValidWord(v) }
func anyValue[T any](T) bool        { return true }
func isValidVoters(v []stmt.Key) bool {
	return len(v)%2 == 1 && len(v) <= MaxVoters && len(lists.Unique(v)) == len(v) && !slices.Contains(v, stmt.Key{})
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

func readStruct[T any](raw []byte) (v T, err error) {
	err = stmt.Unmarshal(raw, &v)
	return v, err
}

func ReadKeys(raw []byte) (list []stmt.Key, err error) {
	err = stmt.Elements(raw, func(v []byte) error {
		list = append(list, stmt.Key{})
		return list[len(list)-1].UnmarshalCBOR(v)
	})
	return list, err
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
	c.Env, c.Labels, c.Unknown = maps.Clone(s.Env), maps.Clone(s.Labels), maps.Clone(s.Unknown)
	c.Delegates, c.Leaving, c.PackProofs = slices.Clone(s.Delegates), slices.Clone(s.Leaving), slices.Clone(s.PackProofs)
	c.SSHKeys, c.Expose, c.Operators = slices.Clone(s.SSHKeys), slices.Clone(s.Expose), slices.Clone(s.Operators)
	c.Voters, c.Restores, c.HeldFor = slices.Clone(s.Voters), maps.Clone(s.Restores), slices.Clone(s.HeldFor)
	c.Moves, c.Takeovers, c.Jobs = maps.Clone(s.Moves), maps.Clone(s.Takeovers), maps.Clone(s.Jobs)
	c.Domains, c.Needs, c.KitKeys = slices.Clone(s.Domains), slices.Clone(s.Needs), slices.Clone(s.KitKeys)
	c.Build, c.Networks = slices.Clone(s.Build), slices.Clone(s.Networks)
	return c
}

// Turns tells how often the owner has changed three protections of an instance.
type Turns struct {
	Fence    uint32 `cbor:"fence,omitempty"`
	Hosts    uint32 `cbor:"hosts,omitempty"`
	Password uint32 `cbor:"password,omitempty"` // was added or removed
}
