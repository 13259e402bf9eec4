package copies

import (
	"context"
	"io"
	"log/slog"
	"net"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/fogvm/copies/livemove"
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
	// RetireCopy is RemoveCopy with keep for a replica that goes on with another node's copy.
	RetireCopy(id string) error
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
	// IsDead reports whether a node has been silent for so long that nobody need wait for it, or is absent; see SetAbsent.
	IsDead func(stmt.Key) bool
	// Admit returns a replica's owner, or an error if from may not ask this node about the replica.
	// withCopy means that from asks this node to keep a new copy.
	Admit func(id string, from stmt.Key, withCopy bool) (owner string, err error)

	VMs   livemove.Host // nil: no VM moves with its memory
	FS    disklog.FS    // for Dir; nil: disklog.OS
	Speed int64         // bytes per second for all catching up together; 0: no limit
	// MostBytes returns how large a standby's copy may grow now. nil: no limit.
	MostBytes func(id string) int64
	// CheckpointsTouched returns a channel that closes when Host.CheckpointsStamp may have changed. If it is nil, a
	// resting holder keeps polling.
	CheckpointsTouched func(id string) <-chan struct{}
	// OnDiskError is called while the disk fails to read or store the data of a running VM. It may be nil.
	OnDiskError func()
	OnEvent     func(Event) // must not block
	Logger      *slog.Logger
}
