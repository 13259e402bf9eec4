package reconcile

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/guestconfig"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/idle"
	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/store/run"
)

// vmStatus returns the status of this host's VMs, for plan. A VM that could not be defined counts
// as failed.
func (r *Reconciler) vmStatus() map[string]plan.VMStatus {
	out := map[string]plan.VMStatus{}
	for _, s := range r.cfg.VMs.List() {
		out[s.ID] = planStatusOf(r.cfg.Confidential.explainKeyWait(s))
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for id, vm := range out {
		if d, defined := r.applied[id]; defined {
			vm.Owner, vm.Kernel = d.Owner, d.KernelVersion
			vm.Size = crdt.Resources{
				CPUs: max(vm.Size.CPUs, d.VCPU), Memory: max(vm.Size.Memory, d.MemoryBytes-d.BorrowedBytes), Disk: max(vm.Size.Disk, d.DiskBytes+d.VolumeBytes),
			}
			if d.Sleep.IsOn() {
				vm.Size.CPUs, vm.Size.Memory = 0, idle.Share(vm.Size.Memory)
			}
			if missing := unsetSecrets(d.VM); vm.Why.Code == codes.Held && len(missing) > 0 && len(missing) < len(d.MissingSecrets) {
				vm.Reason = guestwire.ClipReason(guestconfig.HeldReason(missing))
			}
			out[id] = vm
		}
	}
	for id, b := range r.broken {
		vm, exists := out[id]
		if b.isNext {
			vm.Next = new(plan.VMStatus{Incarnation: b.incarnation, Restart: b.restart, Phase: plan.VMFailed, Reason: b.reason})
			if exists {
				out[id] = vm
			}
			continue
		}
		if exists && vm.Incarnation == b.incarnation && vm.Restart == b.restart {
			vm.Reason = cmp.Or(vm.Reason, b.reason) // it runs with its old definition
			out[id] = vm
			continue
		}
		out[id] = plan.VMStatus{
			Incarnation: b.incarnation, Restart: b.restart, Phase: plan.VMFailed, Reason: b.reason, Why: codes.Why{Code: codes.Other},
			Size: vm.Size, DiskBytes: vm.DiskBytes, VolumeBytes: vm.VolumeBytes, Owner: vm.Owner, HasData: vm.HasData, HasVolumes: vm.HasVolumes,
			Written: vm.Written, IsWrittenAssumed: vm.IsWrittenAssumed,
		}
	}
	return out
}

// publicVMStatus is vmStatus with reasons that every member may read.
func (r *Reconciler) publicVMStatus() map[string]plan.VMStatus {
	all := r.vmStatus()
	if r.cfg.HideReason == nil {
		return all
	}
	for id, vm := range all {
		instance, _, _ := strings.Cut(id, "-")
		if vm.Reason = r.cfg.HideReason(instance, vm.Why, vm.Reason); vm.Next != nil {
			vm.Next.Reason = r.cfg.HideReason(instance, vm.Next.Why, vm.Next.Reason)
		}
		all[id] = vm
	}
	return all
}

// unsetSecrets returns those that a held VM still lacks. Its guest names all that it was started for.
func unsetSecrets(vm vmspec.VM) []string {
	return slices.DeleteFunc(slices.Clone(vm.MissingSecrets), func(name string) bool {
		return slices.ContainsFunc(vm.Secrets, func(s guestwire.Secret) bool { return name == s.Name || name == run.NeededSecret(s.Name, s.Env) })
	})
}

func planStatusOf(s vmspec.Status) plan.VMStatus {
	vm := plan.VMStatus{
		Incarnation: s.Incarnation, Restart: s.Restart, Settings: s.Settings, Phase: plan.VMPhase(s.Phase), Ready: s.Ready,
		Booted: !s.AgentAt.IsZero(), Asleep: s.Asleep, WokenBy: s.WokenBy,
		Reason: s.Reason, Why: s.Why, Accel: s.Accel, StartedAt: unixOf(s.StartedAt), ReadyAt: unixOf(s.ReadyAt),
		SSHHostKey: s.SSHHostKey, MeshKey: s.MeshKey, MeshKeyProof: s.MeshKeyProof, Leased: s.Leased,
		Size:      crdt.Resources{CPUs: s.Size.VCPU, Memory: s.Size.MemoryBytes - s.Size.BorrowedBytes, Disk: s.Size.DiskBytes + s.Size.VolumeBytes},
		DiskBytes: s.Size.DiskBytes, VolumeBytes: s.KeptVolumeBytes, Restored: s.Restored, Borrowed: s.Size.BorrowedBytes,
		Written: s.Written, IsWrittenAssumed: s.IsWrittenAssumed,
		HasData: s.HasData, HasVolumes: s.HasVolumes, DiskUsed: s.Disk.Used, Restarts: s.Restarts, Serves: s.Serves, StartedBeside: s.StartedBeside,
	}
	if s.Next != nil {
		vm.Next = new(planStatusOf(*s.Next))
	}
	return vm
}

func unixOf(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.Unix()
}

func (r *Reconciler) syncVMs(ctx context.Context, w world.World, want []plan.VM) error {
	r.mu.Lock()
	before := maps.Clone(r.applied)
	r.mu.Unlock()
	r.roots.beginStep(r.packs)
	desired, applied := make([]vmspec.VM, 0, len(want)), map[string]vmDefinition{}
	broken := map[string]definitionError{}
	for _, v := range want {
		s := findSpec(w, v.Instance)
		vm, known := before[v.ID]
		if !known && !r.hostKeys.prepareKey(ctx, w, v) {
			continue
		}
		if !v.Keep || !known {
			var err error
			if vm.VM, err = r.defineReplicaVM(ctx, s, v); err != nil {
				broken[v.ID] = definitionError{incarnation: v.Incarnation, restart: v.Restart, reason: err.Error()}
				if vm, known = before[v.ID]; !known {
					continue
				}
				// An existing VM has a disk, so keep its old definition.
			} else {
				vm.Owner = s.Owner
			}
		}
		vm.Run = v.Run
		r.completeVM(&vm, s, v)
		applied[vm.ID] = vm
		if n := v.Next; n != nil {
			next, err := vmDefinition{Owner: s.Owner}, error(nil)
			if next.VM, err = r.defineReplicaVM(ctx, s, *n); err == nil {
				err = next.Validate()
			}
			if err != nil {
				broken[v.ID] = definitionError{incarnation: n.Incarnation, restart: n.Restart, reason: err.Error(), isNext: true}
			} else {
				r.completeVM(&next, s, *n)
				vm.Next = &next.VM
			}
		}
		desired = append(desired, vm.VM)
	}
	if !reflect.DeepEqual(applied, before) {
		if err := saveDefinitions(r.path("vms.json"), applied); err != nil && !onlyEndsVMs(before, applied) {
			return err
		}
	}
	r.mu.Lock()
	changed := !maps.Equal(broken, r.broken)
	r.applied, r.broken = applied, broken
	r.mu.Unlock()
	if changed {
		r.Kick()
	}
	if r.cfg.SetDeletedFunc != nil && !r.onlyRefreshes { // each call makes the host read the notes of all disks
		r.cfg.SetDeletedFunc(func(id, owner string) bool {
			k, err := stmt.ParseKey(owner)
			if err != nil {
				k = before[id].Owner // a stored definition may lack OwnerKey
			}
			return w.VMDeleted(id, k) || isTaskVM(w, id, owner)
		})
	}
	r.renameOutdatedDisks(w)
	if err := r.cfg.VMs.Sync(ctx, desired); err != nil {
		return fmt.Errorf("sync VMs: %w", err)
	}
	return nil
}

// onlyEndsVMs reports whether new definitions differ only by VMs that stop or leave. That needs no write to a full
// disk, because the plan decides anew which VMs run.
func onlyEndsVMs(before, now map[string]vmDefinition) bool {
	for id, d := range now { // any order: all must pass
		old := before[id]
		if old.Run = old.Run && d.Run; !reflect.DeepEqual(old, d) {
			return false
		}
	}
	return true
}

// isTaskVM reports whether a VM belongs to a task of this owner. Its disks are not set aside.
func isTaskVM(w world.World, vm, owner string) bool {
	instance, _, _ := strings.Cut(vm, "-")
	s := findSpec(w, instance)
	if s == nil || s.Owner.String() != owner {
		return false
	}
	// Check the label too: an ordinary instance with a copied variable must not lose its data.
	_, ok := guestwire.ParseTask(s.Env)
	return ok && s.Labels[nodelabel.Tasks] == nodelabel.TasksRun
}

// defineReplicaVM is defineVM for a VM of this node. s is the instance's current spec, or nil.
func (r *Reconciler) defineReplicaVM(ctx context.Context, s *appspec.Spec, v plan.VM) (vmspec.VM, error) {
	if v.Previous {
		previous, _ := s.Previous()
		s = &previous
	}
	vm, err := r.defineOpenedVM(ctx, s, v)
	if err == nil && s.IsConfidential() {
		err = r.makeConfidential(ctx, &vm, *s, v)
	}
	if err != nil {
		r.log.Error("cannot define the VM", "instance", v.Instance, "slot", v.Slot.Slot, "pack", v.Pack, "err", err)
		return vm, err
	}
	vm.Guest.Mesh = r.cfg.GuestMesh.guestMeshConfig(s, r.cfg.Self)
	return vm, nil
}

// completeVM sets the parts of a definition that follow the state without a restart. s may be nil.
func (r *Reconciler) completeVM(vm *vmDefinition, s *appspec.Spec, v plan.VM) {
	if s != nil { // an upload waits for no rollout, and also fills a stopped VM
		vm.Restore, vm.MissingSecrets, vm.Fence = s.Restores[v.Slot.Slot].ID, s.HeldFor, s.EnforcedFence()
		vm.PrecedesRestore = vm.Restore != "" && (v.Keep || vm.Incarnation != v.Incarnation || vm.Restart != v.Restart)
		vm.RestoreIsRequired = s.Restores[v.Slot.Slot].Required && !vm.PrecedesRestore
		vm.NeedsRestore = vm.NeedsRestore && s.RestoreFloor(v.Slot.Slot) > 0 // a kept definition outlasts the order
	}
	if vm.IsFallback = v.Previous; !vm.Owner.IsZero() {
		vm.OwnerKey = vm.Owner.String()
	}
	r.addSlotIdentity(&vm.VM)
	hasFormer := s != nil && len(s.Fallback.Secrets) > 0 && (vm.Incarnation != appspec.Incarnation(s, s.Pack) || vm.Restart != s.RestartToken())
	switch {
	case vm.Confidential != nil:
		vm.Secrets = secretOutlines(r.cfg.View(), v.Instance, hasFormer)
	case r.cfg.Vault == nil || v.Instance == "":
	case hasFormer:
		vm.Secrets, vm.AwaitSecrets = r.cfg.Vault.formerSecrets(v.Instance)
	default:
		vm.Secrets, vm.AwaitSecrets = r.cfg.Vault.Secrets(v.Instance)
	}
	if at := slices.IndexFunc(vm.Secrets, func(s guestwire.Secret) bool { return s.Name == sitepass.SecretName }); at >= 0 {
		vm.Secrets[at].Value = []byte{} // only the host checks it, and the app could test guesses against its hash
	}
}

// vmDefinition is a VM as it was last defined, with its instance's owner. The state no longer has
// the owner once the instance is deleted. Owner is zero if unknown.
type vmDefinition struct {
	vmspec.VM
	Owner stmt.Key `json:"owner,omitzero"`
}

type definitionError struct {
	incarnation string
	restart     uint64
	reason      string
	isNext      bool // it concerns the VM's Next
}

// defineVM builds a VM from a spec and its pack. It uses the size that placement counted, and
// ignores the pack's own.
func defineVM(ctx context.Context, content Content, cache *rootCache, s *appspec.Spec, v plan.VM) (vmspec.VM, error) {
	if s == nil {
		return vmspec.VM{}, fmt.Errorf("instance %s is unknown", v.Instance)
	}
	c, err := cid.Decode(v.Pack)
	if err != nil {
		return vmspec.VM{}, fmt.Errorf("pack %q: %w", v.Pack, err)
	}
	roots, err := cache.load(ctx, content, c)
	if err != nil {
		return vmspec.VM{}, err
	}
	if access, has := content.(PackAccess); has {
		if err := access.CheckUse(ctx, s.Owner, c); err != nil {
			return vmspec.VM{}, fmt.Errorf("pack %s: %w", c, err)
		}
	}
	root, base := roots.pack, roots.base
	if err := checkProtection(s, root); err != nil {
		return vmspec.VM{}, err
	}
	config := guestconfig.Of(s, root, v.Slot.Slot)
	root = guestconfig.Pack(s, root)
	size, volumes := place.Need(*s), root.Run.VolumeBytes()
	if size.Disk < volumes+vmspec.MinDisk {
		return vmspec.VM{}, fmt.Errorf("its disk has %d MiB, and the volumes of its pack alone take %d; ship it again with a newer version of form",
			size.Disk>>20, volumes>>20)
	}
	vm := vmspec.VM{
		ID: v.ID, Incarnation: v.Incarnation, Pack: v.Pack, Run: v.Run, Restart: v.Restart, Leased: v.Leased, Copied: v.Copied,
		VCPU: size.CPUs, MemoryBytes: size.Memory, BorrowedBytes: s.BorrowedMemory(), DiskBytes: size.Disk - volumes, VolumeBytes: volumes,
		Settings: s.SettingsToken(), Guest: config, Fence: s.EnforcedFence(), NeedsRestore: v.NeedsRestore, KernelVersion: base.KernelPackageVersion(),
	}
	setStopTimeout(&vm, s.Partition)
	if s.Sleeps() {
		vm.Sleep.After, vm.Sleep.Paused = s.Sleep.Duration(), s.Paused
	}
	// Under the other contracts, another node would take a stopped replica over.
	vm.MayPowerOff = vm.Guest.Init == guestwire.InitSystemd && len(vm.Guest.Entrypoint) == 0 && cmp.Or(s.Partition, appspec.PartitionKeep) == appspec.PartitionKeep
	if vm.Kernel, err = content.Path(base.Kernel); err != nil {
		return vmspec.VM{}, fmt.Errorf("kernel: %w", err)
	}
	if vm.Initrd, err = content.Path(base.Initrd); err != nil {
		return vmspec.VM{}, fmt.Errorf("initrd: %w", err)
	}
	lowers := slices.Clone(root.Layers) // topmost first
	if base.Modules.Root.Defined() {
		lowers = append(lowers, base.Modules)
	}
	for _, e := range append(lowers, base.Rootfs) {
		p, err := content.Path(e)
		if err != nil {
			return vmspec.VM{}, fmt.Errorf("%s image: %w", e.Kind, err)
		}
		vm.Lowers = append(vm.Lowers, p)
	}
	if root.Run.Image != "" {
		vm.Toolbox = len(vm.Lowers) - len(root.Layers)
	}
	return vm, nil
}

// keepStopTimeout is how long a guest without a STOPTIMEOUT may take to shut down under the contract
// "keep"; a database may have much to save.
const keepStopTimeout = 2 * time.Minute

// setStopTimeout gives a VM the time that its programs may take to stop, and a minute for the rest
// of the shutdown. The contracts other than "keep" promise when a replica has stopped
// (docs/explanation/partitions.md), so there the node's short default applies, whatever the pack asks for.
func setStopTimeout(vm *vmspec.VM, partition string) {
	own := time.Duration(vm.Guest.StopTimeout) * time.Second
	switch {
	case partition != "" && partition != appspec.PartitionKeep:
		vm.Guest.StopTimeout = min(vm.Guest.StopTimeout, run.MaxVotedStopTimeout)
	case own == 0:
		vm.StopTimeout = keepStopTimeout
	case vm.Guest.Init == guestwire.InitSystemd && len(vm.Guest.Entrypoint) > 0:
		vm.StopTimeout = 2*own + time.Minute // the services stop after the entrypoint
	default:
		vm.StopTimeout = own + time.Minute
	}
}

func loadDefinitions(path string) (map[string]vmDefinition, error) {
	out := map[string]vmDefinition{}
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return out, nil
	}
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(b, &out); err != nil {
		// Only a rollout in progress needs the file, and the next step rewrites it.
		return map[string]vmDefinition{}, nil
	}
	return out, nil
}

// saveDefinitions replaces the file atomically. It contains password hashes and SSH host keys.
func saveDefinitions(path string, vms map[string]vmDefinition) error {
	if err := jsonfile.Write(path, vms); err != nil {
		return fmt.Errorf("save VM definitions: %w", err)
	}
	return nil
}
