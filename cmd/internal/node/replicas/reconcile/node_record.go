package reconcile

import (
	"context"
	"fmt"
	"maps"
	"strconv"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/internal/fence"
)

// publishNode adds the values that change at run time to Config.Node, and publishes the record if it
// has changed. used is the sum of the resources of this node's replicas.
func (r *Reconciler) publishNode(ctx context.Context, used crdt.Resources) error {
	n := r.cfg.Node
	if r.cfg.Disk != nil {
		// The offer does not sink below what is in use. But used includes growth, which must not raise it.
		if last, published := r.cfg.View().Node(r.cfg.Self); published {
			used.Disk = min(used.Disk, last.Total.Disk)
		}
		n.Total.Disk = max(r.cfg.Disk(), used.Disk)
	}
	n.Key, n.Addrs, n.Holds = r.cfg.Self, r.cfg.Addrs(), r.packs.completePacks()
	r.mu.Lock()
	n.Draining = r.draining
	isLeaving := r.leaving != nil
	r.mu.Unlock()
	if r.cfg.Operators != nil {
		n.Operators = r.cfg.Operators()
	}
	if r.cfg.Accel != nil {
		n.Accel, _ = r.cfg.Accel()
	}
	if r.cfg.Mesh != nil {
		n.MeshKey, n.Address4 = r.cfg.Mesh()
	}
	labels := map[string]string{
		nodelabel.Disks: nodelabel.DisksKept, nodelabel.Volumes: nodelabel.VolumesKept, nodelabel.Tasks: nodelabel.TasksRun, nodelabel.Images: nodelabel.ImagesRun,
	}
	labels[nodelabel.Features], labels[nodelabel.Restores] = nodelabel.OwnFeatures, nodelabel.RestoresRun
	labels[place.ProtocolLabel] = strconv.Itoa(nodelabel.Protocol)
	labels[nodelabel.Mounts] = nodelabel.MountsMerged
	labels[nodelabel.Backups] = nodelabel.BackupsMade
	labels[fence.Label] = fence.Kept
	labels[nodelabel.Services] = nodelabel.ServicesRun
	if r.cfg.Copies != nil {
		labels[nodelabel.Copies] = nodelabel.CopiesKept
	}
	if r.cfg.AcceptLabel != nil {
		labels[nodelabel.Accept] = r.cfg.AcceptLabel()
	}
	if r.cfg.Labels != nil {
		maps.Copy(labels, r.cfg.Labels())
	}
	if r.cfg.Writes != nil && !r.cfg.Writes() {
		labels[nodelabel.Writes] = nodelabel.WritesNothing
	}
	if r.cfg.MemoryShortage().IsShort {
		labels[nodelabel.Memory] = nodelabel.MemoryShort
	}
	if isLeaving {
		labels[nodelabel.Leaving] = nodelabel.LeavingNow
	}
	maps.Copy(labels, n.Labels)
	n.Labels = labels
	text := fmt.Sprint(n) // maps are printed in key order
	if text == r.lastRecord {
		return nil
	}
	if err := r.cfg.State.SetNode(ctx, n); err != nil {
		return fmt.Errorf("publish node: %w", err)
	}
	r.lastRecord = text
	return nil
}
