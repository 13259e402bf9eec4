package chain

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/chainfile"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

func keyOf(n byte) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{n}, 32)) }

var (
	rootKey, ownerKey, jobKey, nodeKey, otherNodeKey, strangerKey = keyOf(1), keyOf(2), keyOf(3), keyOf(4), keyOf(5), keyOf(6)

	owner   = stmt.KeyOf(ownerKey)
	network = stmt.Settings{}.NetworkID("test", stmt.KeyOf(rootKey))
)

// world is a private network in which the owner orders web, and nobody runs it yet.
type world struct {
	t         testing.TB
	state     *crdt.State
	author    *crdt.Author
	id        string
	pack      string
	roots     []store.SignedRoot
	otherPack []store.SignedRoot // on another base
}

func (w *world) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) apply(raws [][]byte, err error) {
	w.t.Helper()
	w.must(err)
	for _, raw := range raws {
		_, err := w.state.Apply(raw, time.Time{})
		w.must(err)
	}
}

func (w *world) member(m stmt.MemberBody) []byte {
	raw, err := stmt.SignMember(rootKey, network, m, nil, 1, 1)
	w.must(err)
	return raw
}

func (w *world) makePack(s *store.Store, text string) (string, []store.SignedRoot) {
	image := func(kind string) rootnode.Entry {
		path := filepath.Join(w.t.TempDir(), kind)
		w.must(os.WriteFile(path, []byte(kind+text), 0o600))
		e, err := s.AddImage(w.t.Context(), path, kind, "squashfs")
		w.must(err)
		return e
	}
	base, err := s.PutBase(w.t.Context(), rootnode.Base{Name: "test:1", Kernel: image("kernel"), Rootfs: image("rootfs")}, rootKey)
	w.must(err)
	run := rootnode.RunConfig{VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30, Entrypoint: []string{"/bin/true"}}
	id, err := s.PutPack(w.t.Context(), rootnode.Root{Name: "web", Base: base, Layers: []rootnode.Entry{image("layer")}, Run: run}, ownerKey)
	w.must(err)
	roots, err := s.SignedRoots(w.t.Context(), id)
	w.must(err)
	return id.String(), roots
}

func newWorld(t testing.TB) *world {
	w := &world{t: t, state: crdt.NewState(network, stmt.KeyOf(rootKey), crdt.NewModel())}
	s, err := store.Open(store.Config{Dir: t.TempDir()})
	w.must(err)
	defer s.Close()
	w.pack, w.roots = w.makePack(s, "first")
	_, w.otherPack = w.makePack(s, "second")
	w.apply([][]byte{
		w.member(stmt.MemberBody{Key: owner, Role: stmt.RoleOwner}),
		w.member(stmt.MemberBody{Key: stmt.KeyOf(nodeKey), Role: stmt.RoleNode}),
		w.member(stmt.MemberBody{Key: stmt.KeyOf(otherNodeKey), Role: stmt.RoleNode}),
	}, nil)
	w.author, err = authors.New(ownerKey, network, nil)
	w.must(err)
	var raws [][]byte
	w.id, raws, err = w.author.Create(appspec.Spec{Name: "web", Replicas: 1, Pack: w.pack, Env: map[string]string{"MODE": "shown only in the file"}})
	w.apply(raws, err)
	return w
}

func (w *world) set(change func(*appspec.Spec)) { w.apply(w.author.Set(w.id, change)) }

// claim returns the statement with which a node says that it runs the pack, after change.
func (w *world) claim(node ed25519.PrivateKey, change func(*crdt.Claim)) []byte {
	c := crdt.Claim{Instance: w.id, Owner: owner, Phase: crdt.ClaimRunning, Ready: true, Pack: w.pack, Accel: "kvm"}
	if change != nil {
		change(&c)
	}
	signed, err := crdt.NewRegisters(node, network, 1).Claims(crdt.NewState(network, stmt.Key{}, crdt.NewModel()), []crdt.Claim{c})
	w.must(err)
	return signed[0].Statement().Raw
}

func (w *world) run(node ed25519.PrivateKey, change func(*crdt.Claim)) {
	w.apply([][]byte{w.claim(node, change)}, nil)
}

func (w *world) chain() *Chain {
	id, err := appspec.ParseDocID(w.id)
	w.must(err)
	statements := w.state.ChainStatements(id, func(crdt.Claim) bool { return true })
	return &Chain{Name: "test", Root: stmt.KeyOf(rootKey), Instance: w.id, Statements: statements, Roots: slices.Clone(w.roots)}
}

func (w *world) encode() []byte {
	data, err := w.chain().Encode()
	w.must(err)
	return data
}

