// Package api is the HTTP API of formd: its JSON types, its handler and its client. The same
// handler serves the unix socket and libp2p streams of protocol Proto.
//
// Guarantees: reads show only public, signed state. Writes carry statements that were signed
// elsewhere, so the API cannot forge anything. A request has at most MaxBody bytes. Every error is a
// Problem that carries the exit code for the command line.
//
// Not guaranteed: a read shows this node's state, which may not be the newest in the swarm. An
// accepted statement may not have reached another node yet.
//
// The transport identifies the caller; a header never does. See Caller.
package api

import (
	"encoding/json"
	"net/netip"
	"time"

	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/idle"
)

const (
	// Proto is the bare libp2p protocol name the API is served on.
	Proto = "api/1"
	// ProtoPublic carries traffic from an ingress to a guest's public port (PublicRequest first).
	ProtoPublic = "public/1"
	// ProtoProxy carries raw bytes to a guest's TCP port (ProxyRequest first).
	ProtoProxy = "proxy/1"
	// ProtoExec carries a command's standard streams (ExecRequest first).
	ProtoExec = "exec/1"
	// ProtoVolumes carries the disk of a checkpoint (VolumesRequest first).
	ProtoVolumes = "volumes/1"
	// MaxBody limits a request body, in bytes. A response that is not streamed may be 64 times as large.
	MaxBody = 1 << 20
)

// Values of Instance.Status, as `form status` prints them.
const (
	StatusPending = "PENDING"
	StatusSuccess = "SUCCESS"
	StatusFailure = "FAILURE"
)

// Instance is an instance as a user sees it. Its top-level fields are the stable contract of
// `--json`. Spec adds the owner's settings.
type Instance struct {
	ID         string      `json:"id"`
	Name       string      `json:"name"`
	Owner      stmt.Key    `json:"owner"`
	Pack       string      `json:"pack"`
	Generation uint64      `json:"generation"`
	Status     string      `json:"status"` // PENDING, SUCCESS or FAILURE
	Reason     string      `json:"reason"`
	Code       codes.Code  `json:"code"` // of the cause that Reason names; never empty
	Desired    Desired     `json:"desired"`
	Replicas   []Replica   `json:"replicas"` // sorted by slot, then node; never null
	Public     []PublicURL `json:"public"`   // never null
	Spec       Spec        `json:"spec"`
	Omitted    []Omitted   `json:"omitted,omitempty"` // only when one instance is requested; newest last
	// Protection has an entry for each slot that has copies or should have them.
	Protection []Protection `json:"protection,omitempty"`
	Moves      []Move       `json:"moves,omitempty"`
	// HandedOver is true if Spec.Leaving has nodes, and the instance needs none of them any more.
	HandedOver bool `json:"handed_over,omitempty"`
	// StrandedOn has the nodes for whose data a replica waits, and that were removed or have lost their vouch.
	StrandedOn []stmt.Key `json:"stranded_on,omitempty"`
	// Confidential is true if the instance has a grant. Simulated is true if that grant accepts simulated
	// processors: the instance is then UNPROTECTED.
	Confidential bool `json:"confidential,omitempty"`
	Simulated    bool `json:"simulated,omitempty"`
	// OwnCertificates are those that the owner has given its domains, by host.
	OwnCertificates map[string]OwnCertificate `json:"own_certificates,omitempty"`
	// Expired means that it is stopped because its lifetime has ended.
	Expired bool `json:"expired,omitempty"`
	// FencePending means that a VM on the answering node does not have Spec.Fence yet.
	FencePending bool `json:"fence_pending,omitempty"`
	// NewerKernel is the version in a base of the network, if a replica has an older kernel.
	NewerKernel string `json:"newer_kernel,omitempty"`
	// Only the client sets Locked, if it knows that the replicas run a pack that shuts the owner out.
	Locked bool `json:"locked,omitempty"`
	// Only the client sets these, if Name is that of a compose service in the instance RunsIn.
	Service string `json:"service,omitempty"`
	RunsIn  string `json:"runs_in,omitempty"`
}

