package main

import (
	"context"
	"io"
	"net"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/api"
)

// checkpointDisks is the part of *fogvm.Manager that transfers the disks of checkpoints.
type checkpointDisks interface {
	SendCheckpoint(ctx context.Context, id, name string, w io.Writer, size func(int64) error) error
	ReceiveCheckpoint(ctx context.Context, id, name, why string, r io.Reader) error
}

// handleVolumes serves api.ProtoVolumes.
func (g *guestStreams) handleVolumes(ctx context.Context, from peer.ID, c net.Conn) {
	defer c.Close()
	stop := context.AfterFunc(ctx, func() { c.Close() })
	defer stop()
	var req api.VolumesRequest
	var id string
	disks, ok := g.vms.(checkpointDisks)
	if !g.acceptStream(from, c, &req, func() (err error) {
		if !ok {
			return api.Problemf(api.ExitFailed, "this node does not support checkpoints")
		}
		id, err = g.authoriseVM(from, req.Instance, req.Slot)
		return err
	}) {
		return
	}
	replied := false
	sendReply := func(r api.VolumesReply) error {
		replied = true
		return api.WriteHeader(c, r)
	}
	var err error
	if req.Receive {
		err = disks.ReceiveCheckpoint(ctx, id, req.Checkpoint, req.Why, c)
		if err == nil {
			err = sendReply(api.VolumesReply{})
		}
	} else {
		err = disks.SendCheckpoint(ctx, id, req.Checkpoint, c, func(size int64) error { return sendReply(api.VolumesReply{Size: size}) })
	}
	if err == nil {
		return
	}
	g.log.Info("cannot transfer volumes", "instance", id, "checkpoint", req.Checkpoint, "err", err)
	if !replied {
		problem := checkpointProblem(err)
		// The write fails if the other side is gone.
		_ = sendReply(api.VolumesReply{Error: problem.Error(), Exit: api.ExitCode(problem)})
	}
}