func hasLink(r *Report, kind Kind, verdict Verdict, text string) bool {
	return slices.ContainsFunc(r.Links, func(l Link) bool { return l.Kind == kind && l.Verdict == verdict && strings.Contains(l.Text, text) })
}

func TestAnHonestChainHoldsAndPromisesNoMoreThanItProves(t *testing.T) {
	w := newWorld(t)
	w.run(nodeKey, nil)
	c, err := Decode(w.encode())
	w.must(err)
	r := Check(c, Expected{Owner: owner, Site: "web." + names.Label(owner) + ".example.org"})
	var got []string
	for _, l := range r.Links {
		got = append(got, string(l.Kind)+" "+string(l.Verdict))
	}
	if want := "site unchecked, network ok, owner ok, order ok, pack ok, base ok, claim ok, evidence unchecked"; strings.Join(got, ", ") != want {
		t.Errorf("the links are %+v", r.Links)
	}
	if text := r.Conclusion(); !r.Holds() || !strings.Contains(text, "1 node says that it runs it; nothing proves that") || time.Since(r.AsOf) > time.Hour {
		t.Errorf("the conclusion is %q", text)
	}
	if !hasLink(r, KindOrder, OK, "with the variables MODE") || !hasLink(Check(c, Expected{}), KindOwner, Unchecked, owner.String()) {
		t.Errorf("the links are %+v", r.Links)
	}
}

func TestAChainNamesADelegateAndFollowsAVouch(t *testing.T) {
	w := newWorld(t)
	w.set(func(s *appspec.Spec) { s.Operators = []stmt.Key{owner} })
	w.apply(w.author.SetDevice(crdt.Device{Key: stmt.KeyOf(jobKey), May: "deploy:web"}))
	job, err := authors.NewDelegate(jobKey, owner, network, w.state.OwnerStatements(owner))
	w.must(err)
	w.apply(job.Set(w.id, func(s *appspec.Spec) { s.Replicas = 2 }))
	vouch, err := crdt.SignVouch(ownerKey, network, appspec.Vouch{Node: stmt.KeyOf(nodeKey)})
	w.apply([][]byte{vouch}, err)
	w.run(nodeKey, nil)
	w.run(otherNodeKey, func(c *crdt.Claim) { c.Slot = 1 })
	r := Check(w.chain(), Expected{})
	if !r.Holds() || !hasLink(r, KindOrder, OK, "delegate "+stmt.KeyOf(jobKey).String()) || !slices.Equal(r.Nodes, []stmt.Key{stmt.KeyOf(nodeKey)}) {
		t.Errorf("%+v", r)
	}
}

func TestAChainHasNoOtherInstanceAndNoSecret(t *testing.T) {
	w := newWorld(t)
	_, raws, err := w.author.Create(appspec.Spec{Name: "payroll", Replicas: 1, Pack: w.pack})
	w.apply(raws, err)
	w.apply(w.author.SetSecret(w.id, crdt.Secret{Name: "STRIPE_KEY", Box: []byte("box"), Sum: [32]byte{1}}))
	if data := w.encode(); bytes.Contains(data, []byte("payroll")) || bytes.Contains(data, []byte("STRIPE_KEY")) {
		t.Errorf("the chain is %q", data)
	}
}

// mutants has the checks without which a bad chain has held.
type mutants map[string]bool

func (m mutants) wantFailure(t *testing.T, c *Chain, want Expected, kind Kind, text string) {
	t.Helper()
	r := Check(c, want)
	if r.Holds() || !hasLink(r, kind, Failed, text) || !strings.HasPrefix(r.Conclusion(), "Conclude nothing") {
		t.Errorf("%+v", r.Links)
	}
	if want.without = r.failedCheck; Check(c, want).Holds() {
		m[r.failedCheck] = true
	}
}

func TestEachCheckIsNeeded(t *testing.T) {
	needed := mutants{}
	tryBadOrdinaryChains(t, needed)
	tryBadConfidentialChains(t, needed)
	for _, file := range []string{"check.go", "evidence.go"} {
		source, err := os.ReadFile(file)
		calls := regexp.MustCompile(`k\.fails\("([^"]+)"`).FindAllSubmatch(source, -1)
		if err != nil || len(calls) == 0 {
			t.Fatalf("%s has no checks: %v", file, err)
		}
		for _, call := range calls {
			if !needed[string(call[1])] {
				t.Errorf("no bad chain holds without the check %q", call[1])
			}
		}
	}
}

