package guestmesh

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
)

const all = "laptop=laptop app/1=guest-two"

// A guest's peers follow every change in the swarm.
func TestPeersFollowTheSwarm(t *testing.T) {
	for _, tt := range []struct {
		name   string
		change func(w *world)
		want   string
	}{
		{"no change", func(*world) {}, all},
		{"a phone", func(w *world) {
			w.publishAll(w.olga.SetDevice(crdt.Device{Key: pub("phone"), Name: "phone", MeshKey: meshKey("phone")}))
		}, "laptop=laptop phone=phone app/1=guest-two"},
		{"the laptop is removed", func(w *world) { w.publishAll(w.olga.RemoveDevice(pub("laptop"))) }, "app/1=guest-two"},
		{"another instance", func(w *world) {
			id, raws, err := w.olga.Create(appspec.Spec{Name: "db", Replicas: 1})
			w.publishAll(raws, err)
			w.claim("three", crdt.Claim{Instance: id, MeshKey: encodeKey(meshKey("guest-three"))})
		}, ""}, // order depends on the instance's ID: compared below
		{"the other replica gets a new mesh key", func(w *world) { w.claim("two", crdt.Claim{Slot: 1, MeshKey: encodeKey(meshKey("again"))}) }, "laptop=laptop app/1=again"},
		{"the other replica moves", func(w *world) {
			w.claim("three", crdt.Claim{Slot: 1, Generation: 2, MeshKey: encodeKey(meshKey("guest-three"))})
		}, "laptop=laptop app/1=guest-three app/1=guest-two"},
		{"the other node drops its claim", func(w *world) {
			check(w.t, w.node["two"].SetClaims(context.Background(), nil))
			w.publishAll(w.node["two"].Held(), nil)
		}, "laptop=laptop"},
		{"the other node is revoked", func(w *world) { w.member(stmt.MemberBody{Key: pub("two"), Role: stmt.RoleNode, Revoked: true}) }, "laptop=laptop"},
		{"the owner restricts the operators", func(w *world) {
			w.publishAll(w.olga.Set(w.id, func(s *appspec.Spec) { s.Operators = []stmt.Key{pub("one")} }))
		}, "laptop=laptop"},
		{"scaled down", func(w *world) { w.publishAll(w.olga.Set(w.id, func(s *appspec.Spec) { s.Replicas = 1 })) }, "laptop=laptop"},
		{"deleted", func(w *world) { w.publishAll(w.olga.Delete(w.id)) }, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newWorld(t)
			v := NewVerifier(w.pin())
			if got := formatParties(v.Parties()); got != "" {
				t.Fatalf("peers before the first round: %s, want none", got)
			}
			if refused := w.round(v); len(refused) > 0 {
				t.Fatal(refused)
			}
			if got := formatParties(v.Parties()); got != all {
				t.Fatalf("%s, want %s", got, all)
			}
			tt.change(w)
			if refused := w.round(v); len(refused) > 0 {
				t.Fatal(refused)
			}
			fresh := NewVerifier(w.pin())
			w.round(fresh)
			got, anew := formatParties(v.Parties()), formatParties(fresh.Parties())
			if got != anew {
				t.Errorf("the updated verifier has the peers %s, a fresh one has %s", got, anew)
			}
			if tt.name != "another instance" && got != tt.want {
				t.Errorf("%s, want %s", got, tt.want)
			}
		})
	}
}

