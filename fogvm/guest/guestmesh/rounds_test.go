package guestmesh

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"testing"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
)

// history returns the successive sets of statements that a host has for its guest.
func history(w *world) (states [][][]byte) {
	then := func() { states = append(states, w.host.MeshStatements(pub("olga"))) }
	then()
	w.claim("two", crdt.Claim{Slot: 1, MeshKey: encodeKey(meshKey("again"))})
	then()
	w.publishAll(w.olga.SetDevice(crdt.Device{Key: pub("phone"), Name: "phone", MeshKey: meshKey("phone")}))
	then()
	w.claim("three", crdt.Claim{Slot: 1, Generation: 2, MeshKey: encodeKey(meshKey("guest-three"))})
	then()
	w.publishAll(w.olga.RemoveDevice(pub("laptop")))
	then()
	id, raws, err := w.olga.Create(appspec.Spec{Name: "db", Replicas: 1})
	w.publishAll(raws, err)
	w.claim("two", crdt.Claim{Instance: id, MeshKey: encodeKey(meshKey("guest-db"))})
	then()
	w.member(stmt.MemberBody{Key: pub("two"), Role: stmt.RoleNode, Revoked: true})
	then()
	w.publishAll(w.olga.Set(w.id, func(s *appspec.Spec) { s.Replicas = 1 }))
	then()
	w.publishAll(w.olga.Delete(w.id))
	then()
	return states
}

// session is a guest that receives incremental rounds, and the stream to it.
type session struct {
	v      *Verifier
	teller guestwire.StatementSender
}

// round runs one round over a lossless stream. The guest's side mirrors [Mesh].
func (s *session) round(t *rapid.T, all [][]byte) {
	host, agent := net.Pipe()
	done := make(chan error, 1)
	go func() {
		defer agent.Close()
		done <- func() error {
			for {
				n, err := guestwire.ReadNews(agent)
				if err != nil {
					return err
				}
				for _, g := range n.Gone {
					s.v.Gone(g)
				}
				for _, raw := range n.Statements {
					_ = s.v.Tell(raw) // a refusal is acknowledged
				}
				if !n.End {
					continue
				}
				s.v.End(n.Since)
				var m guestwire.MeshReport
				m.Sum, m.Again, m.All = s.v.Acknowledge()
				return guestwire.WriteMeshReport(agent, m)
			}
		}()
	}()
	_, err := s.teller.Round(host, guestwire.HashStatements(all))
	if err := errors.Join(err, <-done, host.Close()); err != nil {
		t.Fatal(err)
	}
}

// Incremental rounds give the same state as full rounds, so no removal gets lost. This holds if the
// host lies or withholds, if statements cannot be applied yet, and if the stream breaks.
func TestIncrementalRoundsEqualFullRounds(t *testing.T) {
	w := newWorld(t)
	states := history(w)
	rapid.Check(t, func(t *rapid.T) {
		s, dumb := &session{v: NewVerifier(w.pin())}, NewVerifier(w.pin())
		if rapid.Bool().Draw(t, "few are remembered") {
			s.v.trackLimit = 5
		}
		for i := range rapid.IntRange(1, 7).Draw(t, "rounds") {
			s.v.byteLimit = rapid.SampledFrom([]int{MaxBytes, 3000, 2000}).Draw(t, "room") // small limits simulate a full guest
			dumb.byteLimit = s.v.byteLimit
			all := slices.Clone(rapid.SampledFrom(states).Draw(t, "state"))
			if rapid.IntRange(0, 2).Draw(t, "kept back") == 0 {
				all = slices.DeleteFunc(all, func([]byte) bool { return rapid.Bool().Draw(t, "this") })
			}
			if rapid.IntRange(0, 3).Draw(t, "out of order") == 0 {
				slices.Reverse(all)
			}
			switch rapid.IntRange(0, 5).Draw(t, "stream") {
			case 0: // the stream breaks, maybe within a round
				for _, raw := range all[:rapid.IntRange(0, len(all)).Draw(t, "heard")] {
					_ = s.v.Tell(raw)
					_ = dumb.Tell(raw)
				}
				s.teller = guestwire.StatementSender{}
				s.v.Begin()
				dumb.Begin()
			case 1:
				all = append(all, []byte("no statement"))
			}
			s.round(t, all)
			for _, raw := range all {
				_ = dumb.Tell(raw)
			}
			dumb.End(false)
			if s.v.trackLimit < maxTracked {
				continue // a full guest misses claims, so only removals are checked
			}
			if got, want := formatParties(s.v.Parties()), formatParties(dumb.Parties()); got != want {
				t.Fatalf("round %d: incremental rounds give the peers %s, full rounds give %s", i, got, want)
			}
		}
		if got, want := sorted(s.v.Lasting()), sorted(dumb.Lasting()); !slices.Equal(got, want) {
			t.Fatalf("the lasting statements differ: %d after incremental rounds, %d after full rounds", len(got), len(want))
		}
	})
}

