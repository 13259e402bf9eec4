package crdt

import (
	"crypto/sha256"
	"encoding/base32"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// Limits that every replica enforces on every author.
const (
	// MaxInstances is how many instances one owner may have.
	MaxInstances = 256
	// MaxOps is how many keys one spec statement may set.
	MaxOps = 64
	// MaxValue is the largest encoded value of a spec key in bytes.
	MaxValue = 4 << 10
	// MaxClaim is the largest body of a claim in bytes.
	MaxClaim = 1 << 10
	// MaxClaimsPerNode is how many claim registers one node may have. A tombstone counts until its
	// instance is deleted or the node raises its floor above it.
	MaxClaimsPerNode = 4096
	// MaxGeneration is the largest Claim.Generation, so that the next one cannot overflow.
	MaxGeneration = maxCounter
	// MaxDelegates is how many keys besides the owner may change one instance.
	MaxDelegates = 8
	// MaxBasesPerPublisher is how many base names one key may publish.
	MaxBasesPerPublisher = 64
	// MaxReplicas is the largest Spec.Replicas. Slot numbers are below it.
	MaxReplicas = 64
	// MaxHolds is how many of Node.Holds are published.
	MaxHolds = 96
	// MaxAddrs is how many of Node.Addrs are published.
	MaxAddrs = 16
	// MaxVoters is the largest number of Spec.Voters.
	MaxVoters = 9
	// maxNodeBody is the largest published body of a node record. It leaves room for the envelope.
	maxNodeBody = stmt.MaxStatement - 512
	// An Author re-roots a document that has RerootChanges statements or RerootBytes bytes.
	RerootChanges = 64
	RerootBytes   = 16 << 10
	// An Author also re-roots a document whose last change is rerootQuiet old, by its author's
	// clock. Concurrent changes have arrived by then, and an idle document shrinks to one
	// statement.
	rerootQuiet = 10 * time.Minute
	// After burstChanges changes by one Author alone, each further change of that Author is a root.
	burstChanges = 8
	// MaxDocBytes is the size of one epoch's statements beyond which a replica refuses further
	// changes.
	MaxDocBytes = 4 * RerootBytes
)

// Errors of [State.Apply] and its callers; test with errors.Is. Errors may also wrap those of
// package stmt.
var (
	// ErrNotMember means that the author is not known as a member. The statement stays pending,
	// within limits, until the author is admitted.
	ErrNotMember = errors.New("crdt: author is not a member")
	// ErrPending means that the statement stays pending, within limits, until its dependencies
	// arrive.
	ErrPending = errors.New("crdt: statement waits for others")
	// ErrStale means that the statement is superseded, deleted or revoked, and will never count.
	ErrStale = errors.New("crdt: stale statement")
	// ErrQuota means that the author has exceeded one of the Max limits.
	ErrQuota = errors.New("crdt: author is over its quota")
	// ErrInvalid means that the statement is validly signed but breaks the rules of its kind.
	ErrInvalid = errors.New("crdt: invalid statement")
	// ErrFrozen means that an equivocation froze the document. The owner must publish a higher
	// epoch.
	ErrFrozen = errors.New("crdt: document frozen by equivocation")
	// ErrNotFound means that the instance does not exist.
	ErrNotFound = errors.New("crdt: no such instance")
	// ErrNoSecret means that the instance has no secret of that name.
	ErrNoSecret = errors.New("crdt: no such secret")
)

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

// ClaimPhase is a node's progress with a slot that it claims.
type ClaimPhase string

// The phases of a claim, in their usual order.
const (
	ClaimClaimed   ClaimPhase = "claimed"
	ClaimFetching  ClaimPhase = "fetching"
	ClaimLaunching ClaimPhase = "launching"
	ClaimRunning   ClaimPhase = "running"
	ClaimUnhealthy ClaimPhase = "unhealthy"
	ClaimDraining  ClaimPhase = "draining"
	ClaimStopped   ClaimPhase = "stopped"
	ClaimFailed    ClaimPhase = "failed"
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
	Operators []stmt.Key        // node or operator keys that may run it; none = any
	Partition string            // keep | stop-minority | fence; "" = keep
	// Voters are the nodes whose majority counts for stop-minority and fence. They are distinct,
	// and their number is odd and at most MaxVoters.
	Voters []stmt.Key
	// Term counts the changes of Voters. An Author raises it.
	Term uint64
	GPU  string // "model[:n]"; "" = none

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
}

// Resources are total or free capacity.
type Resources struct {
	CPUs   int    // virtual CPUs
	Memory uint64 // bytes
	Disk   uint64 // bytes
}

// Node is a node record: the register in which a node describes itself. Only Key may write it.
//
// To publish a new field, add it to Node, nodeBody, EncodeNode and decodeNode, and to Node.clone if
// it is a map or a slice. All are in this file. Records are compared by their encoded bodies, so a
// change of the field is published without further code. docs/wire.md lists the keys.
type Node struct {
	Key      stmt.Key
	Name     string   // DNS label that the node chose, not unique; "" = none
	Addrs    []string // full multiaddrs with /p2p/, the best first; MaxAddrs are published
	Total    Resources
	Labels   map[string]string
	Region   string
	Version  string
	Accel    string // kvm | tcg
	GPU      string // "model:n"; "" = none
	Draining bool
	Restarts uint64
	Holds    []string // CIDs of the packs and bases stored completely; at most MaxHolds are published
	// Operator is the operator that the root named for the node. The View fills it; SetNode ignores
	// it.
	Operator stmt.Key
	// Operators is the raw statement in which the node names the keys that may remove it (see
	// [stmt.OperatorsOf]). If it is nil, only the root may.
	Operators []byte
	// Named are the keys in Operators. The View fills it; SetNode ignores it.
	Named []stmt.Key
	// MeshKey is the WireGuard public key of the node's own station. Address4 is the IPv4 address
	// that the node claims on the mesh; another claimant may win it. Both are zero if unset.
	MeshKey  stmt.Key
	Address4 netip.Addr
	// Twin is the multiaddr of another host that runs with this node's key, or "?" if its address
	// is unknown. It is empty if no twin is known. The Replica of the host that continues fills it.
	Twin string
	// Epoch (the boot epoch) and Seq are the version of the register. The Replica fills them.
	Epoch, Seq uint64

	run runInfo
}

// Claim is a node's statement that it runs one slot of an instance. It is a register that only Node
// may write, and at most MaxClaim bytes when encoded.
type Claim struct {
	Node     stmt.Key
	Instance string
	// Owner is the instance's owner. A claim with the wrong owner does not count. SetClaims fills
	// it if it is zero.
	Owner      stmt.Key
	Slot       int    // 0…MaxReplicas-1
	Generation uint64 // fencing: of two claims the higher (Generation, Node) wins
	Phase      ClaimPhase
	Ready      bool
	Reason     string // one line for display; at most 256 bytes are published
	Pack       string // CID of the pack that the node runs or fetches
	Address    string
	Address6   string
	MeshKey    string
	SSHHostKey string // "ssh-ed25519 AAAA…", generated in the guest
	Endpoint   string
	Accel      string
	// SpecGeneration is the Spec.Generation this claim has acted on.
	SpecGeneration uint64
	StartedAt      int64 // Unix seconds, 0 = not yet
	ReadyAt        int64 // Unix seconds, 0 = not yet
	// Epoch (the boot epoch) and Seq are the version of the register. The Replica fills them.
	Epoch, Seq uint64
}

// Base is a publisher's name for a base.
type Base struct {
	Publisher stmt.Key
	Name, CID string
	Epoch     uint64
	Seq       uint64
}

// DocID is the binary form of an instance ID.
type DocID [20]byte

var idEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// String returns the 32 characters that users see.
func (d DocID) String() string { return idEncoding.EncodeToString(d[:]) }

// UnmarshalCBOR accepts a byte string of exactly 20 bytes.
func (d *DocID) UnmarshalCBOR(b []byte) error {
	if len(b) != 21 || b[0] != 0x54 {
		return fmt.Errorf("%w: instance ID", ErrInvalid)
	}
	copy(d[:], b[1:])
	return nil
}

// ParseDocID is the inverse of [DocID.String]; errors wrap ErrInvalid.
func ParseDocID(s string) (DocID, error) {
	var d DocID
	if len(s) != idEncoding.EncodedLen(len(d)) {
		return d, fmt.Errorf("%w: instance ID %q", ErrInvalid, s)
	}
	b, err := idEncoding.DecodeString(s)
	if err != nil {
		return d, fmt.Errorf("%w: instance ID %q", ErrInvalid, s)
	}
	return DocID(b), nil
}

// InstanceID returns the ID of the counter-th instance that device creates for owner: the first 20
// bytes of SHA-256 over a tag, the two keys and the counter. Every spec statement names its device
// and counter, so anyone can check in O(1) whose instance it changes.
func InstanceID(owner, device stmt.Key, counter uint64) DocID {
	h := sha256.New()
	h.Write([]byte("formation/instance/1\x00"))
	h.Write(owner[:])
	h.Write(device[:])
	h.Write(binary.BigEndian.AppendUint64(nil, counter))
	return DocID(h.Sum(nil)[:20])
}