// No forgery by the host gives the guest a wrong peer, and each refusal has a reason.
func TestHostsThatLie(t *testing.T) {
	other := crdt.Device{Key: pub("spy"), Name: "spy", MeshKey: meshKey("spy")}
	for _, tt := range []struct {
		name  string
		tells func(w *world) [][]byte
		why   error
		want  string // "" means unchanged
	}{
		{"bytes that are not a statement", func(*world) [][]byte { return [][]byte{{}, {0x82}, []byte("a peer, please")} }, stmt.ErrEncoding, ""},
		{"an oversized statement", func(*world) [][]byte { return [][]byte{make([]byte, stmt.MaxStatement+1)} }, stmt.ErrTooLarge, ""},
		{"a device with a forged owner signature", func(w *world) [][]byte {
			return [][]byte{forged(w.t, last(w.author("olga").SetDevice(other)), "")}
		}, stmt.ErrSignature, ""},
		{"a device signed by the host", func(w *world) [][]byte {
			return [][]byte{forged(w.t, last(w.author("olga").SetDevice(other)), "one")}
		}, ErrUnwanted, ""},
		{"a device of another owner", func(w *world) [][]byte { return [][]byte{last(w.author("otto").SetDevice(other))} }, ErrUnwanted, ""},
		{"a device signed by another device", func(w *world) [][]byte {
			return [][]byte{forged(w.t, last(w.author("olga").SetDevice(other)), "laptop")}
		}, ErrUnwanted, ""},
		{"a device's mesh key with a forged owner signature", func(w *world) [][]byte {
			d := crdt.Device{Key: pub("laptop"), Name: "laptop", MeshKey: meshKey("spy")}
			return [][]byte{forged(w.t, last(w.author("olga").SetDevice(d)), "")}
		}, stmt.ErrSignature, ""},
		{"another node's claim with a forged signature", func(w *world) [][]byte {
			return [][]byte{forged(w.t, w.signClaim("two", crdt.Claim{Slot: 1, MeshKey: encodeKey(meshKey("spy"))}), "")}
		}, stmt.ErrSignature, ""},
		{"a claim on a slot beyond the replica count", func(w *world) [][]byte {
			return [][]byte{w.signClaim("three", crdt.Claim{Slot: 5, MeshKey: encodeKey(meshKey("spy"))})}
		}, nil, ""},
		{"the host claims another slot", func(w *world) [][]byte {
			raw := w.signClaim("one", crdt.Claim{Slot: 1, Generation: 9, MeshKey: encodeKey(meshKey("spy"))})
			w.claim("one", crdt.Claim{Slot: 0, MeshKey: encodeKey(meshKey("guest-one"))})
			return [][]byte{raw}
		}, nil, ""},
		{"a claim by a non-member", func(w *world) [][]byte {
			w.node["stranger"] = open(w.t, statesync.ReplicaConfig{Key: keyOf("stranger")})
			return [][]byte{w.signClaim("stranger", crdt.Claim{Slot: 1, Generation: 9, MeshKey: encodeKey(meshKey("spy"))})}
		}, crdt.ErrNotMember, ""},
		{"an admission not signed by the root key", func(w *world) [][]byte {
			raw, err := stmt.SignMember(keyOf("one"), netID, stmt.MemberBody{Key: pub("stranger"), Role: stmt.RoleNode}, nil, 1, 1)
			check(w.t, err)
			return [][]byte{raw}
		}, stmt.ErrAuthority, ""},
		{"a spec with more replicas, signed by the host", func(w *world) [][]byte {
			raws, err := w.author("olga").Set(w.id, func(s *appspec.Spec) { s.Replicas = 64 })
			return [][]byte{forged(w.t, last(raws, err), "one")}
		}, ErrUnwanted, ""},
		{"statements of another network", func(w *world) [][]byte {
			a, err := authors.New(keyOf("olga"), stmt.NewNetworkID("other", pub("root")), nil)
			check(w.t, err)
			return [][]byte{last(a.SetDevice(other))}
		}, stmt.ErrNetwork, ""},
		{"a replayed older claim", func(w *world) [][]byte {
			old := w.host.ClaimStatements(w.id)
			w.claim("two", crdt.Claim{Slot: 1, MeshKey: encodeKey(meshKey("again"))})
			return old
		}, crdt.ErrStale, "laptop=laptop app/1=again"},
		{"a replay of a removed device", func(w *world) [][]byte {
			old := w.host.OwnerStatements(pub("olga"))
			w.publishAll(w.olga.RemoveDevice(pub("laptop")))
			return old
		}, crdt.ErrStale, "app/1=guest-two"},
		{"a replay of a revoked node", func(w *world) [][]byte {
			old := w.host.MeshStatements(pub("olga"))
			return append([][]byte{w.member(stmt.MemberBody{Key: pub("two"), Role: stmt.RoleNode, Revoked: true})}, old...)
		}, crdt.ErrStale, "laptop=laptop"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newWorld(t)
			v := NewVerifier(w.pin())
			w.round(v)
			lie := tt.tells(w)
			w.round(v) // what is new
			refused := w.round(v, lie...)
			if tt.why != nil && !slices.ContainsFunc(refused, func(err error) bool { return errors.Is(err, tt.why) }) {
				t.Errorf("refused for %v, want %v", refused, tt.why)
			}
			want := tt.want
			if want == "" {
				want = all
			}
			if got := formatParties(v.Parties()); got != want {
				t.Errorf("peers %s, want %s", got, want)
			}
		})
	}
}

