package plan

import (
	"crypto/sha256"
	"encoding/base32"
	"encoding/binary"
	"fmt"
	"strconv"
	"time"

	"github.com/formthefog/formation/crdt"
)

// VMID is the host-unique name of a replica's VM.
func VMID(instance string, slot int) string { return instance + "-" + strconv.Itoa(slot) }

var lower = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// Incarnation names the disk of each replica, by a DNS label. It is the name that the
// owner signed. Another follows from it when a version of form that does not know the
// name asks for an empty disk. Where no name is signed, the disk belongs to the pack
// and to the disk's size.
func Incarnation(s *crdt.Spec, pack string) string {
	name, recreated := s.DiskName()
	switch {
	case name == "":
		return diskName("%s\x00%d\x00%d", pack, s.DiskBytes, s.Recreate)
	case recreated > 0:
		return diskName("%s\x00%d", name, s.Recreate)
	}
	return name
}

func diskName(format string, args ...any) string {
	h := sha256.New()
	fmt.Fprintf(h, format, args...)
	return lower.EncodeToString(h.Sum(nil)[:10])
}

// RestartToken changes when a replica must boot again with its disk.
func RestartToken(s *crdt.Spec) uint64 {
	h := sha256.New()
	fmt.Fprintf(h, "%d\x00%d\x00%d\x00", s.Restart, s.VCPU, s.MemoryBytes)
	for _, k := range sortedKeys(s.Env) {
		fmt.Fprintf(h, "%q=%q\x00", k, s.Env[k])
	}
	fmt.Fprintf(h, "\x00%q\x00%q\x00%q", s.SSHKeys, s.Expose, s.Name)
	if s.Partition == crdt.PartitionFence {
		fmt.Fprint(h, "\x00fence")
	}
	if name, _ := s.DiskName(); name != "" { // else another pack or size is another disk
		fmt.Fprintf(h, "\x00%s\x00%d", s.Pack, s.DiskBytes)
	}
	return binary.BigEndian.Uint64(h.Sum(nil))
}

// SettingsToken is RestartToken without the pack and the size of the disk. Those may change
// without a boot, if the new pack differs only in larger disks.
func SettingsToken(s *crdt.Spec) uint64 {
	rest := *s
	rest.Pack, rest.DiskBytes = "", 0
	return RestartToken(&rest)
}

// run wants the VM of a claim this node keeps, and says how it does. It reports
// false when there is no VM, nor room for one: the slot is given up.
func (p *planner) run(s *crdt.Spec, claims []crdt.Claim, c crdt.Claim) bool {
	id := VMID(c.Instance, c.Slot)
	vm, there := p.VMs[id]
	p.keep[c.Pack], p.keep[s.Pack] = true, true
	if s.Phase == crdt.PhaseStopped {
		p.stop(s, c, vm, there)
		return true
	}
	incarnation, restart := Incarnation(s, s.Pack), RestartToken(s)
	current := there && vm.Incarnation == incarnation && vm.Restart == restart
	if s.Partition == crdt.PartitionFence {
		p.raise(s, claims, &c)
		if there && vm.Phase != VMStopped {
			p.ask(s, c)
		}
	}
	if !current && there && vm.Ready && !p.turn(s, claims, c) {
		p.fetch(s.Pack, true)
		p.retain(c, id, vm, "waits for its turn in the rollout")
		return true
	}
	if why := p.grow(s, c); why != "" {
		return p.refuseChange(s, c, why)
	}
	kept := ""
	if vm.Incarnation == incarnation {
		kept = keptSize(s, vm)
	}
	if kept != "" && !current && shrinksOnly(s, vm) {
		return p.refuseChange(s, c, kept)
	}
	if p.Packs[s.Pack].State != Complete && (vm.Incarnation != incarnation || c.Pack != s.Pack) {
		p.awaitPack(s, c, id, vm, there)
		return true
	}
	if p.Packs[s.Pack].State != Complete {
		p.fetch(s.Pack, true)
	}
	if p.Secrets[s.ID] != "" && (!current || vm.Phase == VMStopped) {
		p.awaitSecrets(s, c, id, vm, there)
		return true
	}
	before := c
	c.Pack, c.SpecGeneration = s.Pack, s.Generation
	if s.Partition == crdt.PartitionFence && p.awaitLease(s, c, id, vm, there) {
		return true
	}
	p.out.VMs = append(p.out.VMs, VM{
		ID: id, Slot: Slot{c.Instance, c.Slot}, Pack: s.Pack, Run: true, Incarnation: incarnation, Restart: restart,
		Fenced: s.Partition == crdt.PartitionFence,
	})
	switch {
	case current:
		p.observeVM(&c, vm)
		if l := p.Leases[s.ID]; !vm.Ready && vm.Reason != "" && l.Reason != "" { // it is paused
			c.Reason += ": " + l.Reason
		}
		c.Reason = orElse(orElse(c.Reason, p.Secrets[s.ID]), kept)
	case vm.Ready && vm.Incarnation == incarnation && vm.Settings == SettingsToken(s):
		c = before // it serves while its disks grow, or until it is being stopped
		p.observeVM(&c, vm)
	default:
		c.Phase, c.Reason = crdt.ClaimLaunching, ""
		awaitMachine(&c, vm)
	}
	p.out.Claims = append(p.out.Claims, c)
	return true
}