// PublicURL is an https, http, tcp or udp URL of an instance, derived from ingress node records.
type PublicURL struct {
	URL       string     `json:"url"`
	Nodes     []stmt.Key `json:"nodes"`     // the nodes that serve it
	Addresses []string   `json:"addresses"` // the known addresses of Nodes; never null
	// Silent are those of Nodes that do not answer.
	Silent []stmt.Key `json:"silent_nodes,omitempty"`
	// Own is true for an own domain. It works only once its DNS records exist.
	Own bool `json:"own,omitempty"`
}

// Omitted is a change to an instance that has no effect, because a later epoch of the instance's
// document began without it.
type Omitted struct {
	ID       string    `json:"id"`
	Author   stmt.Key  `json:"author"`
	Epoch    uint64    `json:"epoch"`
	SignedAt time.Time `json:"signed_at"`
	FoundAt  time.Time `json:"found_at"`
	Keys     []string  `json:"keys"` // the fields that it set
}

// Desired is the number of replicas and the phase that the owner requested.
type Desired struct {
	Replicas int    `json:"replicas"`
	Phase    string `json:"phase"` // running or stopped
}

// Spec holds the owner's other settings. Sizes are in bytes.
type Spec struct {
	Restart       uint64            `json:"restart"`
	VCPU          int               `json:"vcpu"`
	MemoryBytes   uint64            `json:"memory_bytes"`
	BorrowedBytes uint64            `json:"borrowed_memory_bytes,omitempty"`
	DiskBytes     uint64            `json:"disk_bytes"`
	Env           map[string]string `json:"env,omitempty"`        // form's own marks, and the unsealed variables of a stored spec
	SealedEnv     map[string]string `json:"sealed_env,omitempty"` // see package variable
	SSHKeys       []string          `json:"ssh_keys,omitempty"`
	Expose        []string          `json:"expose,omitempty"`
	Private       bool              `json:"private,omitempty"`  // its pack's public ports are closed
	Networks      []string          `json:"networks,omitempty"` // see crdt/reach
	Labels        map[string]string `json:"labels,omitempty"`
	Region        string            `json:"region,omitempty"`
	Operators     []stmt.Key        `json:"operators,omitempty"`
	Partition     string            `json:"partition,omitempty"`
	Voters        []stmt.Key        `json:"voters,omitempty"` // the partition contract needs a majority of them
	GPU           string            `json:"gpu,omitempty"`
	Delegates     []stmt.Key        `json:"delegates,omitempty"` // other keys that may change the instance
	Replicate     string            `json:"replicate,omitempty"` // sync, strict, async or off; absent is like off
	Copies        int               `json:"copies,omitempty"`    // with the holder's; absent means the default
	Fence         fence.Fence       `json:"fence,omitzero"`
	Sleep         idle.Seconds      `json:"sleep_seconds,omitempty"`
	Paused        bool              `json:"paused,omitempty"`
	// AnyHost means that the owner has chosen not to name hosts in Operators. Leaving are former hosts
	// that may still hand over.
	AnyHost bool       `json:"any_host,omitempty"`
	Leaving []stmt.Key `json:"leaving,omitempty"`
	// Domains are the rules of the own domains, as in a Formfile's DOMAIN.
	Domains []string `json:"domains,omitempty"`
	// Restoring lists the slots that have an unfinished restore.
	Restoring []int `json:"restoring,omitempty"`
	// HeldFor lists the secrets that must be set before the app starts; "*" stands for unknown ones.
	HeldFor    []string       `json:"held_for,omitempty"`
	Backups    BackupSchedule `json:"backups,omitzero"`
	Jobs       []Job          `json:"jobs,omitempty"`
	JobsPaused bool           `json:"jobs_paused,omitempty"`
	// Frozen reports that two different statements were signed for one change. The spec then stays
	// as it was at the start of its epoch, until a change by the owner begins the next epoch.
	Frozen bool `json:"frozen,omitempty"`
}

