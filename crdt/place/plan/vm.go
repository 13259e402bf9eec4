package plan

import (
	"cmp"
	"fmt"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/internal/wording"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/internal/codes"
)

// planRelease is planVM for the release of s, whatever its fallback.
func (p *planner) planRelease(s *appspec.Spec, claims []crdt.Claim, c crdt.Claim) bool {
	id := appspec.VMID(c.Instance, c.Slot)
	vm, exists := p.VMs[id]
	p.keep[c.Pack], p.keep[s.Pack] = true, true
	if s.Phase == appspec.PhaseStopped {
		if c.Pack != s.Pack {
			p.fetchPack(s.Pack, false) // the machine that has shipped it may be gone at the next start
		}
		switch {
		case exists || !world.ReplacesLostData(s, c):
			p.stopVM(s, c, vm, exists)
		case p.Packs[s.Pack].State != Complete:
			p.awaitPack(s, c, vm, false)
		default:
			p.planStoppedVM(s, c)
		}
		return true
	}
	incarnation, restart := appspec.Incarnation(s, s.Pack), s.RestartToken()
	current := exists && vm.Incarnation == incarnation && vm.Restart == restart
	if s.Partition == appspec.PartitionFence {
		p.raiseGeneration(s, claims, &c)
		if exists && vm.Phase != VMStopped {
			p.requestLease(s, c)
		}
	}
	if !current && vm.Next != nil && vm.Next.runs(s) && p.planBeside(s, claims, c, vm) {
		return true
	}
	if !current && exists && vm.Ready && !isRolloutTurn(p.World, s, claims, c) {
		p.fetchPack(s.Pack, true)
		p.retainVM(c, vm, codes.AwaitsRollout, reasonAwaitsRollout)
		return true
	}
	if why := p.tryReserve(s, c); why != "" {
		return p.refuseChange(s, c, why)
	}
	kept := ""
	if vm.Incarnation == incarnation {
		kept = shrinkRefusal(s, vm)
	}
	if kept != "" && !current && onlyDiskShrank(s, vm) {
		return p.refuseChange(s, c, kept)
	}
	if p.Packs[s.Pack].State != Complete && (vm.Incarnation != incarnation || c.Pack != s.Pack) {
		p.awaitPack(s, c, vm, exists)
		return true
	}
	if p.Packs[s.Pack].State != Complete {
		p.fetchPack(s.Pack, true)
	} else if exists && !current && c.SpecGeneration < s.Generation && c.Release.Undone == "" {
		if why := p.keptDiskRefusal(s, &c); why != "" {
			return p.refuseChange(s, c, why)
		}
	}
	if p.Secrets[s.ID] != "" && (!current || vm.Phase == VMStopped && vm.Why.Code != codes.SwitchedOff) {
		p.awaitSecrets(s, c, vm, exists)
		return true
	}
	if !current && exists && p.planBeside(s, claims, c, vm) {
		return true
	}
	before := c
	c.Pack, c.SpecGeneration = s.Pack, s.Generation
	if s.Partition == appspec.PartitionFence && p.awaitLease(s, c, vm, exists) {
		return true
	}
	p.out.VMs = append(p.out.VMs, wantedVM(s, c))
	switch {
	case current:
		p.observeVM(&c, vm)
		reportAwaitedData(s, &c, vm)
		if l := p.Leases[s.ID]; !vm.Ready && vm.Reason != "" && l.Reason != "" { // it is paused
			c.SetReason(vm.Why, vm.Reason+": "+l.Reason)
		}
		if c.Reason == "" && p.Secrets[s.ID] != "" {
			setReason(&c, codes.AwaitsSecrets, p.Secrets[s.ID])
		}
		if c.Reason == "" && kept != "" {
			setReason(&c, codes.KeepsSize, kept)
		}
	case vm.Ready && (c.Release.Trial != 0 || vm.Incarnation == incarnation && vm.Settings == s.SettingsToken()):
		c = before // it serves while its disks grow or its volumes are copied, or until it is stopped
		p.observeVM(&c, vm)
	default:
		c.Phase = crdt.ClaimLaunching
		setReason(&c, "", "")
		clearVMState(&c, vm)
	}
	p.out.Claims = append(p.out.Claims, c)
	return true
}

// clearVMState resets the fields of a claim whose VM has yet to start. The previous VM, vm, stays a
// peer on the mesh until it has stopped. That may take minutes, during which it serves its open
// connections. No name resolves to it any more.
func clearVMState(c *crdt.Claim, vm VMStatus) {
	c.Ready, c.StartedAt, c.ReadyAt, c.SSHHostKey, c.Release.CrashLoop = false, 0, 0, "", false
	c.Asleep, c.WokenBy, c.Written = false, "", cmp.Or(vm.Written, c.Written)
	if vm.Phase == VMStopped || vm.Phase == VMFailed {
		vm = VMStatus{}
	}
	observeMesh(c, vm)
}