func tryBadOrdinaryChains(t *testing.T, needed mutants) {
	add := func(c *Chain, raws ...[]byte) { c.Statements = append(c.Statements, raws...) }
	withClaim := func(change func(*crdt.Claim)) func(*world, *Chain, *Expected) {
		return func(w *world, c *Chain, _ *Expected) {
			add(c, w.member(stmt.MemberBody{Key: stmt.KeyOf(otherNodeKey), Role: stmt.RoleNode}), w.claim(otherNodeKey, change))
		}
	}
	withSpec := func(change func(*appspec.Spec)) func(*world, *Chain, *Expected) {
		return func(w *world, c *Chain, _ *Expected) { w.set(change); *c = *w.chain() }
	}
	for name, tc := range map[string]struct {
		tamper func(*world, *Chain, *Expected)
		kind   Kind
		text   string
	}{
		"another network":    {func(_ *world, c *Chain, _ *Expected) { c.Name = "other" }, KindNetwork, "statement 1 of"},
		"another root key":   {func(_ *world, c *Chain, _ *Expected) { c.Root = stmt.KeyOf(strangerKey) }, KindNetwork, "statement 1 of"},
		"no root key":        {func(_ *world, c *Chain, _ *Expected) { c.Root = stmt.Key{} }, KindNetwork, "statement 1 of"},
		"a stranger's claim": {func(w *world, c *Chain, _ *Expected) { add(c, w.claim(strangerKey, nil)) }, KindNetwork, ""},
		"a change without its root": {func(w *world, c *Chain, _ *Expected) {
			w.set(func(s *appspec.Spec) { s.PublicChain = true })
			raws, err := w.author.Set(w.id, func(s *appspec.Spec) { s.Replicas = 3 })
			w.must(err)
			add(c, raws...)
		}, KindNetwork, "its epoch's root"},
		"another instance": {func(_ *world, c *Chain, _ *Expected) { c.Instance = strings.Repeat("a", 32) }, KindOrder, "no member"},
		"a deleted instance": {func(w *world, c *Chain, _ *Expected) {
			raws, err := w.author.Delete(w.id)
			w.must(err)
			add(c, raws...)
		}, KindOrder, "deleted"},
		"a removed owner": {func(w *world, c *Chain, _ *Expected) { add(c, w.member(stmt.MemberBody{Key: owner, Revoked: true})) }, KindOrder, "no member"},
		"a removed node": {func(w *world, c *Chain, _ *Expected) {
			add(c, w.member(stmt.MemberBody{Key: stmt.KeyOf(nodeKey), Revoked: true}))
		}, KindClaim, "no node says"},
		"two changes with one number": {func(w *world, c *Chain, _ *Expected) {
			raws, err := w.author.Set(w.id, func(s *appspec.Spec) { s.Replicas = 3 })
			w.must(err)
			st, err := stmt.Reread(raws[0])
			w.must(err)
			st.Time++
			twin, err := stmt.Sign(ownerKey, *st)
			w.must(err)
			add(c, raws[0], twin)
		}, KindOrder, "two different statements"},
		"a stopped instance": {withSpec(func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped }), KindOrder, "has stopped"},
		"no replicas":        {withSpec(func(s *appspec.Spec) { s.Replicas = 0 }), KindOrder, "has stopped"},
		"an unknown demand": {func(w *world, c *Chain, _ *Expected) {
			at := len(c.Statements) - 2
			st, err := stmt.Reread(c.Statements[at])
			w.must(err)
			var body map[string]any
			w.must(cbor.Unmarshal(st.Body, &body))
			ops := body["ops"].(map[any]any)
			ops["later"], ops["critical"] = true, []string{"later"}
			canonical, err := cbor.CanonicalEncOptions().EncMode()
			w.must(err)
			st.Body, err = canonical.Marshal(body)
			w.must(err)
			c.Statements[at], err = stmt.Sign(ownerKey, *st)
			w.must(err)
		}, KindOrder, "cannot check"},
		"a node that is no host": {func(w *world, c *Chain, _ *Expected) {
			w.set(func(s *appspec.Spec) { s.Operators = []stmt.Key{stmt.KeyOf(otherNodeKey)} })
			*c = *w.chain()
			add(c, w.member(stmt.MemberBody{Key: stmt.KeyOf(nodeKey), Role: stmt.RoleNode}), w.claim(nodeKey, nil))
		}, KindClaim, "no node says"},
		"another owner":            {func(_ *world, _ *Chain, e *Expected) { e.Owner = stmt.KeyOf(strangerKey) }, KindOwner, ", not "},
		"another owner's site":     {func(_ *world, _ *Chain, e *Expected) { e.Site = "web." + names.Label(stmt.KeyOf(strangerKey)) + ".org" }, KindSite, "another instance"},
		"the owner's other site":   {func(_ *world, _ *Chain, e *Expected) { e.Site = "shop." + names.Label(owner) + ".org" }, KindSite, "another instance"},
		"another pack":             {func(w *world, c *Chain, _ *Expected) { c.Roots = w.otherPack }, KindPack, "not the pack"},
		"another pack's signature": {func(w *world, c *Chain, _ *Expected) { c.Roots[0].Signature = w.otherPack[0].Signature }, KindPack, "signs"},
		"no base":                  {func(_ *world, c *Chain, _ *Expected) { c.Roots = c.Roots[:1] }, KindPack, "instead of"},
		"another base":             {func(w *world, c *Chain, _ *Expected) { c.Roots[1] = w.otherPack[1] }, KindBase, "not the pack's base"},
		"another base's signature": {func(w *world, c *Chain, _ *Expected) { c.Roots[1].Signature = w.otherPack[1].Signature }, KindBase, "signs"},
		"no claim":                 {func(_ *world, c *Chain, _ *Expected) { c.Statements = c.Statements[:len(c.Statements)-1] }, KindClaim, "no node says"},
		"only a fetching node": {func(w *world, c *Chain, _ *Expected) {
			c.Statements[len(c.Statements)-1] = w.claim(nodeKey, func(c *crdt.Claim) { c.Phase = crdt.ClaimFetching })
		}, KindClaim, "no node says"},
		"a site key":                {func(_ *world, c *Chain, _ *Expected) { c.Site = &chainfile.SiteKey{} }, KindEvidence, "not confidential"},
		"a fake VM":                 {withClaim(func(c *crdt.Claim) { c.Accel = "fake" }), KindClaim, "pretends"},
		"a rival with another pack": {withClaim(func(c *crdt.Claim) { c.Pack = "bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi" }), KindClaim, "another pack"},
		"a release that was undone": {withClaim(func(c *crdt.Claim) { c.Release.Undone = "it crashed" }), KindClaim, "gone back"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.run(nodeKey, nil)
			c, want := w.chain(), Expected{}
			tc.tamper(w, c, &want)
			needed.wantFailure(t, c, want, tc.kind, tc.text)
		})
	}
}