// Replica is one node's claim on a slot. Values that are not known yet are null.
type Replica struct {
	Node       stmt.Key   `json:"node"`
	Slot       int        `json:"slot"`
	Phase      string     `json:"phase"`
	Ready      bool       `json:"ready"`
	Reason     string     `json:"reason"`
	Code       codes.Code `json:"code"`                // never empty
	ExitCode   int        `json:"exit_code,omitempty"` // of a crashed app, or 128 + its signal
	Pack       string     `json:"pack"`
	Generation uint64     `json:"generation"` // the spec generation that Phase, Ready and Reason refer to
	Address    *string    `json:"address"`
	Address6   *string    `json:"address6"`
	MeshKey    *string    `json:"mesh_key"`
	SSHHostKey *string    `json:"ssh_host_key"` // "ssh-ed25519 AAAA…", as the guest reports it
	Endpoint   *string    `json:"endpoint"`
	Accel      *string    `json:"accel"`            // kvm, tcg or fake
	Kernel     string     `json:"kernel,omitempty"` // the version of its Debian package
	Asleep     bool       `json:"asleep,omitempty"`
	WokenBy    string     `json:"woken_by,omitempty"` // for people
	StartedAt  *time.Time `json:"started_at"`
	ReadyAt    *time.Time `json:"ready_at"`
	// OnTrial is true until the replica has been ready with a release that nodes would undo. Undone
	// tells why it has returned to the previous release.
	OnTrial bool   `json:"on_trial,omitempty"`
	Undone  string `json:"undone,omitempty"`
	// UndoneCode is codes.Conflict if that is the reason in Undone. Otherwise it is empty.
	UndoneCode codes.Code `json:"undone_code,omitempty"`
	// CrashLoop is true if the app has failed at each of several starts, and was never ready.
	CrashLoop bool `json:"crash_loop,omitempty"`
	// DiskBytes is the size of its disk and volumes, if its owner has a quota of disk.
	DiskBytes uint64 `json:"disk_bytes,omitempty"`
	// Written is what its programs have left on its disk, outside its volumes. It is omitted while that is unknown.
	Written codes.Written `json:"written,omitempty"`
	// Live is the state of the replica's node according to the answering node's probes: alive,
	// suspect, dead or unknown. It is only a hint.
	Live string `json:"live"`
	// Replaces is the dead node that ran the replica before. StartedEmpty means that its files have stayed there.
	Replaces     stmt.Key `json:"replaces,omitzero"`
	StartedEmpty bool     `json:"started_empty,omitempty"`
	// Copies are those on other nodes; never null. Loss is what the replica would lose with its node.
	Copies []Copy     `json:"copies"`
	Loss   world.Loss `json:"loss"`
}

// Network names the swarm a node belongs to.
type Network struct {
	Name  string   `json:"name"`
	ID    string   `json:"id"`    // hex of the 32-byte network ID
	Short string   `json:"short"` // as in protocol IDs
	Root  stmt.Key `json:"root"`
	Open  bool     `json:"open"` // no root key: anyone is a member
	// Public means that the root key has published a ticket, so that anybody may be a member.
	Public bool `json:"public"`
	// AnyOwner means that the root key admits owners without a ticket, and so without a ticket's quota.
	AnyOwner bool `json:"any_owner,omitempty"`
	// Prefix4 is the IPv4 prefix of the mesh. Zone is the DNS suffix of its names.
	Prefix4 string `json:"prefix4"`
	Zone    string `json:"zone"`
}

// Settings returns the settings that are part of the network ID, leaving out an invalid prefix. The
// answering node may report an ID that does not match them.
func (n Network) Settings() stmt.Settings {
	s := stmt.Settings{Zone: n.Zone}
	if p, err := netip.ParsePrefix(n.Prefix4); err == nil {
		s.Prefix4 = p
	}
	return s
}

// NetworkID computes the ID from the name, the root key and the settings.
func (n Network) NetworkID() stmt.NetworkID { return n.Settings().NetworkID(n.Name, n.Root) }

