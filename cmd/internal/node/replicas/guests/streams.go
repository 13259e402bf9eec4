package guests

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"path"
	"regexp"
	"slices"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/node/self/serving"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
)

// StreamVMs is the part of *vmhost.Manager that reaches guests.
type StreamVMs interface {
	Dial(ctx context.Context, id string, port int) (net.Conn, error)
	Exec(ctx context.Context, id string, req guestwire.ExecRequest, conn net.Conn) error
	OpenOwner(ctx context.Context, id string) (net.Conn, error)
	SendCheckpoint(ctx context.Context, id, name string, w io.Writer, size func(int64) error) error
	ReceiveCheckpoint(ctx context.Context, id, name, why string, r io.Reader) error
	ReceiveRestore(ctx context.Context, id, restore string, r io.Reader) error
	SendCheckpointWithDisk(ctx context.Context, id, name string, w io.Writer, sizes func(disk, volumes int64) error) error
	ReceiveRestoreWithDisk(ctx context.Context, id, restore string, to vmhost.DiskTarget, withVolumes bool, r io.Reader) error
	List() []vmspec.Status
}

// StreamsConfig has the dependencies of Streams.
type StreamsConfig struct {
	VMs    StreamVMs
	State  api.State
	Peers  serving.Streams
	OnUse  func(api.Use)
	Logger *slog.Logger
}

// Streams serves proxy, exec, owner and volumes streams.
type Streams struct{ cfg StreamsConfig }

// NewStreams registers no handler; the caller does.
func NewStreams(c StreamsConfig) *Streams { return &Streams{c} }

// HandleProxy serves api.ProtoProxy.
func (g *Streams) HandleProxy(ctx context.Context, from peer.ID, c net.Conn) {
	defer c.Close()
	var req api.ProxyRequest
	var inner net.Conn
	var caller api.Caller
	ok := g.cfg.Peers.AcceptRequest(from, c, &req, func() error {
		if req.Port < 1 || req.Port > 65535 {
			return api.Problemf(api.ExitUsage, "%d is not a TCP port", req.Port)
		}
		caller = g.cfg.Peers.Caller(from)
		use := api.Use{Caller: caller, Slot: req.Slot, Kind: api.UsePort, Action: fmt.Sprintf("connect to port %d of", req.Port)}
		if guestwire.IsSSHPort(req.Port) {
			use.Kind, use.Action = api.UseTerminal, "connect to the SSH server of"
		}
		id, err := g.authoriseVM(api.ProtoProxy, req.Instance, use)
		if err != nil {
			return err
		}
		if inner, err = g.cfg.VMs.Dial(ctx, id, req.Port); err != nil {
			return g.dialProblem(req, id, err)
		}
		return nil
	})
	if inner != nil {
		defer inner.Close()
	}
	if ok {
		ctx, cancel := api.WhileAllowed(ctx, api.ProtoProxy, caller, g.cfg.State, req.Instance)
		defer cancel()
		serving.Splice(ctx, c, inner)
	}
}

// dialProblem explains why a guest's port is unreachable, and what to do.
func (g *Streams) dialProblem(req api.ProxyRequest, vm string, err error) error {
	name := req.Instance
	if spec, ok := g.cfg.State.View().Instance(req.Instance); ok {
		name = spec.Name
	}
	port := fmt.Sprintf("port %d of %s/%d", req.Port, name, req.Slot)
	starting := slices.ContainsFunc(g.cfg.VMs.List(), func(s vmspec.Status) bool { return s.ID == vm && s.Phase == vmspec.Launching })
	closed := errors.Is(err, vmhost.ErrPortClosed)
	switch {
	case starting && (closed || errors.Is(err, vmhost.ErrNotRunning) || errors.Is(err, context.DeadlineExceeded)):
		return api.Problemf(api.ExitUnreachable, "%s is not open yet: the guest is starting; try again when \"form status %s\" prints SUCCESS", port, name)
	case closed:
		return api.Problemf(api.ExitUnreachable,
			"%s refused the connection: no program in the guest listens on 0.0.0.0:%d; start one that does, or choose another port", port, req.Port).
			WithCode(codes.PortClosed)
	}
	return api.Problemf(api.ExitUnreachable, "%s: %v", port, err)
}

// HandleExec serves api.ProtoExec.
func (g *Streams) HandleExec(ctx context.Context, from peer.ID, c net.Conn) {
	defer c.Close()
	var req api.ExecRequest
	var cmd guestwire.ExecRequest
	var id string
	ok := g.cfg.Peers.AcceptRequest(from, c, &req, func() (err error) {
		if err := json.Unmarshal(req.Exec, &cmd); err != nil {
			return api.Problemf(api.ExitUsage, "exec: %v", err)
		}
		if len(cmd.Argv) == 0 {
			return api.Problemf(api.ExitUsage, "exec: no command")
		}
		use := api.Use{Caller: g.cfg.Peers.Caller(from), Slot: req.Slot, Kind: api.UseExec, Action: "run " + programName(cmd.Argv[0]) + " in"}
		if cmd.TTY {
			use.Kind, use.Action = api.UseTerminal, "open a terminal with "+programName(cmd.Argv[0])+" in"
		}
		id, err = g.authoriseVM(api.ProtoExec, req.Instance, use)
		return err
	})
	if !ok {
		return
	}
	ctx, cancel := api.WhileAllowed(ctx, api.ProtoExec, g.cfg.Peers.Caller(from), g.cfg.State, req.Instance)
	defer cancel()
	if err := g.cfg.VMs.Exec(ctx, id, cmd, c); err != nil && ctx.Err() == nil {
		text := err.Error()
		// The write fails if the client is gone.
		_ = guestwire.WriteFrame(c, guestwire.FrameError, []byte(text[:min(len(text), 4<<10)]))
	}
}

