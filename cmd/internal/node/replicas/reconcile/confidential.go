package reconcile

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/confidential/keyrelay"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/store/rootnode"
)

// Confidential has what a node needs to run confidential guests.
type Confidential struct {
	// TEE is plan.TEESNP or plan.TEESimulated. With "", the node only stops the key keepers of an earlier run.
	TEE               string
	CBit, ReducedBits int // see vmhost.Confidential
	Network           custody.Network
	Block             func(ctx context.Context, c cid.Cid) ([]byte, error) // reads a block of the store
	Keepers           KeeperVMs
	Relay             KeyRelay
}

// KeeperVMs runs the key keepers, apart from the replicas. *vmhost.Manager implements it.
type KeeperVMs interface {
	VMs
	ConfidentialGuests() []vmhost.ConfidentialGuest
}

// KeyRelay gets confidential guests their keys. *keyrelay.Relay implements it.
type KeyRelay interface {
	Kick()
	Set(duties []keyrelay.Duty)
	Reason(id string) string
	KeysOf(id string) (instances []string, known bool)
	Holders(instance string) (keepers, holders []stmt.Key)
}

// checkProtection returns an error unless an instance and its pack are both confidential, or both not.
func checkProtection(s *appspec.Spec, root *rootnode.Root) error {
	switch isConfidential := root.Run.Confidential != ""; {
	case isConfidential && s.Grant == nil:
		return errors.New("its pack is confidential, but the instance is not; ship the pack under a new name, with a current version of form")
	case !isConfidential && s.IsConfidential():
		return errors.New("the instance is confidential, but its pack is not; build the pack with CONFIDENTIAL")
	}
	return nil
}

// runtime is a confidential pack's root and base, as a launch needs them.
type runtime struct {
	pack  *rootnode.Root
	base  *rootnode.Base
	roots custody.Roots
}

func (r *Reconciler) loadRuntime(ctx context.Context, pack string) (rt runtime, err error) {
	c := r.cfg.Confidential
	if c == nil || c.TEE == "" {
		return rt, errors.New("this node cannot run confidential guests; formd doctor says why")
	}
	id, err := cid.Decode(pack)
	if err == nil {
		rt.pack, err = r.cfg.Content.Pack(ctx, id)
	}
	if err == nil {
		rt.base, err = r.cfg.Content.Base(ctx, rt.pack.Base)
	}
	if err != nil {
		return rt, fmt.Errorf("pack %s: %w", pack, err)
	}
	rawPack, err1 := c.Block(ctx, id)
	rawBase, err2 := c.Block(ctx, rt.pack.Base)
	rt.roots = custody.Roots{rawPack, rawBase}
	return rt, errors.Join(err1, err2)
}

// setLaunch makes vm confidential.
func (r *Reconciler) setLaunch(vm *vmspec.VM, base *rootnode.Base, l custody.Launch, roots custody.Roots) (err error) {
	node := r.cfg.Confidential
	c := &vmspec.Confidential{
		Simulated: node.TEE == nodelabel.TEESimulated, CBit: node.CBit, ReducedBits: node.ReducedBits,
		Start: custody.Start{Network: node.Network, Launch: l, Roots: roots},
	}
	if c.Boot, err = custody.BootOf(base, vm.VCPU, c.Simulated); err != nil {
		return err
	}
	if c.Firmware, err = r.cfg.Content.Path(base.Firmware); err != nil {
		return fmt.Errorf("firmware: %w", err)
	}
	vm.Confidential = c
	return nil
}

// makeConfidential completes the result of defineVM for a confidential instance.
func (r *Reconciler) makeConfidential(ctx context.Context, vm *vmspec.VM, s appspec.Spec, v plan.VM) error {
	rt, err := r.loadRuntime(ctx, vm.Pack)
	if err != nil {
		return err
	}
	s.Pack = vm.Pack
	if err := r.setLaunch(vm, rt.base, custody.ReplicaLaunch(r.cfg.View(), &s, rt.pack, v.Slot.Slot), rt.roots); err != nil {
		return err
	}
	vm.Confidential.Start.Previous = v.Previous
	return nil
}

// secretOutlines returns the secrets of a confidential instance with their sums in place of their values. The VM
// manager sends none to the guest, but notes their names with the volumes, and reports their changes.
func secretOutlines(view *crdt.View, instance string, isPrevious bool) []guestwire.Secret {
	spec, _ := view.Instance(instance)
	if previous, has := spec.Previous(); has && isPrevious {
		spec = previous
	}
	secrets, _ := view.ReleaseSecrets(&spec)
	out := []guestwire.Secret{}
	for _, s := range secrets {
		if isForGuest(s) {
			out = append(out, guestwire.Secret{Name: s.Name, Env: s.Env, Value: s.Sum[:]})
		}
	}
	return out
}

// nodeSecrets returns the secrets of an instance that its nodes may read.
func nodeSecrets(view *crdt.View, instance string) []crdt.Secret {
	if spec, _ := view.Instance(instance); spec.IsConfidential() {
		return slices.DeleteFunc(slices.Clone(view.Secrets(instance)), isForGuest)
	}
	return view.Secrets(instance)
}

// explainKeyWait gives the status of a guest that waits for its key the relay's reason, if it has one.
func (c *Confidential) explainKeyWait(s vmspec.Status) vmspec.Status {
	if c != nil && s.Why.Code == codes.AwaitsKey {
		if reason := c.Relay.Reason(s.ID); reason != "" {
			s.Reason = guestwire.ClipReason(reason)
		}
	}
	return s
}