func sorted(raws [][]byte) (out []string) {
	for _, raw := range raws {
		out = append(out, string(raw))
	}
	slices.Sort(out)
	return out
}

type countingConn struct {
	net.Conn
	n atomic.Int64
}

func (c *countingConn) Write(b []byte) (int, error) { c.n.Add(int64(len(b))); return c.Conn.Write(b) }
func (c *countingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.n.Add(int64(n))
	return n, err
}

// An unchanged round has a constant cost, and a change costs only its own size.
func TestCostOfRounds(t *testing.T) {
	type cost struct{ all, same, claim, device, revoked int64 }
	measured := map[int]cost{}
	for _, instances := range []int{1, 8} {
		w := newWorld(t)
		var claims []crdt.Claim
		var ids []string
		for i := range instances {
			id, raws, err := w.olga.Create(appspec.Spec{Name: fmt.Sprint("big", i), Replicas: 32})
			w.publishAll(raws, err)
			ids = append(ids, id)
			for slot := range 32 {
				claims = append(claims, crdt.Claim{Instance: id, Owner: pub("olga"), Slot: slot, Phase: crdt.ClaimRunning, MeshKey: encodeKey(meshKey(fmt.Sprint(i, "/", slot)))})
			}
		}
		check(t, w.node["three"].SetClaims(context.Background(), claims))
		for _, id := range ids {
			w.publishAll(w.node["three"].ClaimStatements(id), nil)
		}
		b := boot(t, t.TempDir(), w.config())
		c := &countingConn{Conn: b.host}
		var teller guestwire.StatementSender
		peers := 0
		round := func() int64 {
			before := c.n.Load()
			m, err := teller.Round(c, guestwire.HashStatements(w.host.MeshStatements(pub("olga"))))
			if err != nil || m.Refused != 0 || m.All || len(m.Again) > 0 {
				t.Fatalf("%+v, %v", m, err)
			}
			peers = m.Peers
			return c.n.Load() - before
		}
		var got cost
		got.all, got.same = round(), round()
		was := peers
		w.claim("two", crdt.Claim{Slot: 1, MeshKey: encodeKey(meshKey("again"))})
		got.claim = round()
		w.publishAll(w.olga.RemoveDevice(pub("laptop")))
		got.device = round()
		w.member(stmt.MemberBody{Key: pub("two"), Role: stmt.RoleNode, Revoked: true})
		got.revoked = round()
		if peers != was-2 {
			t.Errorf("%d peers remain of %d, want two fewer", peers, was)
		}
		measured[instances] = got
		t.Logf("%d claims: full round %d bytes, no change %d, one claim %d, device removed %d, node removed %d",
			len(claims)+2, got.all, got.same, got.claim, got.device, got.revoked)
	}
	few, many := measured[1], measured[8]
	const numbers = 40 // more digits in a report and a clock
	if many.all < 4*few.all || many.same > few.same+numbers || many.claim > few.claim+numbers || many.revoked > few.revoked+numbers {
		t.Errorf("round sizes with 8 instances %+v, with 1 instance %+v; only the full round should grow", many, few)
	}
	if few.same > 300 || few.claim > 2000 || few.revoked > 2000 {
		t.Errorf("%+v", few)
	}
}

func TestIncrementalRoundNeedsAFullRoundFirst(t *testing.T) {
	w := newWorld(t)
	m := New(Config{})
	close(m.started)
	m.verifier = NewVerifier(w.pin())
	host, agent := net.Pipe()
	defer host.Close()
	heard := make(chan error, 1)
	go func() { heard <- m.Hear(t.Context(), agent) }()
	check(t, guestwire.WriteNews(host, guestwire.News{End: true, Since: true}))
	if err := <-heard; !errors.Is(err, guestwire.ErrFrame) {
		t.Error(err)
	}
}
