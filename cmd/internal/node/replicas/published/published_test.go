package published

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ipfs/go-cid"
	carv2 "github.com/ipld/go-car/v2"

	"github.com/formthefog/formation/cmd/internal/protocol/gateway"
	"github.com/formthefog/formation/cmd/internal/protocol/packproof"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/p2p/fair"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

func keyOf(n byte) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{n}, 32)) }

var alice, bob, refusedOwner = keyOf(1), keyOf(2), keyOf(3)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// rig is a node of an open network with a gateway. Only bob is a limited owner.
type rig struct {
	*Catalogue
	t     *testing.T
	store *store.Store
	state *crdt.State
	view  atomic.Pointer[crdt.View]
	base  cid.Cid
	url   string
	seq   uint64
}

func openStore(t *testing.T) *store.Store {
	s := must(store.Open(store.Config{Dir: t.TempDir()}))
	t.Cleanup(func() { must(0, s.Close()) })
	return s
}

func newRig(t *testing.T) *rig {
	t.Parallel()
	r := &rig{t: t, store: openStore(t), state: crdt.NewState(stmt.NetworkID{}, stmt.Key{}, crdt.NewModel())}
	r.view.Store(r.state.View())
	r.base = must(r.store.PutBase(t.Context(), rootnode.Base{Name: "test:1", Kernel: r.image("kernel", 1, 100), Rootfs: r.image("rootfs", 2, 100)}, alice))
	r.Catalogue = NewCatalogue(Config{
		Store: r.store, View: r.view.Load, Offer: func() uint64 { return 8 << 20 }, Logger: slog.New(slog.DiscardHandler),
		Accepts: func(k stmt.Key) bool { return k != stmt.KeyOf(refusedOwner) }, IsLimited: func(k stmt.Key) bool { return k == stmt.KeyOf(bob) },
	})
	server, l := must(NewServer(r.Catalogue)), must(net.Listen("tcp", "127.0.0.1:0"))
	go server.Serve(LimitConnections(l)) // until Close
	t.Cleanup(func() { must(0, server.Close()) })
	r.url = "http://" + l.Addr().String()
	return r
}

func (r *rig) image(kind string, seed byte, size int) rootnode.Entry {
	path, data := filepath.Join(r.t.TempDir(), kind), make([]byte, size)
	must(rand.NewChaCha8([32]byte{seed}).Read(data))
	must(0, os.WriteFile(path, data, 0o600))
	return must(r.store.AddImage(r.t.Context(), path, kind, "raw"))
}

func (r *rig) pack(seed byte, size int, parent *cid.Cid) cid.Cid {
	return must(r.store.PutPack(r.t.Context(), rootnode.Root{
		Name: "web", Base: r.base, Parent: parent, Layers: []rootnode.Entry{r.image("layer", seed, size)},
		Run: rootnode.RunConfig{VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30},
	}, alice))
}

func (r *rig) proof(owner ed25519.PrivateKey, pack cid.Cid) string {
	return packproof.Compute(stmt.KeyOf(owner), must(r.store.Blocks().Get(r.t.Context(), pack)).RawData())
}

func (r *rig) sign(owner ed25519.PrivateKey, p crdt.Publication) {
	r.seq++
	p.Seq = r.seq
	must(r.state.Apply(must(crdt.SignPublication(owner, stmt.NetworkID{}, p)), time.Time{}))
	r.view.Store(r.state.View())
}

func (r *rig) publish(owner ed25519.PrivateKey, slot int, pack cid.Cid) {
	r.sign(owner, crdt.Publication{Slot: slot, Pack: pack.String(), Proof: r.proof(owner, pack)})
}

func (r *rig) request(method, path string) (status int, body []byte) {
	resp := must(http.DefaultClient.Do(must(http.NewRequestWithContext(r.t.Context(), method, r.url+path, nil))))
	defer resp.Body.Close()
	return resp.StatusCode, must(io.ReadAll(resp.Body))
}

func (r *rig) serves(c cid.Cid) bool {
	status, _ := r.request("GET", "/ipfs/"+c.String()+"?format=raw")
	return status == http.StatusOK
}

// blocksOf returns all blocks of a pack by their raw CID, with its IPFS root.
func (r *rig) blocksOf(pack cid.Cid) map[cid.Cid][]byte {
	var file bytes.Buffer
	must(0, r.store.Export(r.t.Context(), pack, &file, store.ForIPFS()))
	out, car := map[cid.Cid][]byte{}, must(carv2.NewBlockReader(&file))
	for b, err := car.Next(); !errors.Is(err, io.EOF); b, err = car.Next() {
		out[cid.NewCidV1(cid.Raw, must(b, err).Cid().Hash())] = b.RawData()
	}
	return out
}

