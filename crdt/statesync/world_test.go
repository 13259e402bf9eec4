package statesync

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// gone returns a network of two nodes, where n2 has a record, a claim and a tombstone.
func gone(t testing.TB) (w *world, id string) {
	w = newWorld(t)
	w.admit("n1", stmt.RoleNode)
	w.admit("n2", stmt.RoleNode)
	w.admit("olga", stmt.RoleOwner)
	id, raws, err := w.author("olga", nil).Create(appspec.Spec{Name: "hello"})
	if err != nil {
		t.Fatal(err)
	}
	w.raws = append(w.raws, raws...)
	w.node("n1", 1, 1, crdt.Node{})
	w.node("n2", 1, 1, crdt.Node{})
	w.claim("n2", 1, 2, crdt.Claim{Instance: id, Owner: pub("olga"), Phase: crdt.ClaimRunning}, false)
	w.claim("n2", 1, 3, crdt.Claim{Instance: id, Owner: pub("olga"), Slot: 1}, true)
	return w, id
}

const testPack = "bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi"

func mustID(t *testing.T, raw []byte, w *world) stmt.ID {
	t.Helper()
	st, err := stmt.Peek(raw, w.net)
	if err != nil {
		t.Fatal(err)
	}
	return st.ID
}

// seeds returns one statement of every stored kind.
func seeds(f *testing.F) [][]byte {
	w := newWorld(f)
	w.admit("n1", stmt.RoleNode)
	w.admit("olga", stmt.RoleOwner)
	a := w.author("olga", nil)
	id, raws, err := a.Create(appspec.Spec{Name: "hello", Env: map[string]string{"A": "1"}})
	if err != nil {
		f.Fatal(err)
	}
	w.raws = append(w.raws, raws...)
	more, err := a.Set(id, func(s *appspec.Spec) { s.Replicas = 2 })
	if err != nil {
		f.Fatal(err)
	}
	w.raws = append(w.raws, more...)
	secret, err := a.SetSecret(id, someSecret("KEY", 1))
	if err != nil {
		f.Fatal(err)
	}
	w.raws = append(w.raws, secret...)
	w.node("n1", 1, 1, crdt.Node{Labels: map[string]string{"a": "b"}, Holds: []string{"x"}})
	w.claim("n1", 1, 2, crdt.Claim{Instance: id, Owner: pub("olga"), Phase: crdt.ClaimRunning}, false)
	raw, err := stmt.SignBase(keyOf("n1"), w.net, stmt.BaseBody{Name: "debian:12", CID: "bafy"}, 1, 1)
	w.must(raw, err)
	return w.raws
}

// someSecret returns a secret with a fake box, which the state never opens.
func someSecret(name string, value byte) crdt.Secret {
	return crdt.Secret{Name: name, Sum: [32]byte{value}, Box: []byte{value, value}, To: []stmt.Key{pub("n1")}, Env: value%2 == 0}
}