// awaitMachine has a claim say nothing of a machine that has yet to start. The one before it,
// vm, stays a peer on the mesh until it has stopped: it may take minutes to end, and serves
// the connections that it has meanwhile. No name leads to it any more.
func awaitMachine(c *crdt.Claim, vm VMStatus) {
	c.Ready, c.StartedAt, c.ReadyAt, c.SSHHostKey, c.MeshKey = false, 0, 0, "", ""
	if vm.Phase != VMStopped && vm.Phase != VMFailed {
		c.MeshKey = vm.MeshKey
	}
}

// turn says whether it is this replica's turn in the rollout of a change: all
// lower slots that anybody is concerned with serve the spec as it is now. One
// that fails stops the rollout, and what serves goes on serving. The last one that
// serves waits for another that is on its way: its owner may have changed it twice.
func (p *planner) turn(s *crdt.Spec, claims []crdt.Claim, c crdt.Claim) bool {
	serves, coming := false, false
	for slot := range s.Replicas {
		best, ok := p.World.shown(s, claims, slot)
		if !ok || slot == c.Slot {
			continue
		}
		if slot < c.Slot && (!best.Ready || best.SpecGeneration < s.Generation) {
			return false
		}
		serves = serves || best.Ready
		coming = coming || best.Phase == crdt.ClaimFetching || best.Phase == crdt.ClaimLaunching
	}
	return serves || !coming
}

// retain leaves a VM as it is.
func (p *planner) retain(c crdt.Claim, id string, vm VMStatus, reason string) {
	p.observeVM(&c, vm)
	c.Reason = reason // how the old one does says nothing of the change
	p.out.Claims = append(p.out.Claims, c)
	p.out.VMs = append(p.out.VMs, VM{
		ID: id, Slot: Slot{c.Instance, c.Slot}, Pack: c.Pack, Run: true, Incarnation: vm.Incarnation,
		Restart: vm.Restart, Keep: true,
	})
}

// fetchesNext begins what a claim says whose VM runs until its next pack is there.
const fetchesNext = "fetches its next pack"

// awaitPack fetches the pack; a VM of an older one runs on meanwhile.
func (p *planner) awaitPack(s *crdt.Spec, c crdt.Claim, id string, vm VMStatus, there bool) {
	p.fetch(s.Pack, true)
	pack := p.Packs[s.Pack]
	if there {
		reason := fetchesNext
		if pack.Reason != "" {
			reason += ": " + pack.Reason
		}
		p.retain(c, id, vm, reason)
		return
	}
	c.Pack, c.SpecGeneration, c.Ready, c.Reason = s.Pack, s.Generation, false, pack.Reason
	c.StartedAt, c.ReadyAt = 0, 0
	c.Phase = crdt.ClaimFetching
	if pack.Attempts >= fetchAttempts {
		c.Phase = crdt.ClaimFailed
	}
	p.out.Claims = append(p.out.Claims, c)
}