func TestAStrangerGetsAPublishedPackInEveryWay(t *testing.T) {
	r := newRig(t)
	pack := r.pack(10, 1<<20, new(r.pack(11, 100, nil)))
	r.publish(alice, 0, pack)
	for _, name := range []cid.Cid{pack, must(r.store.IPFSRoot(pack))} {
		if got, err := gateway.Pull(t.Context(), openStore(t), r.url+"/ipfs/"+name.String()); err != nil || got != pack {
			t.Errorf("pull %s: %s, %v", name, got, err)
		}
		_, file := r.request("GET", "/ipfs/"+name.String()+"?format=car")
		if got, err := openStore(t).Import(t.Context(), bytes.NewReader(file)); err != nil || got != pack {
			t.Errorf("import the CAR file of %s: %s, %v", name, got, err)
		}
	}
	for c, want := range r.blocksOf(pack) {
		if status, got := r.request("GET", "/ipfs/"+c.String()+"?format=raw"); status != http.StatusOK || !bytes.Equal(got, want) {
			t.Errorf("block %s: status %d, %d bytes", c, status, len(got))
		}
	}
	_, file := r.request("GET", "/ipfs/"+pack.String()+"?format=car&car-order=dfs")
	if _, err := openStore(t).Import(t.Context(), bytes.NewReader(file)); err == nil {
		t.Error("a depth-first CAR file has blocks to which no link leads")
	}
	if !r.serves(probe) {
		t.Error("the probe fails")
	}
}

// The unpublished pack is the parent of the published one, so a path leads to it.
func TestNoBlockOfAnUnpublishedPackIsServed(t *testing.T) {
	r := newRig(t)
	private := r.pack(10, 1<<20, nil)
	public := r.pack(11, 100, &private)
	r.publish(alice, 0, public)
	secret, shared := r.blocksOf(private), r.blocksOf(public)
	var absent, others []string
	for c := range secret {
		if shared[c] != nil {
			delete(secret, c)
			continue
		}
		for _, name := range []cid.Cid{c, cid.NewCidV1(cid.DagCBOR, c.Hash()), cid.NewCidV1(cid.DagProtobuf, c.Hash()), cid.NewCidV0(c.Hash())} {
			absent = append(absent, "/ipfs/"+name.String()+"?format=raw", "/ipfs/"+name.String()+"?format=car")
		}
	}
	for _, start := range []string{private.String(), public.String(), public.String() + "/parent", must(r.store.IPFSRoot(public)).String()} {
		for _, path := range []string{"", "/layers/0/root", "/pack/parent", "/../" + private.String()} {
			for _, query := range []string{"", "raw", "car", "car&car-order=dfs&car-dups=y", "car&dag-scope=block", "car&dag-scope=entity", "tar", "dag-cbor", "dag-json"} {
				others = append(others, "/ipfs/"+start+path+"?format="+query)
			}
		}
	}
	for _, path := range slices.Concat(absent, others) {
		status, body := r.request("GET", path)
		for c, data := range secret {
			if bytes.Contains(body, data[:min(len(data), 1<<10)]) {
				t.Errorf("%s has the unpublished block %s", path, c)
			}
		}
		if head, _ := r.request("HEAD", path); slices.Contains(absent, path) && (status != http.StatusNotFound || head != status) {
			t.Errorf("%s: GET answers %d and HEAD %d", path, status, head)
		}
	}
	if len(secret) < 5 || !r.serves(public) {
		t.Errorf("the test has %d secret blocks, or the gateway serves nothing", len(secret))
	}
}

func TestOnlyTrustlessReadsAreAnswered(t *testing.T) {
	r := newRig(t)
	pack := r.pack(10, 100, nil)
	r.publish(alice, 0, pack)
	chunk := must(r.store.Pack(t.Context(), pack)).Layers[0].Root
	for _, tc := range []struct {
		method, path string
		want         int
	}{
		{"GET", "/", 404}, {"GET", "/ipns/name.invalid?format=raw", 404}, {"GET", "/ipfs/nonsense?format=raw", 404}, {"GET", "/v1/packs", 404},
		{"GET", "/ipfs/" + chunk.String(), 406}, {"PUT", "/ipfs/" + pack.String(), 405},
		{"GET", "/ipfs/" + cid.NewCidV1(cid.DagCBOR, chunk.Hash()).String() + "?format=car", 404},
	} {
		if got, body := r.request(tc.method, tc.path); got != tc.want {
			t.Errorf("%s %s: got %d %q, want %d", tc.method, tc.path, got, body, tc.want)
		}
	}
}

