package vmhost

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
)

// diskHost answers the questions of the Manager's disks.Store.
type diskHost struct{ m *Manager }

func (h diskHost) Replicas() (out []disks.Replica) {
	for _, s := range h.m.List() {
		r, err := h.FindReplica(s.ID)
		if err != nil { // it is invalid, or has just left
			r = disks.Replica{ID: s.ID}
		}
		out = append(out, r)
	}
	return out
}

func (h diskHost) FindReplica(id string) (r disks.Replica, err error) {
	w, err := h.m.findWorker(id)
	if err != nil {
		return r, err
	}
	s := w.currentStatus()
	r = disks.Replica{ID: id, Name: s.Hostname, Pack: s.Pack, DiskBytes: s.Size.DiskBytes, VolumeBytes: s.Size.VolumeBytes,
		HasVolumes: s.HasVolumes, Running: s.Phase == vmspec.Running, StartedAt: s.StartedAt, Launches: s.Launches}
	want, _, _ := h.m.desiredVM(id)
	r.Written, r.DesiredDisk = s.Written, disks.DiskTarget{Incarnation: want.Incarnation, Pack: want.Pack}
	r.Owner = cmp.Or(want.OwnerKey, s.OwnerKey)
	if want.Run {
		r.DesiredPack = want.Pack
	}
	if inst := w.currentVM(); inst != nil {
		r.VM = volumeCopier{w, inst}
	}
	return r, nil
}

func (h diskHost) DesiredStart(id string) string {
	h.m.mu.Lock()
	defer h.m.mu.Unlock()
	if vm, listed := h.m.desired[id]; listed {
		return disks.StartID(vm.Incarnation, vm.Restart)
	}
	return ""
}

func (h diskHost) DesiredRestore(id string) (string, bool) {
	h.m.mu.Lock()
	defer h.m.mu.Unlock()
	vm, listed := h.m.desired[id]
	return vm.Restore, listed
}

func (h diskHost) IsDeleted(id, owner string) bool { return h.m.isDiscarded(id, owner) }

// volumeCopier gets copies of a running VM's volumes from its shim.
type volumeCopier struct {
	w    *worker
	inst runningVM
}

// CopyVolumes must be called by the worker's run loop if r.Stop is true.
func (c volumeCopier) CopyVolumes(ctx context.Context, r disks.CopyRequest) (disks.Copy, error) {
	ask := shimwire.Request{Op: shimwire.OpCopy, Name: r.Name, Since: r.Since, Mark: r.Mark, Room: r.Room,
		DiskName: r.DiskName, DiskSince: r.DiskSince, OffersDraft: r.OffersDraft}
	if r.Background {
		ask.Speed = backgroundSpeed
	}
	if r.Stop {
		ask.Op = shimwire.OpStop
		c.w.beginStop(ctx)
	}
	reply, err := copyVolumes(ctx, c.inst, ask)
	if r.Stop {
		err = errors.Join(err, c.w.stopVM(ctx))
	}
	return disks.Copy{Whole: reply.Whole, Raw: reply.Raw, DiskWhole: reply.DiskWhole, Unchanged: reply.Unchanged, WantsDraft: reply.WantsDraft}, err
}

// copyVolumes asks a shim for a copy and waits until the copy is complete. codes.FromText
// matches on the phrase "it ended meanwhile".
func copyVolumes(ctx context.Context, inst runningVM, ask shimwire.Request) (done shimwire.Reply, err error) {
	conn, err := inst.open(ctx, ask)
	if err != nil {
		return done, err
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	if err := shimwire.NewConn(conn).ReadLine(&done); err != nil {
		return done, errors.Join(ctx.Err(), codes.VMEnded.Wrap(fmt.Errorf("it ended meanwhile: %w", err)))
	}
	return done, done.Err()
}

// backgroundSpeed limits a copy that nobody waits for, in bytes per second.
const backgroundSpeed = 64 << 20