// transcript runs one session and returns the bytes that each side sent.
func transcript(t testing.TB, a, b *crdt.State) [2][]byte {
	ca, cb := net.Pipe()
	var said [2]bytes.Buffer
	converse := func(s *crdt.State, c net.Conn, i int) error {
		_, err := s.Converse(tee{c, &said[i]}, i == 0, func([][]byte) error { return nil })
		return err
	}
	done := make(chan error, 1)
	go func() { done <- converse(b, cb, 1) }()
	if err := converse(a, ca, 0); err != nil {
		t.Fatal(err)
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	return [2][]byte{said[0].Bytes(), said[1].Bytes()}
}

type tee struct {
	net.Conn
	said *bytes.Buffer
}

func (t tee) Write(b []byte) (int, error) {
	t.said.Write(b)
	return t.Conn.Write(b)
}

// keyOf returns a fixed private key by name.
func keyOf(name string) ed25519.PrivateKey {
	seed := make([]byte, ed25519.SeedSize)
	copy(seed, name)
	return ed25519.NewKeyFromSeed(seed)
}

func pub(name string) stmt.Key { return stmt.KeyOf(keyOf(name)) }

var testNow = time.Unix(1_750_000_000, 0)

// world builds the statements of a private network.
type world struct {
	t       interface{ Fatalf(string, ...any) }
	net     stmt.NetworkID
	root    stmt.Key
	authors uint64
	seq     uint64
	raws    [][]byte
}

func newWorld(t interface{ Fatalf(string, ...any) }) *world {
	root := pub("root")
	return &world{t: t, net: stmt.NewNetworkID("test", root), root: root}
}

func (w *world) must(raw []byte, err error) []byte {
	if err != nil {
		w.t.Fatalf("statement: %v", err)
	}
	w.raws = append(w.raws, raw)
	return raw
}

func (w *world) member(m stmt.MemberBody) []byte {
	w.seq++
	return w.must(stmt.SignMember(keyOf("root"), w.net, m, nil, 1, w.seq))
}

func (w *world) admit(name string, role stmt.Role) []byte {
	return w.member(stmt.MemberBody{Key: pub(name), Role: role})
}

func (w *world) author(name string, raws [][]byte) *crdt.Author { return w.delegate(name, name, raws) }

// delegate returns an Author for owner with the key of name.
func (w *world) delegate(name, owner string, raws [][]byte) *crdt.Author {
	w.authors++
	a, err := crdt.NewAuthorFor(keyOf(name), pub(owner), w.net, raws, rand.NewChaCha8([32]byte{byte(w.authors), byte(w.authors >> 8)}), func() time.Time { return testNow })
	if err != nil {
		w.t.Fatalf("author: %v", err)
	}
	return a
}

func (w *world) register(name string, kind stmt.Kind, epoch, seq uint64, body []byte, err error) []byte {
	if err != nil {
		w.t.Fatalf("body: %v", err)
	}
	return w.must(stmt.Sign(keyOf(name), stmt.Statement{Kind: kind, Network: w.net, Epoch: epoch, Seq: seq, Body: body}))
}

func (w *world) node(name string, epoch, seq uint64, n crdt.Node) []byte {
	return w.floored(name, epoch, seq, n, crdt.Version{})
}

// floored returns a node record that voids the claims before floor.
func (w *world) floored(name string, epoch, seq uint64, n crdt.Node, floor crdt.Version) []byte {
	body, err := crdt.EncodeNode(n, floor)
	return w.register(name, stmt.KindNode, epoch, seq, body, err)
}

func (w *world) claim(name string, epoch, seq uint64, c crdt.Claim, gone bool) []byte {
	body, err := crdt.EncodeClaim(c, gone)
	return w.register(name, stmt.KindClaim, epoch, seq, body, err)
}

func (w *world) base(name string, seq uint64, base string) []byte {
	body, err := stmt.Marshal(stmt.BaseBody{Name: base, CID: testPack})
	return w.register(name, stmt.KindBase, 0, seq, body, err)
}

// render prints a whole View.
func render(v *crdt.View) string {
	var b strings.Builder
	line := func(what string, x any) {
		j, err := json.Marshal(x)
		if err != nil {
			panic(err)
		}
		fmt.Fprintf(&b, "%s %s\n", what, j)
	}
	for _, s := range v.Instances() {
		line("instance", s)
		for _, c := range v.Claims(s.ID) {
			line("  claim", c)
		}
		for _, c := range v.Secrets(s.ID) {
			line("  secret", c)
		}
	}
	for _, n := range v.Nodes() {
		line("node", n)
		line("  claims", v.ClaimsBy(n.Key))
	}
	for _, k := range v.Members() {
		q, bounded := v.Quota(k)
		line("member", fmt.Sprint(k, v.Roles(k), v.Revoked(k), v.OperatorOf(k), q, bounded))
	}
	for _, o := range []string{"olga", "otto"} {
		line("devices", v.Devices(pub(o)))
	}
	line("any", v.AnyOwner())
	line("bases", v.Bases())
	return b.String()
}

// applyAll applies raws in order and ignores errors.
func applyAll(s *crdt.State, raws [][]byte) {
	for _, raw := range raws {
		_, _ = s.Apply(raw, time.Time{})
	}
}

// diffLines returns the lines that only one of two texts has.
func diffLines(want, got string) string {
	var out strings.Builder
	w, g := strings.Split(want, "\n"), strings.Split(got, "\n")
	for _, l := range w {
		if !slices.Contains(g, l) {
			out.WriteString("\n- " + l)
		}
	}
	for _, l := range g {
		if !slices.Contains(w, l) {
			out.WriteString("\n+ " + l)
		}
	}
	return out.String()
}

// create creates an instance of owner and returns its statements.
func (w *world) create(owner string) (id string, raws [][]byte, err error) {
	id, raws, err = w.author(owner, nil).Create(appspec.Spec{Name: "app", Replicas: 1})
	w.raws = append(w.raws, raws...)
	return id, raws, err
}

func (w *world) state() *crdt.State { return crdt.NewState(w.net, w.root, crdt.NewModel()) }

// storedWhere returns the statements of s that match.
func storedWhere(s *crdt.State, match func(*stmt.Statement) bool) [][]byte {
	return slices.DeleteFunc(s.Held(), func(raw []byte) bool {
		st, err := stmt.Reread(raw)
		return err != nil || !match(st)
	})
}

// waitLimit is how long tests poll for a condition.
const waitLimit = 20 * time.Second
