package packguard

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/packproof"
	"github.com/formthefog/formation/store"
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
	*Guard
	t          *testing.T
	state      *crdt.State
	authors    map[stmt.Key]*crdt.Author
	pack, base cid.Cid
}

func newRig(t *testing.T) *rig {
	s := must(store.Open(store.Config{Dir: t.TempDir()}))
	t.Cleanup(func() { s.Close() })
	image := func(kind, format string) store.Entry {
		path := filepath.Join(t.TempDir(), kind)
		must(0, os.WriteFile(path, []byte(kind), 0o600))
		return must(s.AddImage(t.Context(), path, kind, format))
	}
	r := &rig{t: t, state: crdt.NewState(stmt.NetworkID{}, stmt.Key{}, crdt.NewModel()), authors: map[stmt.Key]*crdt.Author{}}
	r.base = must(s.PutBase(t.Context(), store.Base{
		Name: "test:1", Kernel: image("kernel", "vmlinuz"), Initrd: image("initrd", "cpio"), Modules: image("modules", "squashfs"), Rootfs: image("rootfs", "squashfs"),
	}, alice))
	r.pack = must(s.PutPack(t.Context(), store.Root{
		Name: "web", Base: r.base, Layers: []store.Entry{image("layer", "squashfs")}, Run: store.RunConfig{VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30},
	}, alice))
	r.Guard = must(Open(filepath.Join(t.TempDir(), "marks"), s, r.state.View))
	return r
}

func (r *rig) apply(raws [][]byte, err error) {
	for _, raw := range must(raws, err) {
		must(r.state.Apply(raw, time.Time{}))
	}
}

func (r *rig) authorOf(owner ed25519.PrivateKey) *crdt.Author {
	if r.authors[stmt.KeyOf(owner)] == nil {
		r.authors[stmt.KeyOf(owner)] = must(crdt.NewAuthor(owner, stmt.NetworkID{}, nil))
	}
	return r.authors[stmt.KeyOf(owner)]
}

// ship signs an instance of a pack, on one host or on any.
func (r *rig) ship(owner ed25519.PrivateKey, pack cid.Cid, on Asker, proofs ...string) string {
	s := crdt.Spec{Name: "web", Pack: pack.String(), PackProofs: proofs}
	if !on.Node.IsZero() {
		s.Operators = []stmt.Key{on.Node}
	}
	id, raws, err := r.authorOf(owner).Create(s)
	r.apply(raws, err)
	return id
}

func (r *rig) proofOf(owner ed25519.PrivateKey) string {
	return packproof.Compute(stmt.KeyOf(owner), must(r.store.Blocks().Get(r.t.Context(), r.pack)).RawData())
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
	r.want(true, stranger, session(mallory))
	r.ship(alice, r.pack, host)
	r.want(true, host, session(alice))
	r.want(false, stranger, session(mallory), Asker{})
}

func TestNamingAPackOrCopyingAProofGivesNoRightToIt(t *testing.T) {
	r := newRig(t)
	r.ship(bob, r.pack, host, r.proofOf(bob))
	r.ship(mallory, r.pack, stranger, r.proofOf(bob))
	r.ship(mallory, r.pack, Asker{})
	must(0, r.Receive(t.Context(), stmt.KeyOf(mallory), r.pack, r.proofOf(bob), func() error { return nil }))
	r.want(true, host, session(bob))
	r.want(false, stranger, session(mallory))
	if len(r.marks) > 0 {
		t.Errorf("a wrong proof is kept: %v", r.marks)
	}
}

func TestNobodyCanHideAPackThatRunsAnywhereOrABase(t *testing.T) {
	r := newRig(t)
	r.ship(alice, r.pack, Asker{})
	r.ship(mallory, r.pack, host, r.proofOf(mallory))
	r.ship(mallory, r.base, host)
	r.want(true, stranger, session(bob))
	if !r.MayGet(t.Context(), stranger, r.base) {
		t.Error("the base is hidden")
	}
}

func TestAPackIsPrivateBeforeItsSpecAndAfterItsInstance(t *testing.T) {
	r := newRig(t)
	must(0, r.Receive(t.Context(), stmt.KeyOf(bob), r.pack, r.proofOf(bob), func() error {
		r.want(false, stranger)
		return nil
	}))
	r.want(true, session(bob))

	r = newRig(t)
	id := r.ship(alice, r.pack, host)
	must(0, r.Remember(t.Context()))
	r.apply(r.authorOf(alice).Delete(id))
	r.Guard = must(Open(r.path, r.store, r.state.View))
	r.want(true, session(alice))
	r.want(false, stranger, session(mallory))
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
	sign := func(owner ed25519.PrivateKey, p crdt.Publication) {
		raw, err := crdt.SignPublication(owner, stmt.NetworkID{}, p)
		r.apply([][]byte{raw}, err)
	}
	sign(mallory, crdt.Publication{Pack: r.pack.String(), Proof: r.proofOf(alice)})
	r.want(false, stranger, session(mallory))
	sign(alice, crdt.Publication{Pack: r.pack.String(), Proof: r.proofOf(alice)})
	r.want(true, stranger, session(mallory))
	sign(alice, crdt.Publication{Seq: 1})
	r.want(false, stranger, session(mallory))
}