// Self is GET /v1/node: the answering node.
type Self struct {
	Node     Node     `json:"node"`
	Network  Network  `json:"network"`
	HasRoot  bool     `json:"has_root"`          // holds the network's root key
	Accept   string   `json:"accept"`            // the setting accept in its textual form
	API      string   `json:"api"`               // unix:///path, empty over libp2p
	Web      string   `json:"web"`               // host:port or off
	Gateway  string   `json:"gateway,omitempty"` // host:port or off
	Metrics  string   `json:"metrics"`
	DataDir  string   `json:"data_dir"` // empty over libp2p
	Uptime   float64  `json:"uptime_seconds"`
	Warnings []string `json:"warnings"`
	Alone    string   `json:"alone,omitempty"` // why the node is not connected to its network, and what to do
	// LimitedKey is true if the request has named a limited key on the unix socket.
	LimitedKey bool `json:"limited_key,omitempty"`
}

// Health is GET /v1/health.
type Health struct {
	OK      bool   `json:"ok"`
	Version string `json:"version"`
	// Unwritable is true if the node cannot write to its disk, and so accepts no change.
	Unwritable bool `json:"unwritable,omitempty"`
}

// Peer is one open connection of the answering node.
type Peer struct {
	ID        string   `json:"id"`
	Addrs     []string `json:"addrs"`
	Latency   float64  `json:"latency_seconds"`
	Direct    bool     `json:"direct"`
	Transport string   `json:"transport"`
	Role      string   `json:"role"` // node, client or unknown
	Owner     string   `json:"owner,omitempty"`
}

// Pack is one Formpack or base in the answering node's store.
type Pack struct {
	CID      string    `json:"cid"`
	Kind     string    `json:"kind"` // pack or base
	Name     string    `json:"name"`
	Base     string    `json:"base,omitempty"`
	Users    []string  `json:"users,omitempty"` // logins of a complete pack, the default one first
	Image    string    `json:"image,omitempty"` // the container image that a complete pack is made of
	Size     int64     `json:"size_bytes"`
	Complete bool      `json:"complete"`
	Pinned   bool      `json:"pinned"`
	AddedAt  time.Time `json:"added_at,omitzero"`

	// IPFSRoot is set if the pack is published, and this node serves it to anybody. Kept then tells whether
	// the node keeps the pack even if no instance uses it.
	IPFSRoot string `json:"ipfs_root,omitempty"`
	Kept     bool   `json:"kept,omitempty"`
	// PackageRoots are the IPFS roots under which this node serves the pack with its kept packages.
	PackageRoots []string `json:"package_roots,omitempty"`
}

// FetchRequest asks a node to fetch a pack and its base.
type FetchRequest struct {
	// From are peer IDs to ask first. Over libp2p the caller is always asked too.
	From []string `json:"from,omitempty"`
	// Pin keeps the pack until it is removed by hand. Unix socket only.
	Pin bool `json:"pin,omitempty"`
	// Proof makes the pack private to the caller's owner; see packaccess.Proof. Nodes without
	// nodelabel.Hosts refuse it.
	Proof string `json:"proof,omitempty"`
	// Packages is an IPFS root of the pack. The node also fetches the kept packages that it lists.
	Packages string `json:"packages,omitempty"`
}

// FetchProgress is one progress event of a fetch. The last has Done set.
type FetchProgress struct {
	Stage string `json:"stage"` // root, base, image, done
	Bytes int64  `json:"bytes"` // verified so far, including reused bytes
	Total int64  `json:"total_bytes"`
	Moved int64  `json:"moved_bytes"` // transferred over the network
	Done  bool   `json:"done"`
}

// Holders lists the nodes that store a complete pack, according to their node records.
type Holders struct {
	CID   string     `json:"cid"`
	Nodes []stmt.Key `json:"nodes"`
	// Wanted is the number of nodes that should store the pack; 0 if no live spec uses it.
	Wanted int `json:"wanted"`
}

// Base is a base name that resolves to a CID.
type Base struct {
	Name      string   `json:"name"`
	CID       string   `json:"cid"`
	Publisher stmt.Key `json:"publisher"`
	Local     bool     `json:"local"`   // complete in the answering node's store
	Trusted   bool     `json:"trusted"` // the answering node trusts the publisher
}

