package reconcile

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/lease/leasing"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// State is the shared state of the swarm. *statesync.Replica implements it.
type State interface {
	Watch(ctx context.Context) <-chan *crdt.View
	SetNode(ctx context.Context, n crdt.Node) error
	SetClaims(ctx context.Context, claims []crdt.Claim) error
	Synced(since time.Duration) <-chan struct{}
}

// Content gives access to the node's packs. *store.Store implements it.
type Content interface {
	Pack(ctx context.Context, c cid.Cid) (*rootnode.Root, error)
	Base(ctx context.Context, c cid.Cid) (*rootnode.Base, error)
	Path(e rootnode.Entry) (string, error)
	List(ctx context.Context) ([]store.Info, error)
}

// PackAccess is an optional part of Content.
type PackAccess interface {
	// CheckUse returns an error if a pack that is here must not run for an owner.
	CheckUse(ctx context.Context, owner stmt.Key, pack cid.Cid) error
}

// Keeper fetches packs and collects unused ones. *store.Store implements it.
type Keeper interface {
	Fetch(ctx context.Context, c cid.Cid, o store.FetchOptions) error
	GC(ctx context.Context, keep func() []cid.Cid) (freed int64, err error)
}

// VMs runs the VMs of this host. *vmhost.Manager implements it.
type VMs interface {
	Sync(ctx context.Context, desired []vmspec.VM) error
	List() []vmspec.Status
	Changed() <-chan struct{}
	Hold()
}

// Liveness reports which nodes this node has confirmed dead. *Prober implements it.
type Liveness interface {
	Dead() map[stmt.Key]time.Duration
	Changed() <-chan struct{}
	SetInterest(nodes []stmt.Key)
	// Sees reports whether a node has been heard from and is not confirmed dead.
	Sees(node stmt.Key) bool
}

// returnDetector is an optional part of Liveness.
type returnDetector interface {
	// Returned reports whether a node that was confirmed dead has just answered again.
	Returned(node stmt.Key) bool
}

var _ returnDetector = (*Prober)(nil)

// Leaser acquires the leases of leased instances. *Leases implements it.
type Leaser interface {
	Want(leases []leasing.Lease)
	Status() map[string]leasing.Status
	Changed() <-chan struct{}
}

type noLeases struct{}

func (noLeases) Want([]leasing.Lease)              {}
func (noLeases) Status() map[string]leasing.Status { return nil }
func (noLeases) Changed() <-chan struct{}          { return nil }

