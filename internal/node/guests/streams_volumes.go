package guests

import (
	"context"
	"fmt"
	"net"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/internal/protocol/api"
)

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