// awaitSecrets starts nothing while the instance's secrets are not known; a VM
// that has them runs on meanwhile.
func (p *planner) awaitSecrets(s *crdt.Spec, c crdt.Claim, id string, vm VMStatus, there bool) {
	if there && vm.Phase != VMStopped {
		p.retain(c, id, vm, p.Secrets[s.ID])
		return
	}
	if there {
		p.out.VMs = append(p.out.VMs, VM{
			ID: id, Slot: Slot{c.Instance, c.Slot}, Pack: c.Pack, Incarnation: vm.Incarnation, Restart: vm.Restart, Keep: true,
		})
	} else {
		c.Pack = s.Pack
	}
	c.Phase, c.Reason, c.SpecGeneration = crdt.ClaimClaimed, p.Secrets[s.ID], s.Generation
	awaitMachine(&c, vm)
	p.out.Claims = append(p.out.Claims, c)
}

// stop has the VM shut down with its disk kept, or says that it is.
func (p *planner) stop(s *crdt.Spec, c crdt.Claim, vm VMStatus, there bool) {
	c.Ready, c.Reason, c.ReadyAt, c.Phase = false, "", 0, crdt.ClaimStopped
	if there {
		c.SpecGeneration = s.Generation
		p.out.VMs = append(p.out.VMs, VM{
			ID: VMID(c.Instance, c.Slot), Slot: Slot{c.Instance, c.Slot}, Pack: c.Pack, Run: false,
			Incarnation: vm.Incarnation, Restart: vm.Restart, Keep: true,
		})
		if vm.Phase != VMStopped {
			c.Phase, c.Reason = crdt.ClaimRunning, stopping
		}
	}
	p.out.Claims = append(p.out.Claims, c)
}

// bootLimit is how long a guest may take until its agent answers. Emulated and
// on a busy machine a minute is usual. Its shim ends such a guest as well; this
// frees the slot also where the shim hangs.
const bootLimit = 10 * time.Minute

// observeVM copies what is known of the VM into its claim.
func (p *planner) observeVM(c *crdt.Claim, vm VMStatus) {
	c.Ready, c.Reason, c.Accel = vm.Ready, vm.Reason, vm.Accel
	c.StartedAt, c.ReadyAt = vm.StartedAt, vm.ReadyAt
	c.SSHHostKey, c.MeshKey = vm.SSHHostKey, vm.MeshKey
	if vm.Phase == VMLaunching && vm.StartedAt != 0 && !vm.Booted {
		boot := Boot{VMID(c.Instance, c.Slot), vm.StartedAt}
		end := first(p.Timers.Boots, p.out.Timers.Boots, boot, p.Now) + bootLimit
		if p.Now >= end {
			c.Phase, c.Reason = down(vm), orElse(vm.Reason, fmt.Sprintf("the guest did not come up within %v", bootLimit))
			return
		}
		p.wake(end)
	}
	switch vm.Phase {
	case VMRunning:
		c.Phase = crdt.ClaimRunning
	case VMUnhealthy:
		c.Phase = crdt.ClaimUnhealthy
	case VMFailed:
		c.Phase = down(vm)
	default:
		c.Phase = crdt.ClaimLaunching
	}
}

// down is how a claim says that its VM does not come up. Another node takes the slot of
// one that failed, and begins with an empty disk: so a replica that has data is not given
// up for it. It stays where its data is, and its node goes on trying.
func down(vm VMStatus) crdt.ClaimPhase {
	if vm.keeps() {
		return crdt.ClaimUnhealthy
	}
	return crdt.ClaimFailed
}

// keeps says whether a guest has left something on this node.
func (vm VMStatus) keeps() bool { return vm.HasData || vm.HasVolumes }
