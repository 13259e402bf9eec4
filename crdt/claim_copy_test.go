package crdt

import (
	"math"
	"reflect"
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

func holderPart(peers int, problem string) *Copy {
	c := &Copy{Origin: math.MaxUint64, Epoch: 1 << 50, Holder: pub("n1"), Generation: 3, Holds: true, HasCopy: true, Whole: true, Listed: true}
	for i := range peers {
		c.Peers = append(c.Peers, CopyPeer{
			Node: stmt.Key{byte(i + 1)}, State: CopyCatchingUp, Roles: WantedStandby | WantedVoter, BehindBytes: 1 << 30, InStepAt: 1 << 31, Problem: problem,
		})
	}
	return c
}

func roundTrip(t *testing.T, c Claim) Claim {
	t.Helper()
	b, err := decodeClaim(&stmt.Statement{Body: encoded(t, c)})
	if err != nil {
		t.Fatal(err)
	}
	return b.toClaim(rec{author: c.Node})
}

func TestClaimCarriesItsCopyAndMove(t *testing.T) {
	base := Claim{Node: pub("n1"), Instance: appspec.DocID{1}.String(), Owner: pub("olga")}
	holder, standby := base, base
	holder.Phase, holder.Copy, holder.Move = ClaimRunning, holderPart(2, "its disk is full"), MoveResult{ID: "m1", Failed: "no room"}
	standby.CopyOnly, standby.Copy = true, &Copy{Origin: 7, Epoch: 9, Holder: pub("n2"), Waits: "no majority", Missing: []stmt.Key{pub("n2")}, NeedsOwner: true}
	for _, c := range []Claim{holder, standby} {
		if got := roundTrip(t, c); !reflect.DeepEqual(got, c) {
			t.Errorf("%+v arrives as %+v", c, got)
		}
	}
	var signed struct {
		Gone bool `cbor:"gone"`
	}
	if err := stmt.Unmarshal(encoded(t, standby), &signed); err != nil || !signed.Gone {
		t.Errorf("a standby's register is not signed as a tombstone: %v", err)
	}
}

func TestClaimWithCopyFitsItsLimit(t *testing.T) {
	long := strings.Repeat("x", 300)
	c := Claim{
		Node: pub("n1"), Instance: appspec.DocID{1}.String(), Owner: pub("olga"), Generation: 9, Phase: ClaimUnhealthy, Reason: long, Pack: long[:59],
		Address: long[:15], Address6: long[:39], MeshKey: long[:44], SSHHostKey: long[:80], Accel: "kvm", SpecGeneration: 300, StartedAt: 1 << 31, ReadyAt: 1 << 31,
		Home: Home{pub("n2"), long[:15], long[:39]}, Follows: true, Copy: holderPart(appspec.MaxCopies-1, ""),
	}
	if got := roundTrip(t, c); !reflect.DeepEqual(got.Copy, c.Copy) || got.Reason == "" {
		t.Errorf("a usual claim with all standbys arrives as %+v", got)
	}
	c.Copy, c.Move, c.Release = holderPart(3*appspec.MaxCopies, long), MoveResult{ID: long[:appspec.MaxMoveID], Failed: long}, ReleaseState{Trial: 300, Undone: long}
	if got := roundTrip(t, c); !got.Copy.Holds || len(got.Copy.Peers) < 2 || got.Move.ID != c.Move.ID || got.Move.Failed == "" || got.Release.Undone == "" {
		t.Errorf("the largest claim arrives as %+v", got)
	}
	if c.Copy.Peers[0].Problem != long {
		t.Error("encoding has modified the caller's copy")
	}
}

func TestClaimWithAMalformedCopyIsAccepted(t *testing.T) {
	for _, wrong := range []any{nil, 7, "x", []int{1}, map[string]any{"origin": "x", "id": 1}, map[string]any{"origin": 1, "gen": uint64(math.MaxUint64)}, map[string]any{"origin": 1, "peers": 7}} {
		body, err := stmt.Marshal(map[string]any{"inst": appspec.DocID{1}, "slot": 0, "owner": pub("olga"), "copy": wrong, "move": wrong})
		if err != nil {
			t.Fatal(err)
		}
		b, err := decodeClaim(&stmt.Statement{Body: body})
		if err != nil {
			t.Fatalf("the value %v is refused: %v", wrong, err)
		}
		if c := b.toClaim(rec{}); c.Copy != nil || c.Move != (MoveResult{}) {
			t.Errorf("the value %v arrives as %+v", wrong, c)
		}
	}
}

func TestStandbyIsAmongCopiesButNotClaims(t *testing.T) {
	w := newWorld(t)
	w.admit("olga", stmt.RoleOwner)
	w.admit("n1", stmt.RoleNode)
	id, _ := w.signedRoot("olga", map[string]any{"name": "db"})
	body, err := stmt.Marshal(ownerBody{Live: []appspec.DocID{id}})
	w.register("olga", stmt.KindOwner, 0, 0, body, err)
	s := w.state()
	applyAll(s, w.raws)
	own := NewRegisters(keyOf("n1"), s.network, 1) // a second run raises its floor
	apply := func(signed []stmt.Verified, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		for _, v := range signed {
			applyAll(s, [][]byte{v.Statement().Raw})
		}
	}
	apply(own.Node(s, Node{}))
	apply(own.Claims(s, []Claim{{Instance: id.String(), CopyOnly: true, Copy: &Copy{Origin: 7, HasCopy: true}}}))
	apply(own.Tidy(s))
	apply(own.Tidy(s))
	if v := s.View(); len(v.Copies(id.String())) != 1 || len(v.Claims(id.String()))+len(v.ClaimsBy(pub("n1"))) != 0 {
		t.Errorf("copies %v, claims %v; want only one copy", v.Copies(id.String()), v.Claims(id.String()))
	}
	apply(own.Claims(s, nil))
	if got := s.View().Copies(id.String()); len(got) != 0 {
		t.Errorf("the withdrawn copy is still there: %v", got)
	}
}

func TestAClaimCutsItsReasonsBetweenWords(t *testing.T) {
	long := strings.Repeat("database ", 50)
	got := roundTrip(t, Claim{Node: pub("n1"), Instance: appspec.DocID{1}.String(), Owner: pub("olga"), Reason: long, Release: ReleaseState{Trial: 1, Undone: long}})
	for _, text := range []string{got.Reason, got.Release.Undone} {
		if !strings.HasSuffix(text, " database…") {
			t.Errorf("got %q", text)
		}
	}
}
