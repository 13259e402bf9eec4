package crdt

import (
	"testing"

	"github.com/formthefog/formation/crdt/stmt"
)

// joinBy admits name with an invite that the root signs for the key named invite.
func (w *world) joinBy(invite string, body stmt.InviteBody, name string, role stmt.Role) []byte {
	body.Roles, body.Expires = []stmt.Role{stmt.RoleNode, stmt.RoleOwner}, testNow.Unix()+3600
	via, err := stmt.NewInvite(keyOf("root"), w.net, keyOf(invite).Seed(), body)
	if err != nil {
		w.t.Fatalf("invite: %v", err)
	}
	return w.must(stmt.SignMember(keyOf(invite), w.net, stmt.MemberBody{Key: pub(name), Role: role, Public: true}, via, 0, 0))
}

func TestOnlyTheRootMakesANetworkPublic(t *testing.T) {
	w := newWorld(t)
	mark := w.member(stmt.MemberBody{Key: w.root, Role: stmt.RoleOwner, Public: true})
	stranger := w.joinBy("published", stmt.InviteBody{Public: true}, "sam", stmt.RoleNode)
	friend := w.joinBy("private", stmt.InviteBody{}, "fred", stmt.RoleNode) // its own body says public
	revoked := w.member(stmt.MemberBody{Key: pub("published"), Revoked: true, OfInvite: true})
	for _, tt := range []struct {
		name string
		raws [][]byte
		want bool
	}{
		{"the holder of a private ticket says so", [][]byte{friend}, false},
		{"the root says so", [][]byte{mark}, true},
		{"a newcomer knows only its own admission", [][]byte{stranger}, true},
		{"the public ticket was revoked", [][]byte{mark, stranger, revoked}, true},
	} {
		s := w.state()
		applyAll(s, tt.raws)
		if s.View().Public() != tt.want {
			t.Errorf("%s: Public is %v", tt.name, !tt.want)
		}
	}
}