// Config configures a Reconciler. The fields of the first group are required.
type Config struct {
	Self     stmt.Key
	State    State
	View     func() *crdt.View // returns the current view of State
	Content  Content
	Keeper   Keeper
	VMs      VMs
	Liveness Liveness
	Dir      string // stores the drain flag and the VM definitions

	// These are methods of *vmhost.Manager. nil means the method of VMs, if it has one.
	SetDeletedFunc func(gone func(id, owner string) bool) // without it, the disks of deleted instances stay
	AsideDisks     func() []vmhost.AsideDisk              // without it, the packs of set-aside disks are collected
	SetStandbyVMs  func(vms []vmspec.VM)                  // without it, no takeover is prepared

	// These are methods of *vmhost.Manager too, and may be nil.
	CheckpointPacks     func() ([]string, error)                // may add other packs to keep; without it, those of checkpoints are collected
	RenameOutdatedDisks func(func(vmhost.AsideDisk) bool) error // without it, a takeover may reuse an outdated disk
	CutStopShort        func(context.Context, string) error     // without it, a VM that may no longer run here has its whole stop timeout
	Accel               func() (name, warning string)           // without it, Node.Accel never changes
	MemoryShortage      func() vmhost.Shortage                  // without it, a shortage changes no placement

	// StartsBeside is true if VMs knows vmhost.VM.Next, and two VMs of a replica do not conflict.
	StartsBeside bool

	// OpenExec starts a command in a guest. Without it, an SSH host key that only a stored disk has
	// ends with that disk.
	OpenExec func(ctx context.Context, id string, req guestwire.ExecRequest) (net.Conn, error)
	// Streams lets SSH host keys follow their replicas to other nodes. It may be nil.
	Streams Streams

	// Leases lets leased instances run. Without it they wait forever.
	Leases Leaser

	// Confidential lets confidential instances run here. It may be nil.
	Confidential *Confidential

	// Copies lets instances with copies run here. Without it, the node lacks nodelabel.Copies.
	Copies Copier

	// YieldedToTwin is closed when this node yields to a twin, another host with its key. The Reconciler
	// then stops planning and leaves the VMs as they are. It may be nil.
	YieldedToTwin <-chan struct{}

	// Removed is closed when this node is removed from its network. The Reconciler then stops
	// planning and shuts the VMs down; their disks stay. It may be nil.
	Removed <-chan struct{}
	// Unserve, if not nil, is called after Removed is closed and before the VMs are shut down. It
	// returns when no traffic reaches the VMs any more, or when ctx ends.
	Unserve func(ctx context.Context)
	// NeverAdmitted reports whether peers refuse this node and none has ever admitted it. The Reconciler
	// plans nothing while that is so. It may be nil.
	NeverAdmitted func() bool

	// Loaded is the state that an earlier run left, or nil.
	Loaded *crdt.View

	// Node is the node record to publish. The Reconciler fills in Addrs, Holds and Draining.
	Node  crdt.Node
	Addrs func() []string

	// Disk, if not nil, returns the bytes of disk that the node offers now, in place of
	// Node.Total.Disk. The node never offers less than its replicas have reserved.
	Disk func() uint64
	// Writes reports whether this node can write to its disk. nil means that it can.
	Writes func() bool

	// Mesh returns the node's own public key on the mesh, and the IPv4 address that it claims
	// there. If it is nil, the node record has neither.
	Mesh func() (key stmt.Key, address netip.Addr)

	// GuestMesh, if not nil, makes the guests peers on the mesh.
	GuestMesh *GuestMesh

	// Vault provides the secrets of instances. Without it, instances with secrets wait.
	Vault *SecretStore
	// HideReason returns the text that a claim may have for the reason of a VM. If it is nil, claims have the reason.
	HideReason func(instance string, why codes.Why, text string) string
	// Variables opens sealed variables. Without it, the VMs of instances that have any fail.
	Variables Variables

	// Accepts reports whether an owner's instances may run here. nil accepts all owners. Call Kick
	// when its answer changes.
	Accepts func(owner stmt.Key) bool
	// Operators returns the current value of Node.Operators. It may be nil.
	Operators func() []byte
	// Refuses is plan.Input.Refuses. Call Kick when its answer changes.
	Refuses func(s *appspec.Spec) (reason string, refused bool)
	// Labels, if not nil, returns further labels for the node record, such as those of plan.Terms.
	Labels func() map[string]string
	// AcceptLabel returns the value of nodelabel.Accept for the node record. nil omits the label.
	AcceptLabel   func() string
	TakeoverDelay time.Duration        // 0: plan.DefaultTakeoverDelay
	Hysteresis    time.Duration        // 0: plan.DefaultHysteresis; negative: no moves
	Now           func() time.Duration // since boot; nil: boottime.Now
	// Woke, if not nil, is called after the host has slept, before State is asked to synchronise.
	// It must not block.
	Woke func()
	// Synchronised, if not nil, gets the state after each synchronisation, before the node acts on it.
	// It must not block.
	Synchronised func(*crdt.View)
	// Decided, if not nil, is called once for each decision, after its claims are published. It
	// must not block.
	Decided func(plan.Decision, Replica)
	// CutOff, if not nil, reports whether other nodes exist and none is connected. It affects only
	// the log.
	CutOff func() bool
	Logger *slog.Logger
}

// Fetching is the number of packs that are fetched at once. The store shares the bandwidth among
// them.
const Fetching = 2