func TestAPackAloneNamesItsAuthor(t *testing.T) {
	w := newWorld(t)
	if r := CheckPack(w.roots, Expected{Owner: owner}); !r.Holds() || r.Pack != w.pack || !strings.Contains(r.Conclusion(), "neither their source nor") {
		t.Errorf("%+v", r)
	}
	if r := CheckPack(w.roots[1:], Expected{}); !r.Holds() || r.Author != stmt.KeyOf(rootKey) {
		t.Errorf("a base: %+v", r)
	}
	if CheckPack(w.roots, Expected{Owner: stmt.KeyOf(rootKey)}).Holds() || CheckPack(nil, Expected{}).Holds() {
		t.Error("another author's pack holds, or none at all")
	}
}

func TestTheConclusionNamesFlagsThatChangeTheSource(t *testing.T) {
	r := CheckPack(newWorld(t).roots, Expected{})
	r.Add(KindSource, OK, "rebuilt")
	if r.Flags = "--entrypoint /bin/evil"; !strings.Contains(r.Conclusion(), r.Flags) {
		t.Error(r.Conclusion())
	}
}

func TestNoChangedByteAndNoCutPasses(t *testing.T) {
	w := newWorld(t)
	w.run(nodeKey, nil)
	data := w.encode()
	passes := func(data []byte) bool {
		c, err := Decode(data)
		return err == nil && Check(c, Expected{}).Holds()
	}
	for at := range data {
		changed := bytes.Clone(data)
		if changed[at] ^= 1 << (at % 8); passes(changed) || passes(data[:at]) {
			t.Errorf("byte %d of %d can be changed, or the file cut there", at, len(data))
		}
	}
	if passes(append(data, 0)) {
		t.Error("a byte can be added")
	}
}

func TestDecodeTellsOtherFilesAndVersions(t *testing.T) {
	for text, want := range map[string]error{"": ErrNoChain, "<html>": ErrNoChain, chainfile.Magic + "2\n": ErrNewer, chainfile.Header: ErrDamaged, chainfile.Header + strings.Repeat("x", chainfile.MaxBytes): ErrDamaged} {
		if _, err := Decode([]byte(text)); !errors.Is(err, want) {
			t.Errorf("%.20q: %v, want %v", text, err, want)
		}
	}
}

func FuzzCheck(f *testing.F) {
	w := newWorld(f)
	w.run(nodeKey, nil)
	f.Add(w.encode())
	f.Fuzz(func(t *testing.T, data []byte) {
		c, err := Decode(data)
		if err != nil {
			return
		}
		if r := Check(c, Expected{}); r.Holds() && (r.Owner != owner || r.Pack != w.pack) {
			t.Errorf("a chain without the owner's signature holds: %+v", r)
		}
	})
}
