package guest

import (
	"context"
	"io"
	"net"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// Mesh makes the guest a peer on the mesh. Its methods are called concurrently, even before Start.
type Mesh interface {
	// Start joins the mesh, returns the public key at once, and keeps working until ctx ends. It
	// calls problem whenever the current problem changes; "" means that there is none any more.
	Start(ctx context.Context, cfg guestwire.Config, problem func(string)) (key string, err error)
	// Locate replaces the known locations of peers.
	Locate(where []guestwire.Location)
	// Hear reads updates from stream until ctx or the stream ends.
	Hear(ctx context.Context, stream net.Conn) error
}

// MeshWaiter is a Mesh that can wait until it is usable.
type MeshWaiter interface {
	// Await returns when names resolve and the peers of the guest's project are connected. After a
	// timeout, it returns an error that names the missing part.
	Await(ctx context.Context) error
}

// MeshLearner is the Mesh of a confidential guest.
type MeshLearner interface {
	// Learn adds statements that the guest's gate has verified, so that the host cannot show the mesh
	// older ones. They belong to no round. It may be called before Start.
	Learn(statements [][]byte)
	// LogRefusals makes the mesh name the owner's instances that it refuses as peers. It precedes Start.
	LogRefusals(log io.Writer)
}

// MeshMover is a Mesh that follows its VM in a live move.
type MeshMover interface {
	// LeaveNode says that another node runs the guest now. The guest keeps its addresses, names and
	// peers until that node has claimed the slot.
	LeaveNode()
	// JoinNode names that node. It must not wait for the disk.
	JoinNode(cfg guestwire.MeshConfig)
}
