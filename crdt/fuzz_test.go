package crdt

import (
	"bytes"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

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
	more, err := a.Set(id, func(s *appspec.Spec) {
		s.Replicas = 2
		if err := s.SetFallback(&appspec.Spec{Pack: fallbackPack}, []appspec.FormerSecret{{Name: "KEY"}}, time.Minute); err != nil {
			f.Fatal(err)
		}
	})
	if err != nil {
		f.Fatal(err)
	}
	w.raws = append(w.raws, more...)
	secret, err := a.SetSecret(id, someSecret("KEY", 1))
	if err != nil {
		f.Fatal(err)
	}
	w.raws = append(w.raws, secret...)
	w.node("n1", 1, 1, Node{Labels: map[string]string{"a": "b"}, Holds: []string{"x"}})
	w.claim("n1", 1, 2, Claim{Instance: id, Owner: pub("olga"), Phase: ClaimRunning}, false)
	raw, err := stmt.SignBase(keyOf("n1"), w.net, stmt.BaseBody{Name: "debian:12", CID: "bafy"}, 1, 1)
	w.must(raw, err)
	w.must(SignPublication(keyOf("olga"), w.net, Publication{Slot: 1, Pack: fallbackPack, Proof: "proof", Seq: 1}))
	return w.raws
}

// No body that a member signs makes the state panic, become inconsistent or differ from a second
// state.
func FuzzApply(f *testing.F) {
	kinds := []stmt.Kind{stmt.KindMember, stmt.KindOwner, stmt.KindSpec, stmt.KindNode, stmt.KindClaim, stmt.KindBase, stmt.KindSecret, stmt.KindVouch, stmt.KindPublish, stmt.KindSealed}
	base := seeds(f)
	for _, raw := range base {
		st, err := stmt.Peek(raw, newWorld(f).net)
		if err != nil {
			f.Fatal(err)
		}
		for i, k := range kinds {
			if k == st.Kind {
				f.Add(uint8(i), st.Epoch, st.Seq, []byte(st.Body))
			}
		}
	}
	f.Fuzz(func(t *testing.T, kind uint8, epoch, seq uint64, body []byte) {
		w := newWorld(t)
		k := kinds[int(kind)%len(kinds)]
		who := map[stmt.Kind]string{stmt.KindMember: "root", stmt.KindOwner: "olga", stmt.KindSpec: "olga", stmt.KindSecret: "olga", stmt.KindPublish: "olga", stmt.KindSealed: "olga"}[k]
		if who == "" {
			who = "n1"
		}
		raw, err := stmt.Sign(keyOf(who), stmt.Statement{Kind: k, Network: w.net, Epoch: epoch, Seq: seq, Body: body})
		if err != nil {
			return
		}
		a, b := w.state(), w.state()
		applyAll(a, append(append([][]byte{}, base...), raw))
		applyAll(b, append([][]byte{raw}, base...))
		if render(a.View()) != render(b.View()) {
			t.Fatalf("order matters: %s", diffLines(render(a.View()), render(b.View())))
		}
	})
}

// hostile is a peer that sends fixed bytes and discards its input.
type hostile struct{ r io.Reader }

func (h hostile) Read(b []byte) (int, error)  { return h.r.Read(b) }
func (h hostile) Write(b []byte) (int, error) { return len(b), nil }

// Whatever a peer sends, a session ends without a panic, in both roles.
func FuzzAntiEntropy(f *testing.F) {
	raws := seeds(f)
	w := newWorld(f)
	full, empty := w.state(), w.state()
	applyAll(full, raws)
	for _, pair := range [][2]*State{{full, empty}, {empty, full}} {
		var said bytes.Buffer
		record := func(s *State, r io.Reader) error {
			ses := &Session{Conn: struct {
				io.Reader
				io.Writer
			}{r, &said}, idx: s.currentIndex(), BeforeFrame: func(int) {}, Apply: func([][]byte) error { return nil }}
			_, err := ses.Initiate()
			return err
		}
		if err := record(pair[0], &bytes.Buffer{}); !errors.Is(err, io.EOF) {
			f.Fatal(err)
		}
		f.Add(said.Bytes())
	}
	// Seed with the frames of honest peers in both roles, by buckets and by snapshot.
	part := w.state()
	applyAll(part, raws[:len(raws)/2])
	for _, pair := range [][2]*State{{full, part}, {part, full}, {w.state(), full}} {
		for _, said := range transcript(f, pair[0], pair[1]) {
			f.Add(said)
		}
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		s := w.state()
		applyAll(s, raws[:2])
		for _, respond := range []bool{false, true} {
			ses := &Session{Conn: hostile{bytes.NewReader(b)}, idx: s.currentIndex(), BeforeFrame: func(int) {}, Apply: func(raws [][]byte) error {
				for _, raw := range raws {
					if _, err := s.Apply(raw, time.Time{}); err != nil && !IsBenign(err) {
						return err
					}
				}
				return nil
			}}
			if respond {
				_ = ses.Respond() // any error is fine
			} else if _, err := ses.Initiate(); err == nil && len(b) == 0 {
				t.Fatal("Initiate succeeded although the peer sent nothing")
			}
			if ses.BytesMoved > 2*len(b)+9*maxAESub+maxAEFrame {
				t.Fatalf("the session transferred %d bytes for only %d bytes of peer input", ses.BytesMoved, len(b))
			}
		}
	})
}
