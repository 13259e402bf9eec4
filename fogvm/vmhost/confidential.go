package vmhost

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"time"

	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/launch"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
)

// KeyKeepersDir, in a Manager's Dir, is the Dir of the Manager of key keepers. StopAll stops them too.
const KeyKeepersDir = ".key-keepers"

// ConfidentialGuest is one boot of a confidential VM whose guest has answered.
type ConfidentialGuest struct {
	VM     vmspec.VM // as it was started
	Status vmspec.Status
}

// ConfidentialGuests lists the guests that CallGuest can reach, by ID. Status.AgentAt differs for each boot.
func (m *Manager) ConfidentialGuests() (out []ConfidentialGuest) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, w := range m.workers { // any order: sorted below
		w.mu.Lock()
		if w.confidential != nil && w.inst != nil && !w.status.AgentAt.IsZero() {
			out = append(out, ConfidentialGuest{*w.confidential, w.status})
		}
		w.mu.Unlock()
	}
	slices.SortFunc(out, func(a, b ConfidentialGuest) int { return cmp.Compare(a.VM.ID, b.VM.ID) })
	return out
}

// CallGuest sends a call to the confidential guest that has answered at agentAt. If the VM has booted again since,
// the error is ErrNotRunning, so that no guest is told another's launch.
func (m *Manager) CallGuest(ctx context.Context, id string, agentAt time.Time, call custody.Call) (reply custody.Reply, err error) {
	w, err := m.findWorker(id)
	if err != nil {
		return reply, err
	}
	w.mu.Lock()
	inst, isSameBoot := w.inst, w.status.AgentAt.Equal(agentAt)
	w.mu.Unlock()
	if inst == nil || !isSameBoot {
		return reply, fmt.Errorf("%s: %w", id, ErrNotRunning)
	}
	c, err := inst.open(ctx, shimwire.Request{Op: shimwire.OpCustody})
	if err != nil {
		return reply, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	if err = custody.WriteMessage(c, call); err == nil {
		err = custody.ReadMessage(c, custody.MaxMessage, &reply)
	}
	if err != nil {
		return custody.Reply{}, fmt.Errorf("call the confidential guest: %w", cmp.Or(ctx.Err(), err))
	}
	return reply, nil
}

// OpenOwner opens a stream to a confidential guest, for the bytes of package ownerstream.
func (m *Manager) OpenOwner(ctx context.Context, id string) (net.Conn, error) {
	return m.openStream(ctx, id, shimwire.Request{Op: shimwire.OpOwner})
}

// isLockedOut reports whether a confidential guest waits for its key, or for a disk that it may use.
func isLockedOut(s vmspec.Status) bool {
	return s.Why.Code == codes.AwaitsKey || s.Why.Code == codes.OlderDisk
}

// hasOutdatedLaunch reports whether the running guest waits for a key that it may never get, because the owner has
// changed what it should be launched with. That need not change VM.Restart, and matters only at a boot.
func (w *worker) hasOutdatedLaunch(want vmspec.VM) bool {
	had, now := w.have.VM.Confidential, want.Confidential
	return had != nil && now != nil && w.currentStatus().Why.Code == codes.AwaitsKey && had.Start.Launch.HostData() != now.Start.Launch.HostData()
}

// hasMarkedDisk reports whether a confidential guest has written to a disk that its marks cover. Its successors
// refuse an empty disk from then on, so the replica must stay with this one even if it never becomes ready.
func (w *worker) hasMarkedDisk() bool {
	if w.have == nil || w.have.VM.Confidential == nil {
		return false
	}
	return w.have.VM.VolumeBytes > 0 && disks.IsWritten(filepath.Join(disks.VolumeDir(w.dir), rundir.DiskFile)) ||
		w.have.VM.Copied && disks.IsWritten(filepath.Join(w.dir, rundir.DiskFile))
}

// CheckSEVAccess returns an error unless QEMU may open the security processor.
func CheckSEVAccess() error { return launch.CheckSEVAccess() }