func TestOnlyAnEntitledAndAcceptedOwnerPublishes(t *testing.T) {
	r := newRig(t)
	pack := r.pack(10, 100, nil)
	r.sign(bob, crdt.Publication{Pack: pack.String(), Proof: r.proof(alice, pack)})
	r.publish(refusedOwner, 0, pack)
	if r.serves(pack) {
		t.Error("a copied proof, or a refused owner, publishes the pack")
	}
	r.publish(bob, 0, pack)
	if !r.serves(pack) {
		t.Error("an owner who has the pack cannot publish it")
	}
	r.sign(alice, crdt.Publication{})
	if !r.serves(pack) {
		t.Error("one owner withdraws the publication of another")
	}
	r.sign(bob, crdt.Publication{})
	if r.serves(pack) || r.serves(r.base) {
		t.Error("the withdrawn pack or its base is still served")
	}
}

func TestAWithdrawalEndsARunningDownload(t *testing.T) {
	r := newRig(t)
	const size = 24 << 20 // more than the buffers of a socket
	pack := r.pack(10, size, nil)
	for _, name := range []cid.Cid{pack, must(r.store.IPFSRoot(pack))} {
		r.publish(alice, 0, pack)
		resp := must(http.Get(r.url + "/ipfs/" + name.String() + "?format=car"))
		r.sign(alice, crdt.Publication{})
		if n := must(io.Copy(io.Discard, resp.Body)); resp.StatusCode != http.StatusOK || n >= size {
			t.Errorf("%s: status %d, %d bytes", name, resp.StatusCode, n)
		}
		must(0, resp.Body.Close())
	}
}

func TestALimitedOwnersPacksAreKeptUpToAnEighthOfTheOffer(t *testing.T) {
	r := newRig(t)
	first, second, large := r.pack(10, 600<<10, nil), r.pack(11, 600<<10, nil), r.pack(12, 3<<20, nil)
	r.publish(bob, 0, first)
	r.publish(bob, 1, second)
	r.publish(alice, 0, large)
	if kept := r.Current(t.Context()).Kept(); len(kept) != 2 || slices.Contains(kept, second) || !r.serves(second) {
		t.Errorf("the node keeps %v; it should serve %s without keeping it", kept, second)
	}
}

func TestConnectionsAndStalledReadersAreLimited(t *testing.T) {
	t.Parallel()
	l := &fairListener{must(net.Listen("tcp", "127.0.0.1:0")), fair.New(1, 1), 50 * time.Millisecond}
	defer l.Close()
	first := must(net.Dial("tcp", l.Addr().String()))
	defer first.Close()
	served := must(l.Accept())
	go l.Accept() // until Close
	second := must(net.Dial("tcp", l.Addr().String()))
	defer second.Close()
	if _, err := second.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("a connection over the limit: %v", err)
	}
	testwait.Until(t, 30*time.Second, "a write to a client that does not read fails", func() bool {
		_, err := served.Write(make([]byte, 4<<20))
		return errors.Is(err, os.ErrDeadlineExceeded)
	})
	must(0, served.Close())
	if l.places.Taken() != 0 {
		t.Error("a closed connection keeps its place")
	}
}

func TestPackagesAreServedOnlyWhilePublishedAndWithinTheLimit(t *testing.T) {
	r := newRig(t)
	root, install := *must(r.store.Pack(t.Context(), r.pack(10, 100, nil))), make(rootnode.Digest, 32)
	root.Source = &rootnode.SourceRecord{Digest: install, Installs: []rootnode.Digest{install}}
	pack, kept := must(r.store.PutPack(t.Context(), root, alice)), r.image("packages", 11, 2<<20) // bob may keep 1 MiB
	must(0, r.store.KeepPackages(install, kept))
	packages, other := must(r.store.OfferPackages(pack)), r.pack(12, 100, nil)
	publish := func(owner ed25519.PrivateKey, slot int, pack cid.Cid, proof string) {
		r.sign(owner, crdt.Publication{Slot: slot, Pack: pack.String(), Proof: proof, Packages: packages.String()})
	}
	want := func(served bool, when string) {
		t.Helper()
		if r.serves(packages) != served || r.serves(kept.Root) != served || slices.Contains(r.Current(t.Context()).Kept(), packages) != served {
			t.Errorf("%s: want served and kept = %t", when, served)
		}
	}
	r.publish(alice, 0, pack)
	want(false, "only the pack is published")
	publish(alice, 1, other, r.proof(alice, other))
	want(false, "the publication of another pack names them")
	publish(keyOf(4), 0, pack, r.proof(alice, pack))
	want(false, "the proof is wrong")
	publish(refusedOwner, 0, pack, r.proof(refusedOwner, pack))
	want(false, "the owner is refused")
	publish(bob, 0, pack, r.proof(bob, pack))
	want(false, "they exceed the owner's room")
	publish(alice, 0, pack, r.proof(alice, pack))
	want(true, "they are published")
	r.sign(alice, crdt.Publication{})
	want(false, "they are withdrawn")
}