// observeMesh makes a VM, and the one beside it, peers on the mesh.
func observeMesh(c *crdt.Claim, vm VMStatus) {
	c.MeshKeyProof = vm.MeshKeyProof
	c.MeshKey, c.Release.StartedBeside, c.Release.NextKey = vm.MeshKey, vm.StartedBeside && vm.MeshKey != "", ""
	if vm.Next != nil {
		c.Release.NextKey = vm.Next.MeshKey
	}
}

// isRolloutTurn reports whether the replica of c may restart for a change. All lower slots that
// have a claim must serve the current spec. So a replica that fails stops the rollout, and the
// others keep serving. The last replica that serves also waits for one that is starting, because
// the owner may have changed the spec twice.
func isRolloutTurn(w world.World, s *appspec.Spec, claims []crdt.Claim, c crdt.Claim) bool {
	serves, coming := false, false
	for slot := range s.Replicas {
		best, ok := w.DisplayedClaim(s, claims, slot)
		if !ok || slot == c.Slot {
			continue
		}
		// A restart of the fallback leaves its generation as it is.
		awaitsRestart := c.Release.Undone != "" && best.Release.Undone != "" && best.Release.Restart != s.Restart
		if slot < c.Slot && (!best.Ready || best.SpecGeneration < s.Generation || awaitsRestart) {
			return false
		}
		serves = serves || best.Ready
		coming = coming || best.Phase == crdt.ClaimFetching || best.Phase == crdt.ClaimLaunching
	}
	return serves || !coming
}

// wantedVM returns the VM that runs the release of s in the replica of c.
func wantedVM(s *appspec.Spec, c crdt.Claim) VM {
	return VM{
		ID: appspec.VMID(c.Instance, c.Slot), Slot: Slot{c.Instance, c.Slot}, Pack: s.Pack, Run: true,
		Incarnation: appspec.Incarnation(s, s.Pack), Restart: s.RestartToken(), Leased: s.Partition == appspec.PartitionFence, Copied: s.HasCopies(),
		NeedsRestore: world.ReplacesLostData(s, c),
	}
}

// unchangedVM returns the VM of c as it was last defined, running or not.
func unchangedVM(c crdt.Claim, vm VMStatus, run bool) VM {
	return VM{
		ID: appspec.VMID(c.Instance, c.Slot), Slot: Slot{c.Instance, c.Slot}, Pack: c.Pack, Run: run,
		Incarnation: vm.Incarnation, Restart: vm.Restart, Keep: true,
	}
}

// retainVM leaves a VM as it is, and sets the reason of its claim.
func (p *planner) retainVM(c crdt.Claim, vm VMStatus, code codes.Code, reason string) {
	p.observeVM(&c, vm)
	setReason(&c, code, reason) // the old VM's reason tells nothing about the change
	p.out.Claims = append(p.out.Claims, c)
	p.out.VMs = append(p.out.VMs, unchangedVM(c, vm, true))
}

// awaitPack fetches the pack. A VM of an older pack keeps running meanwhile.
func (p *planner) awaitPack(s *appspec.Spec, c crdt.Claim, vm VMStatus, exists bool) {
	p.fetchPack(s.Pack, true)
	pack := p.Packs[s.Pack]
	if exists {
		p.retainVM(c, vm, codes.FetchesPack, reasonFetchesNext+wording.WithSeparator(": ", pack.Reason))
		return
	}
	c.Pack, c.SpecGeneration, c.Ready = s.Pack, s.Generation, false
	setReason(&c, pack.Code, pack.Reason)
	c.StartedAt, c.ReadyAt = 0, 0
	c.Phase = crdt.ClaimFetching
	if pack.Attempts >= fetchAttempts {
		c.Phase = crdt.ClaimFailed
	}
	p.out.Claims = append(p.out.Claims, c)
}

// awaitSecrets starts no VM while secrets of the instance are missing. A running VM keeps running.
func (p *planner) awaitSecrets(s *appspec.Spec, c crdt.Claim, vm VMStatus, exists bool) {
	if exists && vm.Phase != VMStopped {
		p.retainVM(c, vm, codes.AwaitsSecrets, p.Secrets[s.ID])
		return
	}
	if exists {
		p.out.VMs = append(p.out.VMs, unchangedVM(c, vm, false))
	} else {
		c.Pack = s.Pack
	}
	c.Phase, c.SpecGeneration = crdt.ClaimClaimed, s.Generation
	if vm.HasVolumes || vm.Written == codes.WrittenData {
		c.Phase = crdt.ClaimLaunching // keeps the replica with its data
	}
	setReason(&c, codes.AwaitsSecrets, p.Secrets[s.ID])
	clearVMState(&c, vm)
	p.out.Claims = append(p.out.Claims, c)
}

