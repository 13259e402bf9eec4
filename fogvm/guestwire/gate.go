package guestwire

import (
	"context"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// In a confidential guest, only the process of package gate talks to the host. The agent runs behind the
// gate, and takes the gate for its host.

const (
	// GateProcessName is the gate's process name. The @ keeps systemd from killing it at shutdown.
	GateProcessName = "@form-gate"
	// GateSocket is where each agent connects to the gate. Both ends check that the other is root.
	GateSocket = "@formation/gate"
	// GateEndSocket is where process 1 connects just before it ends the VM. The gate then sends its last
	// status, and closes the connection.
	GateEndSocket = "@formation/gate-end"
	// MappedPrefix and a disk's serial form the name of the device that the gate has mapped for that disk.
	MappedPrefix = "formation-"
)

// GateOrder is the gate's only message to process 1: the disks are mapped. Process 1 answers with a GateResult.
type GateOrder struct {
	Init string `json:"init"` // as Config.Init
}

// GateResult tells the gate whether process 1 has entered the root file system.
type GateResult struct {
	Failure string `json:"failure,omitempty"` // the host reads it, so it names no file
}

// GateHandler is all that the host of a confidential guest can ask for. Its methods are called concurrently.
// The first four must not block.
type GateHandler interface {
	SetTime(time.Time)
	Power(Power)
	Locate([]Location)
	// SuggestHome gets MeshConfig.Home and HomeAddress, which the host could also put into its claim.
	SuggestHome(node stmt.Key, address string)
	// SyncDisks serves SyncVolumesCommand.
	SyncDisks() error

	ServeMesh(context.Context, net.Conn)
	ServeCustody(context.Context, net.Conn)
	ServeOwner(context.Context, net.Conn)
}

// ServeGate is a confidential guest's half of the channel. It sends info and each status, and returns when
// rw ends, or with nil when ctx does. It does not wait for the streams that h still serves.
func ServeGate(ctx context.Context, rw io.ReadWriteCloser, info Info, statuses <-chan Status, h GateHandler) error {
	return ServeSession(ctx, rw, info, statuses, gateFront{h}, new(sync.WaitGroup))
}

// gateFront lists what is allowed, so a new message of the protocol is refused until somebody adds it here.
type gateFront struct{ GateHandler }

func (f gateFront) HandleControl(m Control) {
	switch {
	case m.Time != 0:
		f.SetTime(time.Unix(0, m.Time))
	case m.Power != nil:
		f.Power(*m.Power)
	case m.Locate != nil:
		f.Locate(*m.Locate)
	case m.Config != nil && m.Config.Mesh != nil:
		f.SuggestHome(m.Config.Mesh.Home, m.Config.Mesh.HomeAddress)
	}
}

func (f gateFront) ServeExec(_ context.Context, req ExecRequest, stream net.Conn) {
	out := NewFrameWriter(stream) // if a write fails, the host is gone and needs no answer
	switch {
	case !slices.Equal(req.Argv, SyncVolumesCommand()):
		if req.Codes {
			_ = out.Send(FrameCode, []byte(codes.NotAllowed))
		}
		_ = out.Send(FrameError, []byte("a confidential guest runs no command for its host; use a current version of form"))
	case f.SyncDisks() != nil:
		_ = out.SendExit(1)
	default:
		_ = out.SendExit(0)
	}
}

func (gateFront) ServeLogs(context.Context, io.Writer) {}

// Teach sends the agent behind a gate statements for its mesh; see MeshLearner.
func (c *Conn) Teach(statements [][]byte) error {
	for part := range slices.Chunk(statements, MaxNews) {
		if err := c.sendMessage(Control{Statements: part}); err != nil {
			return err
		}
	}
	return nil
}
