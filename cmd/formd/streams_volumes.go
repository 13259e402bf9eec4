package main

import (
	"context"
	"fmt"
	"net"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/internal/protocol/api"
)

// handleVolumes serves api.ProtoVolumes.
func (g *guestStreams) handleVolumes(ctx context.Context, from peer.ID, c net.Conn) {
	defer c.Close()
	stop := context.AfterFunc(ctx, func() { c.Close() })
	defer stop()
	var req api.VolumesRequest
	var id string
	if !g.acceptStream(from, c, &req, func() (err error) {
		action := "download the checkpoint %.40q of"
		if req.Restore {
			action = "upload the data of the restore %.40q to"
		} else if req.Receive {
			action = "upload the checkpoint %.40q to"
		}
		use := api.Use{Caller: g.caller(from), Slot: req.Slot, Kind: api.UseVolumes, Action: fmt.Sprintf(action, req.Checkpoint)}
		id, err = g.authoriseVM(api.ProtoVolumes, req.Instance, use)
		return err
	}) {
		return
	}
	ctx, cancel := api.WhileAllowed(ctx, api.ProtoVolumes, g.caller(from), g.state, req.Instance)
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
		err = g.vms.ReceiveRestoreWithDisk(ctx, id, req.Checkpoint, diskTarget(*req.Disk), !req.NoVolumes, c)
	case req.Restore:
		err = g.vms.ReceiveRestore(ctx, id, req.Checkpoint, c)
	case req.Receive:
		err = g.vms.ReceiveCheckpoint(ctx, id, req.Checkpoint, req.Why, c)
	case req.WithDisk:
		err = g.vms.SendCheckpointWithDisk(ctx, id, req.Checkpoint, c, func(disk, volumes int64) error {
			return sendReply(api.VolumesReply{DiskSize: disk, Size: volumes})
		})
	default:
		err = g.vms.SendCheckpoint(ctx, id, req.Checkpoint, c, func(size int64) error { return sendReply(api.VolumesReply{Size: size}) })
	}
	if err == nil && !replied {
		err = sendReply(api.VolumesReply{})
	}
	if err == nil {
		return
	}
	g.log.Info("cannot transfer volumes", "instance", id, "checkpoint", req.Checkpoint, "err", err)
	if !replied {
		problem := checkpointProblem(err)
		// The write fails if the other side is gone.
		_ = sendReply(api.VolumesReply{Error: problem.Error(), Exit: api.ExitCode(problem), Code: codes.Of(problem)})
	}
}

// mostVolumeBytes lets a restore enlarge volumes as far as a release could: within this node's free capacity, and
// within the owner's quota.
func (d *formd) mostVolumeBytes(id string, has fogvm.Size) uint64 {
	v, w := d.state.View(), plan.World(d.rec.World())
	self, isPublished := v.Node(d.id.nodeKey())
	for _, c := range w.Own(d.id.nodeKey()) {
		spec, exists := v.Instance(c.Instance)
		if !isPublished || !exists || plan.VMID(c.Instance, c.Slot) != id {
			continue
		}
		most := has.VolumeBytes + w.Free(self).Disk
		if allowed, bounded := w.MostDisk(&spec, c.Slot); bounded {
			return min(most, allowed-min(allowed, has.DiskBytes))
		}
		return most
	}
	return has.VolumeBytes
}