// BaseRequest publishes a name for a base in the local store. Unix socket only.
type BaseRequest struct {
	Name string `json:"name"`
	CID  string `json:"cid"`
	// Path is a CAR file on the node's own disk to import first; optional.
	Path string `json:"path,omitempty"`
}

// InviteRequest asks for a ticket, over the unix socket only. A node without the root key can only
// pass on the invite that it joined with, and refuses a request for a narrower one. An open network
// has no invites and accepts none of these options.
type InviteRequest struct {
	Roles   []string `json:"roles,omitempty"`       // node, operator, owner; default: owner, and with Public or Operators also node
	Seconds int64    `json:"ttl_seconds,omitempty"` // 0 means a day, or the invite's remaining time
	Quota   Quota    `json:"quota,omitzero"`        // for each owner that it admits
	// Operators become the operators of each node that joins with the ticket.
	Operators []stmt.Key `json:"operators,omitempty"`
	// Public makes the network public, and asks for a ticket to publish, which lasts 30 days by default.
	// Only such a ticket has a Budget for each member and a Limit of admissions; 0 means the default.
	Public bool   `json:"public,omitempty"`
	Budget uint64 `json:"budget_bytes,omitempty"`
	Limit  int    `json:"max_members,omitempty"`
}

// Quota limits what one owner may run. A zero field means no limit.
type Quota struct {
	Instances int    `json:"instances,omitempty"`
	Replicas  int    `json:"replicas,omitempty"` // this and the following are totals over all instances
	CPUs      int    `json:"cpus,omitempty"`
	Memory    uint64 `json:"memory,omitempty"` // bytes
	Disk      uint64 `json:"disk,omitempty"`   // bytes
}

// Invite is a ticket.
type Invite struct {
	Ticket  string    `json:"ticket"`
	Expires time.Time `json:"expires,omitzero"` // absent if it never expires (an open network)
	// Only a public ticket has the other fields. ServedAt lists the domains at which the node serves it.
	Budget   uint64   `json:"budget_bytes,omitempty"`
	Limit    int      `json:"max_members,omitempty"`
	ServedAt []string `json:"served_at,omitempty"`
}

// SubmitRequest carries raw signed statements, at most MaxBody bytes in total. The node checks each
// one separately and applies them in order.
type SubmitRequest struct {
	Statements [][]byte `json:"statements"` // base64 in JSON
}

// SubmitResponse lists the IDs of the accepted statements, in order.
type SubmitResponse struct {
	IDs []string `json:"ids"`
}

// Statements is GET /v1/owners/{key}/statements, …/mesh and an instance's claims.
type Statements struct {
	Owner      stmt.Key `json:"owner"`
	Statements [][]byte `json:"statements"`
	Budget     uint64   `json:"budget_bytes,omitempty"` // the owner's, if it has one; only with its own statements
}

// Secret describes a secret of an instance. The API never returns its value.
type Secret struct {
	Name  string     `json:"name"`
	SetAt time.Time  `json:"set_at"` // by its owner's clock
	Env   bool       `json:"env"`    // the entrypoint also gets it as a variable
	Nodes []stmt.Key `json:"nodes"`  // it is encrypted to these nodes and to its owner
}

// Status is GET /v1/status: a summary of the swarm as this node sees it.
type Status struct {
	Version    string         `json:"version"`
	Network    Network        `json:"network"`
	Self       stmt.Key       `json:"self"`
	Nodes      int            `json:"nodes"`
	NodesAlive int            `json:"nodes_alive"`
	Peers      int            `json:"peers"`
	Instances  map[string]int `json:"instances"` // by status
	Replicas   map[string]int `json:"replicas"`  // by phase
	Local      int            `json:"local_vms"`
	Capacity   Capacity       `json:"capacity"`
}

// Capacity is a node's total and free resources, in cores and bytes.
type Capacity struct {
	CPUs       int    `json:"cpus"`
	Memory     uint64 `json:"memory_bytes"`
	Disk       uint64 `json:"disk_bytes"`
	FreeCPUs   int    `json:"free_cpus"`
	FreeMemory uint64 `json:"free_memory_bytes"`
	FreeDisk   uint64 `json:"free_disk_bytes"`
}