// stopVM shuts the VM down and keeps its disk, or reports in the claim that it is stopped.
func (p *planner) stopVM(s *appspec.Spec, c crdt.Claim, vm VMStatus, exists bool) {
	c.Ready, c.ReadyAt, c.Phase, c.Asleep, c.WokenBy = false, 0, crdt.ClaimStopped, false, ""
	setReason(&c, "", "")
	if exists {
		c.SpecGeneration, c.Written = s.Generation, cmp.Or(vm.Written, c.Written)
		p.out.VMs = append(p.out.VMs, unchangedVM(c, vm, false))
		if vm.Phase != VMStopped {
			c.Phase = crdt.ClaimRunning
			setReason(&c, codes.Stopping, reasonStopping)
		}
	}
	p.out.Claims = append(p.out.Claims, c)
}

// bootLimit is how long a guest's agent may take to answer. A minute is usual under emulation on a
// busy host. The shim also ends such a guest; this limit frees the slot even if the shim hangs.
const bootLimit = 10 * time.Minute

func (p *planner) observeVM(c *crdt.Claim, vm VMStatus) {
	c.Ready, c.Accel, c.Kernel, c.Release.CrashLoop = vm.Ready, vm.Accel, vm.Kernel, vm.isInCrashLoop()
	c.SetReason(vm.Why, vm.Reason)
	c.StartedAt, c.ReadyAt = vm.StartedAt, vm.ReadyAt
	c.SSHHostKey, c.Asleep, c.WokenBy = vm.SSHHostKey, vm.Asleep, vm.WokenBy
	c.Written = vm.Written
	observeMesh(c, vm)
	if vm.Phase == VMLaunching && vm.StartedAt != 0 && !vm.Booted {
		boot := Boot{appspec.VMID(c.Instance, c.Slot), vm.StartedAt}
		end := firstSeen(p.Timers.Boots, p.out.Timers.Boots, boot, p.Now) + bootLimit
		if p.isDue(end) {
			c.Phase = failurePhase(vm)
			if vm.Reason == "" {
				setReason(c, codes.BootFailed, fmt.Sprintf(reasonBootTimeout, bootLimit))
			}
			return
		}
	}
	switch vm.Phase {
	case VMRunning:
		c.Phase = crdt.ClaimRunning
	case VMUnhealthy:
		c.Phase = crdt.ClaimUnhealthy
	case VMFailed:
		c.Phase = failurePhase(vm)
	default:
		c.Phase = crdt.ClaimLaunching
		if vm.Why.Code == codes.SwitchedOff {
			c.Phase = crdt.ClaimStopped
		}
	}
}

// failurePhase returns the claim phase for a VM that does not come up. Another node takes over a
// failed slot, with an empty disk. So a replica that has data is only reported as unhealthy: it
// stays with its data, and its node keeps trying.
func failurePhase(vm VMStatus) crdt.ClaimPhase {
	if vm.hasLocalData() {
		return crdt.ClaimUnhealthy
	}
	return crdt.ClaimFailed
}

func (vm VMStatus) hasLocalData() bool { return vm.HasData || vm.HasVolumes }

// shrinkRefusal returns a reason if the spec asks for a smaller disk than the VM has, and ""
// otherwise. Only the guest could shrink the disk, and that would risk its data.
func shrinkRefusal(s *appspec.Spec, vm VMStatus) string {
	want := place.Need(*s).Disk
	if name, _ := s.DiskName(); name == "" || vm.Size.Disk <= want {
		return ""
	}
	if world.HasVolumes(s) {
		return fmt.Sprintf("its disk and volumes stay at %s together: they cannot become smaller (%s)", wording.FormatGiB(vm.Size.Disk), wording.FormatGiB(want))
	}
	use := ""
	if vm.DiskUsed > 0 {
		use = ", " + wording.FormatGiB(vm.DiskUsed) + " of it in use"
	}
	return fmt.Sprintf("its disk stays at %s%s: a disk cannot become smaller (%s)", wording.FormatGiB(vm.Size.Disk), use, wording.FormatGiB(want))
}

// onlyDiskShrank reports whether a smaller disk is the only change since the VM started. The VM
// need not reboot for a change that it does not get.
func onlyDiskShrank(s *appspec.Spec, vm VMStatus) bool {
	as := *s
	as.DiskBytes = vm.Size.Disk
	return as.RestartToken() == vm.Restart
}