func (c *Confidential) keeperStatuses() []vmspec.Status {
	if c == nil {
		return nil
	}
	return c.Keepers.List()
}

// keeperID returns the VM ID of an owner's key keeper for a base.
func keeperID(owner stmt.Key, base cid.Cid) string {
	sum := sha256.Sum256(append(owner[:], base.Bytes()...))
	return fmt.Sprintf("keys-%x", sum[:10])
}

func (r *Reconciler) defineKeeper(ctx context.Context, s *appspec.Spec, pack string) (vm vmspec.VM, roots custody.Roots, err error) {
	rt, err := r.loadRuntime(ctx, pack)
	if access, has := r.cfg.Content.(PackAccess); has && err == nil {
		err = access.CheckUse(ctx, s.Owner, cid.MustParse(pack)) // loadRuntime has parsed it
	}
	if err == nil {
		err = checkProtection(s, rt.pack)
	}
	if err != nil {
		return vm, nil, err
	}
	vm = vmspec.VM{
		ID: keeperID(s.Owner, rt.pack.Base), Incarnation: "keys", OwnerKey: s.Owner.String(), Pack: pack, Run: true,
		VCPU: custody.KeeperCPUs, MemoryBytes: plan.KeyKeeperMemory, Guest: guestwire.Config{Hostname: "key-keeper"},
	}
	if r.cfg.Confidential.TEE == nodelabel.TEESimulated { // it restarts when the node gets real hardware, or loses it
		vm.Restart = 1
	}
	var err1, err2 error
	vm.Kernel, err1 = r.cfg.Content.Path(rt.base.Kernel)
	vm.Initrd, err2 = r.cfg.Content.Path(rt.base.Initrd)
	launch := custody.KeeperLaunch(r.cfg.Confidential.Network.ID(), s.Owner, rt.pack.Base.String())
	return vm, rt.roots, errors.Join(err1, err2, r.setLaunch(&vm, rt.base, launch, nil))
}

// syncKeepers runs a key keeper for each owner and base among the duties, and keeps those that still have a key
// that no other has taken over.
func (r *Reconciler) syncKeepers(ctx context.Context, w world.World, planned []plan.KeyDuty) error {
	c := r.cfg.Confidential
	if c == nil {
		return nil
	}
	var duties []keyrelay.Duty
	var vms []vmspec.VM
	existing, hasAdded := c.Keepers.List(), false
	isListed := func(id string) bool { return slices.ContainsFunc(vms, func(vm vmspec.VM) bool { return vm.ID == id }) }
	for _, d := range planned {
		if r.packs.statusOf([]string{d.Pack})[d.Pack].State != plan.Complete {
			continue
		}
		vm, roots, err := r.defineKeeper(ctx, findSpec(w, d.Instance), d.Pack)
		if err != nil {
			r.log.Debug("cannot define a key keeper", "instance", d.Instance, "err", err) // the replica's node reports the error
			continue
		}
		switch {
		case isListed(vm.ID):
		case slices.ContainsFunc(existing, func(s vmspec.Status) bool { return s.ID == vm.ID }):
			vms = append(vms, vm)
		case !d.HasRoom:
			vm.ID = ""
		case hasAdded: // the next plan counts the one that was added
			r.Kick()
			continue
		default:
			vms, hasAdded = append(vms, vm), true
		}
		duties = append(duties, keyrelay.Duty{Instance: d.Instance, Keeper: vm.ID, Roots: roots})
	}
	c.Relay.Set(duties)
	for _, g := range c.Keepers.ConfidentialGuests() {
		if !isListed(g.VM.ID) && c.TEE != "" && g.Status.Phase != vmspec.Stopping && r.hasLastKey(w, g.VM) {
			vms = append(vms, g.VM)
		}
	}
	if err := c.Keepers.Sync(ctx, vms); err != nil {
		return fmt.Errorf("sync key keepers: %w", err)
	}
	return nil
}

// hasLastKey reports whether a key keeper without a duty must stay, because its successor lacks one of its keys. The
// successor is this node's key keeper for a newer base, or else that of another node.
func (r *Reconciler) hasLastKey(w world.World, keeper vmspec.VM) bool {
	relay := r.cfg.Confidential.Relay
	instances, known := relay.KeysOf(keeper.ID)
	if !known { // formd has just started
		for i := range w.Instances {
			if w.Instances[i].Owner.String() == keeper.OwnerKey {
				instances = append(instances, w.Instances[i].ID)
			}
		}
	}
	return slices.ContainsFunc(instances, func(instance string) bool {
		s := findSpec(w, instance)
		if s == nil || !w.MayKeepKeys(s, r.cfg.Self) || r.mustEvict(w, s, false) {
			return false
		}
		keepers, holders := relay.Holders(instance)
		if slices.Contains(keepers, r.cfg.Self) {
			return !slices.Contains(holders, r.cfg.Self)
		}
		return len(holders) < max(1, min(len(keepers), 2))
	})
}

// KeyKeepers returns the live nodes that should run a key keeper for an instance, as of the last plan.
func (r *Reconciler) KeyKeepers(instance string) []stmt.Key {
	w := r.World()
	if s := findSpec(w, instance); s != nil {
		return w.KeyKeepers(s)
	}
	return nil
}