// Check is one line of GET /v1/doctor.
type Check struct {
	Name   string `json:"name"`
	State  string `json:"state"` // ok, warn or fail
	Detail string `json:"detail"`
	Fix    string `json:"fix,omitempty"` // what to run or change
}

// Explain gives the reasons for the placement of each slot of an instance.
type Explain struct {
	ID       string        `json:"id"`
	Name     string        `json:"name"`
	Status   string        `json:"status"`
	Reason   string        `json:"reason"`
	Code     codes.Code    `json:"code"`
	Eligible []ExplainNode `json:"eligible"`
	Excluded []ExplainNode `json:"excluded"` // with the reason
	Slots    []ExplainSlot `json:"slots"`
	Budget   ExplainBudget `json:"budget"` // of the answering node
}

// ExplainBudget shows the answering node's recent takeovers and moves, and their limits.
type ExplainBudget struct {
	Takeovers      int   `json:"takeovers"` // in the last minute
	MaxTakeovers   int   `json:"takeovers_most"`
	RepairBytes    int64 `json:"repair_bytes"` // in the last minute
	MaxRepairBytes int64 `json:"repair_bytes_most"`
	Moves          int   `json:"moves"` // in the last window
	MaxMoves       int   `json:"moves_most"`
	Window         int64 `json:"window_seconds"` // how long another node must be preferred before a move; negative disables moves
}

// ExplainNode is one node's part in a placement.
type ExplainNode struct {
	Node   stmt.Key `json:"node"`
	Live   string   `json:"live"`
	Domain string   `json:"domain"` // its failure domain; empty if it shares none
	Weight uint64   `json:"weight"` // its share in the ranking
	Reason string   `json:"reason,omitempty"`
}

// ExplainSlot holds the ranking of one slot, best node first, and the claims on the slot.
type ExplainSlot struct {
	Slot   int        `json:"slot"`
	Holder *stmt.Key  `json:"keeper"` // the node that holds the slot
	Rank   []stmt.Key `json:"rank"`
	// Due is the number of seconds until the answering node acts on the slot if nothing changes. It
	// is null if no action is pending.
	Due    *int64    `json:"due_seconds"`
	Why    []string  `json:"why"` // lines for people
	Claims []Replica `json:"claims"`
}

// Event is one change an owner may watch. Kind is one of instance.created,
// instance.changed, instance.deleted, replica.phase, replica.gone, status.changed.
type Event struct {
	Time     time.Time  `json:"time"`
	Kind     string     `json:"kind"`
	Instance string     `json:"instance,omitempty"`
	Node     string     `json:"node,omitempty"`
	Slot     int        `json:"slot"`
	Phase    string     `json:"phase,omitempty"`
	Detail   string     `json:"detail,omitempty"`
	Code     codes.Code `json:"code,omitempty"` // of a replica's reason in Detail
}

// NodeOperator names the operator that the root key assigns a node to.
type NodeOperator struct {
	Operator stmt.Key `json:"operator"` // zero removes the assignment
}

// ForgetRequest is the optional body of POST /v1/nodes/{key}/forget.
type ForgetRequest struct {
	DropBases bool `json:"drop_bases,omitempty"` // also withdraw the base names that the node published
	Leave     bool `json:"leave,omitempty"`      // the answering node removes itself, without the root key
}

// Forgotten names a node that was removed from the network.
type Forgotten struct {
	Node stmt.Key `json:"node"`
}

// DrainRequest is POST /v1/node/drain. Unix socket only.
type DrainRequest struct {
	Draining bool `json:"draining"`
}

// UnmarshalJSON gives a stored change of phase that has no code the one that its text implies.
func (e *Event) UnmarshalJSON(text []byte) error {
	type plain Event
	if err := json.Unmarshal(text, (*plain)(e)); err != nil {
		return err
	}
	if e.Kind == "replica.phase" {
		e.Code = e.Code.Or(e.Detail)
	}
	return nil
}
