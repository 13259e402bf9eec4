package guestmesh

import (
	"context"
	"crypto/ed25519"
	"encoding/base64"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
)

func keyOf(name string) ed25519.PrivateKey {
	seed := make([]byte, ed25519.SeedSize)
	copy(seed, name)
	return ed25519.NewKeyFromSeed(seed)
}

func pub(name string) stmt.Key { return stmt.KeyOf(keyOf(name)) }

// meshKey returns a WireGuard public key; encodeKey encodes it for a claim.
func meshKey(name string) stmt.Key { return stmt.Key([]byte(fmt.Sprintf("%-32.32s", name))) }
func encodeKey(k stmt.Key) string  { return base64.StdEncoding.EncodeToString(k[:]) }

// world is a swarm: the statements of its members, and a host that has them all.
type world struct {
	t     *testing.T
	seq   uint64
	host  *statesync.Replica
	node  map[string]*statesync.Replica // by name; each has its own statements
	olga  *crdt.Author
	id    string
	admit map[string][]byte
}

const netName = "test"

var netID = stmt.NewNetworkID(netName, pub("root"))

func open(t *testing.T, c statesync.ReplicaConfig) *statesync.Replica {
	c.Dir, c.Network, c.Engine = t.TempDir(), netID, crdt.NewModel()
	r, err := statesync.Open(c)
	check(t, err)
	t.Cleanup(func() { r.Close() })
	return r
}

// newWorld returns a swarm in which olga has a laptop, and an instance with replicas on nodes one
// and two. Another owner, otto, has an instance too.
func newWorld(t *testing.T) *world {
	w := &world{t: t, node: map[string]*statesync.Replica{}, admit: map[string][]byte{}}
	w.host = open(t, statesync.ReplicaConfig{Key: keyOf("one"), Root: pub("root")})
	for _, name := range []string{"one", "two", "three"} {
		w.node[name] = open(t, statesync.ReplicaConfig{Key: keyOf(name)})
		w.member(stmt.MemberBody{Key: pub(name), Role: stmt.RoleNode})
	}
	for _, name := range []string{"olga", "otto"} {
		w.member(stmt.MemberBody{Key: pub(name), Role: stmt.RoleOwner})
	}
	w.olga = w.author("olga")
	id, raws, err := w.olga.Create(appspec.Spec{Name: "app", Replicas: 2})
	w.publishAll(raws, err)
	w.id = id
	w.publishAll(w.olga.SetDevice(crdt.Device{Key: pub("laptop"), Name: "laptop", MeshKey: meshKey("laptop")}))
	w.claim("one", crdt.Claim{Slot: 0, MeshKey: encodeKey(meshKey("guest-one"))})
	w.claim("two", crdt.Claim{Slot: 1, MeshKey: encodeKey(meshKey("guest-two"))})
	return w
}

func (w *world) author(name string) *crdt.Author {
	a, err := authors.New(keyOf(name), netID, w.host.OwnerStatements(pub(name)))
	check(w.t, err)
	return a
}

func (w *world) publishAll(raws [][]byte, err error) [][]byte {
	w.t.Helper()
	if err == nil {
		_, err = w.host.Submit(context.Background(), raws...)
	}
	check(w.t, err)
	return raws
}

func (w *world) member(m stmt.MemberBody) []byte {
	w.t.Helper()
	w.seq++
	raw, err := stmt.SignMember(keyOf("root"), netID, m, nil, 1, w.seq)
	return w.publishAll([][]byte{raw}, err)[0]
}

// signClaim returns a node's new claim on olga's instance, without publishing it.
func (w *world) signClaim(node string, c crdt.Claim) []byte {
	w.t.Helper()
	if c.Instance == "" {
		c.Instance = w.id
	}
	c.Owner, c.Phase, c.Ready = pub("olga"), crdt.ClaimRunning, true
	check(w.t, w.node[node].SetClaims(context.Background(), []crdt.Claim{c}))
	raws := w.node[node].ClaimStatements(c.Instance)
	return raws[len(raws)-1]
}

func (w *world) claim(node string, c crdt.Claim) []byte {
	raw := w.signClaim(node, c)
	return w.publishAll([][]byte{raw}, nil)[0]
}

func (w *world) pin() Pin {
	return Pin{Network: netName, Root: pub("root"), Owner: pub("olga"), Node: pub("one"), Instance: w.id}
}

// round sends a Verifier all of the host's statements, plus more.
func (w *world) round(v *Verifier, more ...[]byte) (refused []error) {
	for _, raw := range slices.Concat(w.host.MeshStatements(pub("olga")), more) {
		if err := v.Tell(raw); err != nil {
			refused = append(refused, err)
		}
	}
	v.End(false)
	return refused
}

func formatParties(ps []reach.Party) string {
	var out []string
	for _, p := range ps {
		n := p.Name
		if p.Device.IsZero() {
			n = fmt.Sprintf("%s/%d", p.Name, p.Slot)
		}
		out = append(out, n+"="+strings.TrimSpace(string(p.Key[:])))
	}
	return strings.Join(out, " ")
}

// forged returns raw with another key's signature, or with another author and no signature.
func forged(t *testing.T, raw []byte, by string) []byte {
	t.Helper()
	st, err := stmt.Verify(raw, netID)
	check(t, err)
	if by == "" {
		out := slices.Clone(raw)
		out[len(out)-1] ^= 1
		return out
	}
	st.Author = stmt.Key{}
	out, err := stmt.Sign(keyOf(by), *st)
	check(t, err)
	return out
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
