package admin

import (
	"cmp"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestThePlanOfADrainTellsWhatBecomesOfEachReplicasData(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		mode  string // of the copies of web; "" adds site, which has no volume
		claim crdt.Claim
		as    progress.Type
		want  string
	}{
		{mode: "sync", as: progress.TypeNote, want: "web/0 will go to another node, with all data"},
		{mode: "off", as: progress.TypeWarning, want: "web/0 will stay on b; web/0 cannot move"},
		{"", crdt.Claim{Phase: crdt.ClaimRunning, Ready: true, StartedAt: 1}, progress.TypeWarning, "site/0 will start on another node with an empty disk"},
		{"", crdt.Claim{Phase: crdt.ClaimClaimed}, progress.TypeNote, "site/0 will start on another node, and will leave no data behind"},
	} {
		p := shiptest.NewPair(t, cmp.Or(test.mode, "off"), crdt.CopyInStep)
		if test.mode == "" {
			p.B.Publish(p.AddInstance("site").ID, test.claim)
		}
		ctx, heard := clienttest.Listen(t)
		must(t, PlanDrain(ctx, p.Client, p.B.Key))
		if got := strings.Join(heard.Texts(test.as), "\n"); !strings.Contains(got, test.want) {
			t.Errorf("got %q, want %q", got, test.want)
		}
	}
}

func TestAnotherAdmissionKeepsANodeButNotAnOwner(t *testing.T) {
	ticket, other := stmt.Key{1}, stmt.Key{2}
	for _, test := range []struct {
		role            string
		also            *stmt.Key // nil is the root key
		isPublic, stays bool
	}{{"node", &ticket, false, false}, {"node", &other, false, true}, {"node", nil, false, true}, {"owner", nil, false, false}, {"owner", nil, true, true}} {
		m := api.Member{Roles: []string{test.role}, Admissions: []api.MemberAdmission{{Role: test.role, Invite: &ticket}, {Role: test.role, Invite: test.also}}}
		if got := outlastsTicket(m, api.InviteInfo{Invite: ticket, Public: test.isPublic}); got != test.stays {
			t.Errorf("%+v: got %v", test, got)
		}
	}
}
