// Package custodytest has a network with one confidential instance, and processors that no host can forge.
// Its guests run package custody without a VM.
package custodytest

import (
	"crypto/ed25519"
	"crypto/sha256"
	"sync"
	"testing"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/multiformats/go-multihash"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/fogvm/confidential/attest/simulated"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// PrivateKey returns a fixed key for a name.
func PrivateKey(name string) ed25519.PrivateKey {
	seed := sha256.Sum256([]byte(name))
	return ed25519.NewKeyFromSeed(seed[:])
}

// Key returns the public half of PrivateKey.
func Key(name string) stmt.Key { return stmt.KeyOf(PrivateKey(name)) }

// Hardware stands for real processors. It is made once, because its RSA keys take time.
var Hardware = sync.OnceValues(func() (*simulated.Processor, error) { return simulated.New(simulated.Options{Unmarked: true}) })

// World is a private network with the owner "owner", and the nodes "n1", "n2", "n3" and "stranger". The owner's
// instance has copies, and names the first three as its hosts and voters.
type World struct {
	testing.TB
	Network   custody.Network
	Instance  string
	State     *crdt.State // has all statements
	Author    *crdt.Author
	Processor *simulated.Processor
	roots     map[string]custody.Roots // by the CID of a pack
	simulates bool
}

// Must ends the test if err is not nil.
func (w *World) Must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

// New returns a World. confidential is the pack's setting, such as run.ConfidentialOn.
func New(t testing.TB, confidential string) *World { return newWorld(t, confidential, false) }

// NewSimulated is New with grants that also accept simulated processors.
func NewSimulated(t testing.TB, confidential string) *World { return newWorld(t, confidential, true) }

func newWorld(t testing.TB, confidential string, simulates bool) *World {
	w := &World{TB: t, simulates: simulates, Network: custody.Network{Name: "test", Root: Key("root")}, roots: map[string]custody.Roots{}}
	w.State = crdt.NewState(w.Network.ID(), w.Network.Root, crdt.NewModel())
	w.Member(stmt.MemberBody{Key: Key("owner"), Role: stmt.RoleOwner})
	for _, node := range []string{"n1", "n2", "n3", "stranger"} {
		w.Member(stmt.MemberBody{Key: Key(node), Role: stmt.RoleNode})
	}
	var err error
	w.Processor, err = Hardware()
	w.Must(err)
	w.Author, err = authors.New(PrivateKey("owner"), w.Network.ID(), nil)
	w.Must(err)
	w.Instance = w.Create("db", w.NewPack("first", "runtime", confidential))
	return w
}

// Create adds an instance like the World's own.
func (w *World) Create(name, pack string) string {
	hosts := []stmt.Key{Key("n1"), Key("n2"), Key("n3")}
	id, raws, err := w.Author.Create(appspec.Spec{
		Name: name, Replicas: 2, Operators: hosts, Voters: hosts, Replicate: appspec.ReplicateSync,
		Grant: custody.NewGrant(1_800_000_000, w.simulates),
		Pack:  pack,
	})
	w.Apply(raws, err)
	return id
}

// Apply adds statements to the State.
func (w *World) Apply(raws [][]byte, err error) {
	w.Helper()
	w.Must(err)
	for _, raw := range raws {
		_, err := w.State.Apply(raw, time.Time{})
		w.Must(err)
	}
}

// Member signs a statement of the root key.
func (w *World) Member(m stmt.MemberBody) {
	raw, err := stmt.SignMember(PrivateKey("root"), w.Network.ID(), m, nil, 1, 1)
	w.Apply([][]byte{raw}, err)
}

// Change signs a change of the instance.
func (w *World) Change(change func(*appspec.Spec)) { w.Apply(w.Author.Set(w.Instance, change)) }

// SetSecret signs a secret of the instance.
func (w *World) SetSecret(name, value string, env bool) {
	frame, err := seal.New([]byte(value))
	w.Must(err)
	box, to, err := seal.Box(frame, Key("owner"), []stmt.Key{w.Spec().Grant.Key})
	w.Must(err)
	w.Apply(w.Author.SetSecret(w.Instance, crdt.Secret{Name: name, Env: env, Box: box, Sum: frame.Sum(), To: to}))
}

// Spec returns the instance's current spec.
func (w *World) Spec() appspec.Spec {
	spec, _ := w.State.View().Instance(w.Instance)
	return spec
}

// InstanceKey returns the instance's key.
func (w *World) InstanceKey() instancekey.Key {
	return instancekey.Derive(PrivateKey("owner"), w.Instance)
}

// Vendor returns the roots under which the World's Processor counts as real.
func (w *World) Vendor() [][]byte { return [][]byte{w.Processor.Root()} }

// News returns the current statements about the instance and all nodes.
func (w *World) News() *custody.News {
	doc, err := appspec.ParseDocID(w.Instance)
	w.Must(err)
	return &custody.News{Statements: w.State.GrantStatements(doc, []stmt.Key{Key("n1"), Key("n2"), Key("n3"), Key("stranger")})}
}

// NewPack returns the CID of a pack. Equal texts give equal layers, or an equal base. No image exists.
func (w *World) NewPack(layer, runtime, confidential string, ports ...string) string {
	entry := func(kind, text string) rootnode.Entry {
		sum := sha256.Sum256([]byte(kind + text))
		hash, err := multihash.Encode(sum[:], multihash.SHA2_256)
		w.Must(err)
		return rootnode.Entry{
			Kind: kind, Root: cid.NewCidV1(cid.Raw, hash), Size: 4096, SHA256: sum[:], Verity: sum[:], Format: "raw", Chunker: rootnode.DefaultChunker,
		}
	}
	author := PrivateKey("owner").Public().(ed25519.PublicKey)
	base := rootnode.Base{
		Name: "test:1", Author: author, Kernel: entry("kernel", runtime), Initrd: entry("initrd", runtime), Firmware: entry("firmware", ""),
		Modules: entry("modules", ""), Rootfs: entry("rootfs", ""),
		Runtime: &rootnode.Runtime{CommandLine: "quiet", Agent: make([]byte, 32), OpensVariables: true, Firmware: rootnode.FirmwareSummary{
			Digest: make([]byte, 48), Sections: [][3]uint32{{0x80d000, 4096, 2}, {0x80e000, 4096, 3}, {0x810000, 4096, 0x10}}, Table: 0x810c00, Reset: 0x80b004,
		}},
	}
	base.Version = base.FormatVersion()
	rawBase, baseID, err := base.Encode()
	w.Must(err)
	pack := rootnode.Root{Name: "db", Author: author, Base: baseID, Layers: []rootnode.Entry{entry("layer", layer)}}
	pack.Run.Settings = run.Settings{Confidential: confidential}
	for _, word := range ports {
		p, _ := reach.ParsePort(word) // Encode refuses the zero port
		pack.Run.Expose = append(pack.Run.Expose, rootnode.Port{Port: p.Number, Proto: p.Proto, Public: p.Public})
	}
	pack.Version = pack.FormatVersion()
	rawPack, id, err := pack.Encode()
	w.Must(err)
	w.roots[id.String()] = custody.Roots{rawPack, rawBase}
	return id.String()
}

// Roots returns the root nodes of a pack from NewPack, and of its base.
func (w *World) Roots(pack string) custody.Roots { return w.roots[pack] }

// Host describes how a node launches a guest. Tests change it to make the node lie.
type Host struct {
	Node      string
	Start     custody.Start // what the node tells the guest
	HostData  [32]byte      // what the hardware records
	Boot      attest.Boot   // what the hardware measures
	Processor *simulated.Processor
	Report    func(*simulated.Report) // changes the report before the processor signs it; may be nil
}

// ReplicaHost returns the honest host of a replica with the current release.
func (w *World) ReplicaHost(node string, slot int) Host {
	spec := w.Spec()
	pack, _, err := w.roots[spec.Pack].Pack(spec.Pack)
	w.Must(err)
	return w.newHost(node, custody.ReplicaLaunch(w.State.View(), &spec, pack, slot), custody.CPUsOf(&spec))
}

// KeeperHost returns the honest host of a key keeper for the current release.
func (w *World) KeeperHost(node string) Host {
	pack, _, err := w.roots[w.Spec().Pack].Pack(w.Spec().Pack)
	w.Must(err)
	return w.newHost(node, custody.KeeperLaunch(w.Network.ID(), Key("owner"), pack.Base.String()), custody.KeeperCPUs)
}

func (w *World) newHost(node string, l custody.Launch, cpus int) Host {
	h := w.HostOf(w.Network, l, w.Spec().Pack, cpus)
	h.Node = node
	return h
}

// HostOf returns the honest host of any launch from a pack of NewPack, or from its base. It names no node.
func (w *World) HostOf(network custody.Network, l custody.Launch, pack string, cpus int) Host {
	_, base, err := w.roots[pack].Pack(pack)
	w.Must(err)
	boot, err := custody.BootOf(base, cpus, false)
	w.Must(err)
	return Host{Start: custody.Start{Network: network, Launch: l, Roots: w.roots[pack]}, HostData: l.HostData(), Boot: boot, Processor: w.Processor}
}

// Attest returns the hardware's evidence for any report data, as root in the host's guest would get it.
func (w *World) Attest(h Host, data [64]byte) (attest.Evidence, error) {
	measurement, err := h.Boot.Measurement()
	if err != nil {
		return attest.Evidence{}, err
	}
	change := h.Report
	if change == nil {
		change = func(*simulated.Report) {}
	}
	return h.Processor.AttestWith(attest.Expected{Measurement: measurement, HostData: h.HostData, ReportData: data}, change)
}

// Guest is a launched guest.
type Guest struct {
	*custody.Guest
	Request custody.Request // with its evidence
	Error   string          // of its launch
}

// Launch starts a guest, and endorses its key.
func (w *World) Launch(h Host) *Guest {
	var hardware attest.Evidence
	g := &Guest{Guest: custody.NewGuest(custody.GuestConfig{Vendor: w.Vendor(), Report: func(data [64]byte) (_ []byte, err error) {
		hardware, err = w.Attest(h, data)
		return hardware.Report, err
	}})}
	r := g.Handle(custody.Call{Start: &h.Start})
	if r.Error == "" {
		r = g.Handle(custody.Call{Endorsement: &custody.Endorsement{
			Certificates: hardware.Certificates, Node: Key(h.Node), Signature: custody.SignGuestKey(PrivateKey(h.Node), h.Start.Launch, r.State.Evidence.GuestKey),
		}})
	}
	g.Error = r.Error
	if r.Error == "" {
		g.Request = custody.Request{Instance: w.Instance, Evidence: *r.State.Evidence, Roots: h.Start.Roots}
	}
	return g
}

// AskOwner has the owner answer a guest, with the current statements and these marks.
func (w *World) AskOwner(g *Guest, marks ...[]byte) {
	w.Helper()
	owner := custody.NewOwner(w.Network.ID(), w.Network.Root, PrivateKey("owner"), w.Vendor())
	w.Must(owner.Learn(custody.News{Statements: w.News().Statements, Marks: marks}))
	answer, err := owner.Answer(g.Request)
	w.Must(err)
	if r := g.Handle(custody.Call{Answer: &answer}); r.Error != "" {
		w.Fatal(r.Error)
	}
}

// Ask has a holder answer a guest. It returns the error of either, or "".
func (g *Guest) Ask(holder *Guest) string {
	r := holder.Handle(custody.Call{Request: &g.Request})
	if r.Error != "" {
		return r.Error
	}
	return g.Handle(custody.Call{Answer: r.Answer}).Error
}
