package fogvm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/fogvm/internal/disks"
	"github.com/formthefog/formation/internal/confidential/attest"
	"github.com/formthefog/formation/internal/confidential/custody"
)

// Confidential makes a VM a confidential guest, which boots from measured files and takes no orders from its host.
// Such a VM has no template, bridge, console or Next. It never moves live, and restarts to get larger disks. Of
// VM.Guest it receives only Mesh, and of VM.Secrets nothing.
//
// A key keeper is a confidential VM without Lowers, disks and network card.
type Confidential struct {
	// Simulated launches an ordinary VM with the same firmware. Its host can read all of it.
	Simulated bool `json:"simulated,omitempty"`
	// CBit and ReducedBits describe this host's processor; see package hardware.
	CBit        int `json:"cbit,omitempty"`
	ReducedBits int `json:"reduced_bits,omitempty"`
	// Firmware is a path on this host. VM.Initrd is the whole initramfs.
	Firmware string        `json:"firmware"`
	Boot     attest.Boot   `json:"boot"`
	Start    custody.Start `json:"start"`
}

// KeyKeepersDir, in a Manager's Dir, is the Dir of the Manager of key keepers. StopAll stops them too.
const KeyKeepersDir = ".key-keepers"

func (v *VM) isKeyKeeper() bool {
	return v.Confidential != nil && v.Confidential.Start.Launch.IsKeeper()
}

func (v *VM) validateConfidential() error {
	switch c := v.Confidential; {
	case c == nil:
		return nil
	case c.Firmware == "" || c.Boot.CPUs != v.VCPU:
		return errors.New("a confidential VM needs firmware, and the number of processors that it is measured with")
	case v.Next != nil:
		return errors.New("a confidential VM cannot start beside another")
	case v.isKeyKeeper() && (v.DiskBytes+v.VolumeBytes > 0 || len(v.Lowers) > 0 || v.Copied):
		return errors.New("a key keeper has no disks")
	}
	return nil
}

// ConfidentialGuest is one boot of a confidential VM whose guest has answered.
type ConfidentialGuest struct {
	VM     VM // as it was started
	Status Status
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
	c, err := inst.open(ctx, shimRequest{Op: opCustody})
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
	return m.openStream(ctx, id, shimRequest{Op: opOwner})
}

// isLockedOut reports whether a confidential guest waits for its key, or for a disk that it may use.
func (s Status) isLockedOut() bool {
	return s.Why.Code == codes.AwaitsKey || s.Why.Code == codes.OlderDisk
}

// hasOutdatedLaunch reports whether the running guest waits for a key that it may never get, because the owner has
// changed what it should be launched with. That need not change VM.Restart, and matters only at a boot.
func (w *worker) hasOutdatedLaunch(want VM) bool {
	had, now := w.have.VM.Confidential, want.Confidential
	return had != nil && now != nil && w.currentStatus().Why.Code == codes.AwaitsKey && had.Start.Launch.HostData() != now.Start.Launch.HostData()
}

// hasMarkedDisk reports whether a confidential guest has written to a disk that its marks cover. Its successors
// refuse an empty disk from then on, so the replica must stay with this one even if it never becomes ready.
func (w *worker) hasMarkedDisk() bool {
	if w.have == nil || w.have.VM.Confidential == nil {
		return false
	}
	return w.have.VM.VolumeBytes > 0 && disks.IsWritten(filepath.Join(disks.VolumeDir(w.dir), diskFile)) ||
		w.have.VM.Copied && disks.IsWritten(filepath.Join(w.dir, diskFile))
}
