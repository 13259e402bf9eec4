package packaccess

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/packproof"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

func keyOf(n byte) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{n}, 32)) }

var (
	alice, bob, mallory = keyOf(1), keyOf(2), keyOf(3)
	host, stranger      = Asker{Node: stmt.KeyOf(keyOf(4))}, Asker{Node: stmt.KeyOf(keyOf(5))}
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// rig is a node of an open network that has one pack of alice.
type rig struct {
	*Rules
	t          *testing.T
	state      *crdt.State
	authors    map[stmt.Key]*crdt.Author
	pack, base cid.Cid
	holders    map[string]stmt.Key // of slot 0, by instance
	removed    [2]stmt.Key         // an owner and its former device
}

func newRig(t *testing.T) *rig {
	s := must(store.Open(store.Config{Dir: t.TempDir()}))
	t.Cleanup(func() { s.Close() })
	image := func(kind, format string) rootnode.Entry {
		path := filepath.Join(t.TempDir(), kind)
		must(0, os.WriteFile(path, []byte(kind), 0o600))
		return must(s.AddImage(t.Context(), path, kind, format))
	}
	r := &rig{t: t, state: crdt.NewState(stmt.NetworkID{}, stmt.Key{}, crdt.NewModel()), authors: map[stmt.Key]*crdt.Author{}, holders: map[string]stmt.Key{}}
	r.base = must(s.PutBase(t.Context(), rootnode.Base{
		Name: "test:1", Kernel: image("kernel", "vmlinuz"), Initrd: image("initrd", "cpio"), Modules: image("modules", "squashfs"), Rootfs: image("rootfs", "squashfs"),
	}, alice))
	r.pack = must(s.PutPack(t.Context(), rootnode.Root{
		Name: "web", Base: r.base, Layers: []rootnode.Entry{image("layer", "squashfs")}, Run: rootnode.RunConfig{VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30},
	}, alice))
	r.Rules = must(Open(Config{Path: filepath.Join(t.TempDir(), "marks"), Store: s, View: r.state.View, World: r.worldOf, RemovedDevice: r.isRemoved}))
	return r
}

func (r *rig) isRemoved(owner, key stmt.Key) bool { return r.removed == [2]stmt.Key{owner, key} }

// worldOf has no nodes but the holders, so none is a spare.
func (r *rig) worldOf(v *crdt.View) world.World {
	w := world.World{Instances: v.Instances(), Claims: map[string][]crdt.Claim{}, MayRun: func(*appspec.Spec, stmt.Key) bool { return true }}
	for id, node := range r.holders {
		w.Claims[id] = []crdt.Claim{{Node: node, Instance: id}}
	}
	return w
}

func (r *rig) apply(raws [][]byte, err error) {
	for _, raw := range must(raws, err) {
		must(r.state.Apply(raw, time.Time{}))
	}
}

func (r *rig) authorOf(owner ed25519.PrivateKey) *crdt.Author {
	if r.authors[stmt.KeyOf(owner)] == nil {
		r.authors[stmt.KeyOf(owner)] = must(authors.New(owner, stmt.NetworkID{}, nil))
	}
	return r.authors[stmt.KeyOf(owner)]
}

// ship signs an instance of a pack, which a node then claims.
func (r *rig) ship(owner ed25519.PrivateKey, pack cid.Cid, on Asker, proofs ...string) string {
	id, raws, err := r.authorOf(owner).Create(appspec.Spec{Name: "web", Replicas: 1, PackProofs: proofs, Pack: pack.String()})
	r.holders[id] = on.Node
	r.apply(raws, err)
	return id
}

func (r *rig) publish(owner ed25519.PrivateKey, p crdt.Publication) {
	raw, err := crdt.SignPublication(owner, stmt.NetworkID{}, p)
	r.apply([][]byte{raw}, err)
}

func (r *rig) rootBlock() []byte {
	return must(r.cfg.Store.Blocks().Get(r.t.Context(), r.pack)).RawData()
}

func (r *rig) proofOf(owner ed25519.PrivateKey) string {
	return packproof.Compute(stmt.KeyOf(owner), r.rootBlock())
}

func session(owner ed25519.PrivateKey) Asker { return Asker{Owner: stmt.KeyOf(owner)} }

func (r *rig) want(mayGet bool, askers ...Asker) {
	r.t.Helper()
	for _, a := range askers {
		if r.MayGet(r.t.Context(), a, r.pack) != mayGet {
			r.t.Errorf("MayGet(%+v) is %v", a, !mayGet)
		}
		// Not even a host gets a private root as a chunk, which would be for another owner's pack.
		if isPublic := r.MayGet(r.t.Context(), Asker{}, r.pack); r.MayGet(r.t.Context(), a, cid.NewCidV1(cid.Raw, r.pack.Hash())) != isPublic {
			r.t.Errorf("MayGet(%+v) of the root as a chunk is %v", a, !isPublic)
		}
		if err := r.CheckUse(r.t.Context(), a.Owner, r.pack); !a.Owner.IsZero() && a.Device.IsZero() && errors.Is(err, ErrPrivate) == mayGet {
			r.t.Errorf("CheckUse for %s: %v", a.Owner, err)
		}
	}
}

func TestOnlyItsHostsAndItsOwnerGetAPrivatePack(t *testing.T) {
	r := newRig(t)
	r.want(false, host, stranger, session(mallory))
	r.ship(alice, r.pack, host)
	r.want(true, host, session(alice))
	r.want(false, stranger, session(mallory), Asker{})
}

func TestNamingAPackOrCopyingAProofGivesNoRightToIt(t *testing.T) {
	r := newRig(t)
	r.ship(bob, r.pack, host, r.proofOf(bob))
	r.ship(mallory, r.pack, stranger, r.proofOf(bob))
	r.ship(mallory, r.pack, Asker{})
	must(0, r.Receive(t.Context(), stmt.KeyOf(mallory), r.pack, r.proofOf(bob)))
	r.want(true, host, session(bob))
	r.want(false, stranger, session(mallory))
	if len(r.marks) > 0 {
		t.Errorf("a wrong proof is kept: %v", r.marks)
	}
}

func TestEveryPeerGetsABase(t *testing.T) {
	r := newRig(t)
	r.ship(mallory, r.base, host)
	if !r.MayGet(t.Context(), stranger, r.base) {
		t.Error("the base is hidden")
	}
}

func TestAClaimMayArriveAfterTheRequest(t *testing.T) {
	r := newRig(t)
	var latest atomic.Pointer[crdt.View] // a State is for one goroutine
	latest.Store(r.state.View())
	r.cfg.View = latest.Load
	synctest.Test(t, func(t *testing.T) {
		if r.AwaitRight(t.Context(), stranger, r.pack) {
			t.Error("a node without a claim gets the pack")
		}
		answer := make(chan bool)
		go func() { answer <- r.AwaitRight(t.Context(), host, r.pack) }()
		synctest.Wait()
		r.ship(alice, r.pack, host)
		latest.Store(r.state.View())
		if !<-answer {
			t.Error("the node that has claimed the instance does not get the pack")
		}
	})
}

func TestARemovedKeyLosesThePackThatItHasBuilt(t *testing.T) {
	r := newRig(t)
	builder := stmt.KeyOf(alice)
	r.apply(r.authorOf(bob).SetDevice(crdt.Device{Key: builder, May: "deploy:web"}))
	r.ship(bob, r.pack, host, r.proofOf(bob))
	asDevice := Asker{Owner: stmt.KeyOf(bob), Device: builder}
	r.want(true, asDevice, session(alice))
	r.apply(r.authorOf(bob).RemoveDevice(builder))
	r.removed = [2]stmt.Key{asDevice.Owner, builder}
	for _, a := range []Asker{asDevice, session(alice)} {
		if r.MayGet(t.Context(), a, r.pack) {
			t.Errorf("%+v still gets the pack", a)
		}
	}
	r.want(true, host, session(bob))
}

func TestAnUpgradeKeepsThePackForThoseWhoRunIt(t *testing.T) {
	r := newRig(t)
	r.ship(bob, r.pack, host)
	r.want(false, host, session(bob))
	must(0, r.AdoptUsers(t.Context()))
	r.ship(mallory, r.pack, stranger)
	r.want(true, host, session(bob))
	r.want(false, stranger, session(mallory))
}

func TestAnOwnerKeepsItsRightBeforeItsSpecAndAfterItsInstance(t *testing.T) {
	r := newRig(t)
	must(0, r.Receive(t.Context(), stmt.KeyOf(bob), r.pack, r.proofOf(bob)))
	r.want(true, session(bob))

	r = newRig(t)
	id := r.ship(bob, r.pack, host, r.proofOf(bob))
	must(0, r.Remember(t.Context()))
	r.apply(r.authorOf(bob).Delete(id))
	r.Rules = must(Open(r.cfg))
	r.want(true, session(bob))
	r.want(false, host, stranger, session(mallory))
}

func TestALimitedKeyGetsThePacksOfTheAppsThatItMayRead(t *testing.T) {
	r := newRig(t)
	r.ship(alice, r.pack, host)
	for n, c := range []struct {
		may  crdt.Scopes
		gets bool
	}{{"read", true}, {"deploy:web", true}, {"shell:web", true}, {"deploy:other", false}} {
		key := stmt.KeyOf(keyOf(byte(10 + n)))
		r.apply(r.authorOf(alice).SetDevice(crdt.Device{Key: key, May: c.may}))
		r.want(c.gets, Asker{Owner: stmt.KeyOf(alice), Device: key})
	}
}

func TestAPackIsNotPrivateWhileAnEntitledOwnerPublishesIt(t *testing.T) {
	r := newRig(t)
	r.ship(alice, r.pack, host)
	r.publish(mallory, crdt.Publication{Pack: r.pack.String(), Proof: r.proofOf(alice)})
	r.want(false, stranger, session(mallory))
	r.publish(alice, crdt.Publication{Pack: r.pack.String(), Proof: r.proofOf(alice)})
	r.want(true, stranger, session(mallory))
	r.publish(alice, crdt.Publication{Seq: 1})
	r.want(false, stranger, session(mallory))
	forMembers := crdt.Publication{Seq: 2, Pack: r.pack.String(), Proof: packproof.ForMembers(stmt.KeyOf(alice), r.rootBlock())}
	r.publish(alice, forMembers)
	r.want(true, stranger, session(mallory))
	if IsProven(forMembers, r.rootBlock()) {
		t.Error("a pack for the members counts as one for the world")
	}
}
