package guest

import (
	"github.com/formthefog/formation/fogvm/guestwire"
)

// ChangeHost implements guestwire.MovingHandler.
func (a *agent) ChangeHost() (configured bool) {
	a.log.Info("another host has taken over")
	a.mu.Lock()
	configured = a.cond.configured
	a.mu.Unlock()
	a.hasNewHost.Store(configured)
	if mesh, ok := a.mesh.(MeshMover); ok && configured {
		mesh.LeaveNode()
	}
	a.output.Rewind()
	a.publishStatus()
	return configured
}

// SkipStoredOutput implements guestwire.MovingHandler.
func (a *agent) SkipStoredOutput(stored int64) { a.output.SkipStored(stored) }

// followMove applies the part of a new host's configuration that names its node. It does not block:
// the disks confirm no write until the takeover is complete.
func (a *agent) followMove(cfg guestwire.Config) {
	a.publishStatus() // in case the old session has taken the last one
	mesh, ok := a.mesh.(MeshMover)
	if !ok || cfg.Mesh == nil {
		return
	}
	mesh.JoinNode(*cfg.Mesh)
	a.mu.Lock()
	me := diskUser{Instance: a.config.Instance, Slot: a.config.Slot, Node: cfg.Mesh.Node}
	a.mu.Unlock()
	go func() { // the next boot then keeps the mesh key
		if err := saveDiskUser(guestwire.DiskHome, me); err != nil {
			a.log.Warn("cannot record the guest's new node", "err", err)
		}
	}()
}