func last(raws [][]byte, err error) []byte {
	if err != nil {
		panic(err)
	}
	return raws[len(raws)-1]
}

// A host that withholds statements can only remove peers.
func TestHostsThatWithholdStatements(t *testing.T) {
	w := newWorld(t)
	v := NewVerifier(w.pin())
	w.round(v)
	v.End(false)
	if got := formatParties(v.Parties()); got != "" {
		t.Errorf("peers after an empty round: %s, want none", got)
	}
	w.round(v)
	if got := formatParties(v.Parties()); got != all {
		t.Errorf("%s, want %s", got, all)
	}
}

// New locations make the guest configure its peers at any moment, also in the middle of a round.
func TestPeersStayWhileARoundReplacesTheirClaims(t *testing.T) {
	w := newWorld(t)
	v := NewVerifier(w.pin())
	w.round(v)
	for slot, node := range []string{"one", "two"} { // the guest's own claim, and its peer's
		check(t, v.Tell(w.claim(node, crdt.Claim{Slot: slot, StartedAt: 7, MeshKey: encodeKey(meshKey("guest-" + node))})))
		if got := formatParties(v.Parties()); got != all {
			t.Errorf("peers after a new claim of %s: %q, want %q", node, got, all)
		}
		v.Begin() // the stream breaks
	}
}

// A flood of statements fills a bounded memory, and evicts nothing.
func TestStoredStatementsAreBounded(t *testing.T) {
	w := newWorld(t)
	v := NewVerifier(w.pin())
	w.round(v)
	v.byteLimit = 64 << 10
	seed := keyOf("invite").Seed()
	invite, err := stmt.NewInvite(keyOf("root"), netID, seed, stmt.InviteBody{Roles: []stmt.Role{stmt.RoleNode}, Expires: stmt.MaxTime})
	check(t, err)
	full := false
	for i := 0; i < 1000 && !full; i++ { // each is a node that the host's own ticket admits
		m := stmt.MemberBody{Key: stmt.Key{1, byte(i), byte(i >> 8), 1}, Role: stmt.RoleNode}
		raw, err := stmt.SignMember(keyOf("invite"), netID, m, invite, 0, 0)
		check(t, err)
		switch err := v.Tell(raw); {
		case errors.Is(err, ErrFull):
			full = true
		case err != nil:
			t.Fatal(err)
		}
	}
	held := 0
	for _, raw := range v.state.Held() {
		held += len(raw)
	}
	if !full || held > v.byteLimit {
		t.Fatalf("full %v, %d bytes", full, held)
	}
	if refused := w.round(v); len(refused) > 0 {
		t.Errorf("statements that were already stored were refused: %v", refused)
	}
	if got := formatParties(v.Parties()); got != all {
		t.Errorf("%s, want %s", got, all)
	}
}

func TestPendingStatementsAreBounded(t *testing.T) {
	w := newWorld(t)
	v := NewVerifier(w.pin())
	w.round(v)
	w.node["stranger"] = open(t, statesync.ReplicaConfig{Key: keyOf("stranger")})
	for i := range 3 * maxPending {
		if err := v.Tell(w.signClaim("stranger", crdt.Claim{Slot: i % 64, Generation: uint64(i + 1)})); !errors.Is(err, crdt.ErrNotMember) {
			t.Fatal(err)
		}
		if n := v.state.Pending(); n > maxPending {
			t.Fatalf("%d statements wait", n)
		}
	}
	w.round(v)
	if got := formatParties(v.Parties()); got != all {
		t.Errorf("%s, want %s", got, all)
	}
}
