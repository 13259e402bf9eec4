package copies

import (
	"context"
	"io"
	"log/slog"
	"net"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	rules "github.com/formthefog/formation/internal/copyrules"
	"github.com/formthefog/formation/internal/disklog"
	"github.com/formthefog/formation/internal/livemove"
)

// Proto is the protocol of this package's streams, without the network's prefix.
const Proto = "copies/1"

// Host has the files and the VMs of this node. An id is that of a replica's VM.
type Host interface {
	// CopyFiles returns where a copy's files are now. It fails while a VM uses them. toFollow means
	// that a stream is about to write to them.
	CopyFiles(id, owner string, toFollow bool) (disklog.Files, error)
	// RemoveCopy ends the copying. It deletes the disks and checkpoints, unless keep is true.
	RemoveCopy(id string, keep bool) error
	// SaveCopy keeps the content of the disks, if there are any, as a checkpoint.
	SaveCopy(ctx context.Context, id, why string) error
	// RunningLog returns the log of a running VM, or nil if there is none. An error means: unknown.
	RunningLog(ctx context.Context, id string) (disklog.Control, error)
	// KillVM ends a VM at once, and returns when it is gone.
	KillVM(ctx context.Context, id string) error
	// WakeVM makes the host call Borrow again, if it waits for the disks.
	WakeVM(id string)
	// SendCheckpoints makes the checkpoints of the host that calls ReceiveCheckpoints equal to this
	// host's. CheckpointsStamp changes when those do.
	SendCheckpoints(ctx context.Context, id string, conn io.ReadWriter, speed int64) error
	ReceiveCheckpoints(ctx context.Context, id string, conn io.ReadWriter) error
	CheckpointsStamp(id string) (string, error)
}

// Config configures a Service. The fields of the first group are required.
type Config struct {
	Self stmt.Key
	Dir  string // stores the votes
	Host Host
	// Dial opens a stream of Proto, which the other node passes to its Service.Serve.
	Dial func(ctx context.Context, to stmt.Key) (net.Conn, error)
	// IsDead reports whether a node has been silent for so long that nobody need wait for it.
	IsDead func(stmt.Key) bool
	// Admit returns a replica's owner, or an error if from may not ask this node about the replica.
	// withCopy means that from asks this node to keep a new copy.
	Admit func(id string, from stmt.Key, withCopy bool) (owner string, err error)

	VMs     livemove.Host // nil: no VM moves with its memory
	FS      disklog.FS    // for Dir; nil: disklog.OS
	Speed   int64         // bytes per second for all catching up together; 0: no limit
	OnEvent func(Event)   // must not block
	Logger  *slog.Logger
}

// Want is the plan's wish for one replica. A member without a Want keeps voting and keeps its copy,
// until its holder no longer needs it.
type Want struct {
	ID, Owner string
	Mode      rules.Mode
	// Off shrinks the record to the holder alone, and then ends the copying.
	Off bool
	// Hold keeps this node the holder, or makes it try a takeover until one succeeds.
	Hold bool
	// Found lets a node that is no member begin the first record, with its disks as they are. It is
	// right only if no node has a part in the replica's data.
	Found    bool
	Override rules.Override
	// Standbys are the wanted standbys. Another standby leaves the record once all of these are in it.
	Standbys []stmt.Key
	// Voters are the wanted voters, with this node. If it is empty, the voters and standbys stay.
	Voters []stmt.Key
	// HandTo may take over as soon as the VM has stopped. The VM cannot start meanwhile.
	HandTo stmt.Key
	// MoveTo gets the running VM with its memory; see Status.Move. That node needs MoveFrom, which names
	// this one, and its Host must be ready to run the VM.
	MoveTo, MoveFrom stmt.Key
	// Known are nodes that have a part in the data, and so can tell a takeover about the record.
	Known []stmt.Key
	// Origin names the data that counts, if two nodes have each begun a first record. 0: any.
	Origin uint64
	// Deleted ends this node's part, and leaves its files to the Host.
	Deleted bool
}

// Status describes this node's part in one replica's data.
type Status struct {
	Owner  string
	Record rules.Record // the newest that this node knows
	// Holds is true if this node is the holder, and may run the VM.
	Holds bool
	// Safe is true if any takeover would find what the holder's disks had at the VM's last start or stop.
	Safe bool
	// Released is true if the node of Want.HandTo may take over now.
	Released bool
	// Move tells how a Want.MoveTo has ended. MovesLive is false if the node has no Config.VMs.
	Move      Move
	MovesLive bool
	// HasCopy is true if this node has or receives a copy, Whole if that copy is usable, and Listed if
	// Record also names it.
	HasCopy, Whole, Listed bool
	// InStepAt is when this node, as a standby, last had its holder's writes.
	InStepAt time.Time

	// Waits tells why Want.Hold is not achieved, or why a holder cannot change its record. Missing are
	// the nodes that must answer. NeedsOwner is true if only an override can help as long as they do not.
	Waits      string
	Missing    []stmt.Key
	NeedsOwner bool

	Peers []Peer // of a holder, by node
}

// Peer is a standby, or a node that is to become one.
type Peer struct {
	Node        stmt.Key
	State       PeerState
	BehindBytes uint64
	InStepAt    time.Time // zero: never, as far as this holder knows
	Problem     string
}

// PeerState is how far a Peer's copy is.
type PeerState string

// The states of a Peer.
const (
	InStep     PeerState = "in-step"     // the record lists it
	CatchingUp PeerState = "catching-up" // it receives what it lacks
	Behind     PeerState = "behind"      // it receives nothing
	Lost       PeerState = "lost"        // its node is dead
)

// Event is a change that people may want to know of.
type Event struct {
	ID   string
	Kind EventKind
	Node stmt.Key // the standby, or the other holder; zero: none
	Text string
}

// EventKind is the type of an Event.
type EventKind string

// The kinds of events.
const (
	StandbyInStep  EventKind = "standby-in-step"
	StandbyDropped EventKind = "standby-dropped"
	TookOver       EventKind = "took-over"
	Deposed        EventKind = "deposed"
	Repaired       EventKind = "repaired"
	CopySaved      EventKind = "copy-saved"
	CopyRemoved    EventKind = "copy-removed"
)