var plainProgram = regexp.MustCompile(`^[\w./+-]{1,100}$`)

// programName names a command's program for an event. Arguments may contain secrets, and so may a
// whole command line that was passed as the program.
func programName(program string) string {
	if !plainProgram.MatchString(program) {
		return "a command"
	}
	return path.Base(program)
}

// authoriseVM returns the ID of a replica's VM if use.Caller may open a stream of proto to it. It
// records the use, but an ordinary connection to a port only if it is refused. Errors are Problems.
func (g *Streams) authoriseVM(proto, instance string, use api.Use) (string, error) {
	v := g.cfg.State.View()
	spec, ok := v.Instance(instance)
	if !ok {
		return "", api.Problemf(api.ExitNotFound, "no instance %s", instance)
	}
	use.Instance = spec
	if err := api.CheckStream(proto, use.Caller, v, &spec); err != nil {
		use.Refused = true
		g.cfg.OnUse(use)
		return "", err
	}
	if err := api.CheckPlainAccess(&spec); err != nil && (proto == api.ProtoProxy || proto == api.ProtoExec) {
		return "", err
	} else if err == nil && proto == api.ProtoOwner {
		return "", api.Problemf(api.ExitUsage, "%s is not confidential", spec.Name)
	}
	id := appspec.VMID(instance, use.Slot)
	if !slices.ContainsFunc(g.cfg.VMs.List(), func(s vmspec.Status) bool { return s.ID == id }) {
		return "", api.Problemf(api.ExitNotFound, "replica %d of %s does not run on this node", use.Slot, spec.Name)
	}
	if use.Kind != api.UsePort {
		g.cfg.OnUse(use)
	}
	return id, nil
}

// HandleOwner serves api.ProtoOwner.
func (g *Streams) HandleOwner(ctx context.Context, from peer.ID, c net.Conn) {
	defer c.Close()
	var req api.OwnerRequest
	var inner net.Conn
	caller := g.cfg.Peers.Caller(from)
	ok := g.cfg.Peers.AcceptRequest(from, c, &req, func() error {
		id, err := g.authoriseVM(api.ProtoOwner, req.Instance, api.Use{Caller: caller, Slot: req.Slot, Kind: api.UseStream, Action: "open an encrypted stream to"})
		if err != nil {
			return err
		}
		dial, cancel := context.WithTimeout(ctx, serving.HeaderTimeout)
		defer cancel()
		if inner, err = g.cfg.VMs.OpenOwner(dial, id); err != nil {
			return api.Problemf(api.ExitUnreachable, "cannot reach the guest of replica %d: %v", req.Slot, err)
		}
		return nil
	})
	if inner != nil {
		defer inner.Close()
	}
	if ok {
		ctx, cancel := api.WhileAllowed(ctx, api.ProtoOwner, caller, g.cfg.State, req.Instance)
		defer cancel()
		serving.Splice(ctx, c, inner)
	}
}

// HandleVolumes serves api.ProtoVolumes.
func (g *Streams) HandleVolumes(ctx context.Context, from peer.ID, c net.Conn) {
	defer c.Close()
	stop := context.AfterFunc(ctx, func() { c.Close() })
	defer stop()
	var req api.VolumesRequest
	var id string
	if !g.cfg.Peers.AcceptRequest(from, c, &req, func() (err error) {
		action := "download the checkpoint %.40q of"
		if req.Restore {
			action = "upload the data of the restore %.40q to"
		} else if req.Receive {
			action = "upload the checkpoint %.40q to"
		}
		use := api.Use{Caller: g.cfg.Peers.Caller(from), Slot: req.Slot, Kind: api.UseVolumes, Action: fmt.Sprintf(action, req.Checkpoint)}
		id, err = g.authoriseVM(api.ProtoVolumes, req.Instance, use)
		return err
	}) {
		return
	}
	ctx, cancel := api.WhileAllowed(ctx, api.ProtoVolumes, g.cfg.Peers.Caller(from), g.cfg.State, req.Instance)
	defer cancel()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	replied := false
	sendReply := func(r api.VolumesReply) error {
		replied = true
		return api.WriteHeader(c, r)
	}
	var err error
	switch {
	case req.Restore && req.Disk != nil:
		err = g.cfg.VMs.ReceiveRestoreWithDisk(ctx, id, req.Checkpoint, diskTarget(*req.Disk), !req.NoVolumes, c)
	case req.Restore:
		err = g.cfg.VMs.ReceiveRestore(ctx, id, req.Checkpoint, c)
	case req.Receive:
		err = g.cfg.VMs.ReceiveCheckpoint(ctx, id, req.Checkpoint, req.Why, c)
	case req.WithDisk:
		err = g.cfg.VMs.SendCheckpointWithDisk(ctx, id, req.Checkpoint, c, func(disk, volumes int64) error {
			return sendReply(api.VolumesReply{DiskSize: disk, Size: volumes})
		})
	default:
		err = g.cfg.VMs.SendCheckpoint(ctx, id, req.Checkpoint, c, func(size int64) error { return sendReply(api.VolumesReply{Size: size}) })
	}
	if err == nil && !replied {
		err = sendReply(api.VolumesReply{})
	}
	if err == nil {
		return
	}
	g.cfg.Logger.Info("cannot transfer volumes", "instance", id, "checkpoint", req.Checkpoint, "err", err)
	if !replied {
		problem := checkpointProblem(err)
		// The write fails if the other side is gone.
		_ = sendReply(api.VolumesReply{Error: problem.Error(), Exit: api.ExitCode(problem), Code: codes.Of(problem)})
	}
}
