package crdt

import (
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestARevocationKeepsTheSignOfANodesData(t *testing.T) {
	w, node := newWorld(t), pub("n1")
	w.admit("n1", stmt.RoleNode)
	w.admit("olga", stmt.RoleOwner)
	id, raws, err := w.author("olga", nil).Create(appspec.Spec{Name: "db", Replicate: appspec.ReplicateSync})
	if err != nil {
		t.Fatal(err)
	}
	w.raws = append(w.raws, raws...)
	w.claim("n1", 1, 1, Claim{Instance: id, Owner: pub("olga"), Phase: ClaimRunning}, false)
	w.claim("n1", 1, 2, Claim{Instance: id, Owner: pub("olga"), Slot: 1, Phase: ClaimClaimed}, false)
	w.admit("n2", stmt.RoleNode)
	w.claim("n1", 1, 3, Claim{Instance: id, Owner: pub("olga"), Slot: 2, Phase: ClaimRunning}, false)
	for slot, isWhole := range map[int]bool{0: false, 2: true} {
		part := &Copy{Origin: 7, Epoch: 1, Holder: node, HasCopy: true, Whole: isWhole}
		w.claim("n2", 1, uint64(1+slot), Claim{Instance: id, Owner: pub("olga"), Slot: slot, CopyOnly: true, Copy: part}, false)
	}
	witness, newcomer := w.state(), w.state()
	applyAll(witness, w.raws)
	w.member(stmt.MemberBody{Key: node, Role: stmt.RoleNode, Revoked: true}.WithCopies(Local{witness}.CopiesRemovedWith(node)))
	applyAll(witness, w.raws)
	applyAll(newcomer, witness.Held())
	for name, tt := range map[string]struct {
		spec       appspec.Spec
		slot, want int
	}{
		"any host":                   {appspec.Spec{}, 0, 1},
		"a slot that never started":  {appspec.Spec{}, 1, 0},
		"a slot whose data survives": {appspec.Spec{}, 2, 0},
		"a named host":               {appspec.Spec{Operators: []stmt.Key{node}}, 0, 1},
		"a leaving host":             {appspec.Spec{Operators: []stmt.Key{pub("n2")}, Leaving: []stmt.Key{node}}, 0, 1},
		"no host":                    {appspec.Spec{Operators: []stmt.Key{pub("n2")}}, 0, 0},
	} {
		tt.spec.ID = id
		for _, s := range []*State{witness, newcomer} {
			if got := s.View().RemovedHosts(&tt.spec, tt.slot); len(got) != tt.want {
				t.Errorf("%s: the removed hosts are %v", name, got)
			}
		}
	}
	if again := (Local{newcomer}).CopiesRemovedWith(node); len(again) != 1 {
		t.Errorf("a second revocation would list %v", again)
	}
}

func TestTheLargestRevocationFitsIntoAStatement(t *testing.T) {
	w, node, long := newWorld(t), pub("n1"), strings.Repeat("x", stmt.MaxBaseName)
	operators := []stmt.Key{node}
	for len(operators) < stmt.MaxOperators {
		operators = append(operators, stmt.Key{byte(len(operators))})
	}
	lists := SplitCopies([]stmt.NodeCopies{{Node: node, Slots: make([]byte, 901*len(slotTag{}))}})
	had := lists[0]
	if first, last := len(had[0].Slots)/len(slotTag{}), len(lists[len(lists)-1][0].Slots)/len(slotTag{}); len(lists) != 4 || first != 300 || last != 1 {
		t.Errorf("of %d lists, the first has %d replicas, and the last %d", len(lists), first, last)
	}
	bases := slices.Repeat([]stmt.BaseBody{{Name: long, CID: long}}, stmt.MaxBases)
	body := stmt.MemberBody{Key: node, Role: stmt.RoleNode, Revoked: true}.WithBases(bases).WithCopies(had)
	via := w.must(stmt.SignOperators(keyOf("n1"), w.net, operators))
	if _, err := stmt.Verify(w.must(stmt.SignMember(keyOf("n1"), w.net, body, via, 0, 0)), w.net); err != nil {
		t.Error(err)
	}
}
