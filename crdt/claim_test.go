package crdt

import (
	"errors"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// Claims below their node's floor are void, in any order of arrival. Other nodes' claims stay.
func TestFloor(t *testing.T) {
	w := newWorld(t)
	w.admit("n1", stmt.RoleNode)
	w.admit("n2", stmt.RoleNode)
	claim := func(node string, epoch, seq uint64, inst byte, gone bool) []byte {
		return w.claim(node, epoch, seq, Claim{Instance: appspec.DocID{inst}.String(), Owner: pub("olga"), Phase: ClaimRunning}, gone)
	}
	old, grave, again, later, other := claim("n1", 2, 3, 1, false), claim("n1", 2, 4, 2, true), claim("n1", 2, 5, 3, false), claim("n1", 3, 1, 4, false), claim("n2", 1, 1, 1, false)
	low, high := w.floored("n1", 2, 2, Node{Version: "low"}, Version{Epoch: 2, Seq: 1}), w.floored("n1", 2, 6, Node{Version: "high"}, Version{Epoch: 2, Seq: 5})
	all := [][]byte{old, grave, again, later, other, low, high}
	for first := range all {
		s := w.state()
		applyAll(s, w.raws[:2])
		for i := range all {
			_, _ = s.Apply(all[(first+i)%len(all)], time.Time{}) // a void claim is stale
		}
		if got := s.View().ClaimsBy(pub("n1")); len(got) != 2 || got[0].Seq+got[1].Seq != 6 || len(s.View().ClaimsBy(pub("n2"))) != 1 || heldClaims(s) != 3 {
			t.Errorf("order starting at statement %d: n1's claims are %+v and %d claims are stored; want 2 of n1 and 1 of n2", first, got, heldClaims(s))
		}
		for _, raw := range [][]byte{old, grave} {
			if _, err := s.Apply(raw, time.Time{}); !errors.Is(err, ErrStale) {
				t.Errorf("order starting at statement %d: applying a claim below the floor returned %v, want ErrStale", first, err)
			}
		}
	}
}

func heldClaims(s *State) (n int) {
	for _, claims := range s.byNode.all() {
		n += len(claims)
	}
	return n
}

// Replicas of all versions must accept the same claims.
func TestSharedTextDecodesAsAString(t *testing.T) {
	var values [][]byte
	for head := range 256 { // every type, whole or cut short, and invalid UTF-8
		values = append(values, []byte{byte(head)}, []byte{byte(head), 'a'}, []byte{byte(head), 0xff})
	}
	for n := range 300 {
		values = append(values, stmt.AppendText(nil, strings.Repeat("x", n)))
	}
	for _, value := range values {
		body := append(stmt.AppendText(stmt.AppendMap(nil, 1), "T"), value...)
		var got struct{ T sharedText }
		var want struct{ T string }
		err, wantErr := stmt.Unmarshal(body, &got), stmt.Unmarshal(body, &want)
		if string(got.T) != want.T || (err == nil) != (wantErr == nil) {
			t.Fatalf("%x: got %q, %v, want %q, %v", value, got.T, err, want.T, wantErr)
		}
		// A decoder that passed a buffer of its own could overwrite the text later.
		if n := len(got.T); n > 0 && n < 256 && unsafe.StringData(string(got.T)) != &body[len(body)-n] {
			t.Fatalf("%x: the text does not point into the input", value)
		}
	}
}
