package client_test

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/owner/data/rollback"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

func TestARevokedKeyIsToldToMakeANewOne(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c, i, ci := n.Dial(), n.AddInstance("web"), n.DialAs(clienttest.Key(7))
	key := stmt.KeyOf(clienttest.Key(7))
	_, err := ci.Rights(t.Context())
	if _, hints, _ := client.Explain(err); !strings.Contains(advice.Join(hints, " ").String(), "form key device add "+key.String()) {
		t.Errorf("a key that was never added gets %v, with the hints %q", err, hints)
	}
	must(t, admin.SetDevice(t.Context(), c, crdt.Device{Key: key, May: "deploy:web"}))
	_, err = admin.RemoveDevice(t.Context(), c, key)
	must(t, err)

	_, ofRights := ci.Rights(t.Context())
	_, ofDelete := lifecycle.Delete(t.Context(), ci, i)
	for _, err := range []error{ofRights, ofDelete, lifecycle.Restart(t.Context(), ci, i)} {
		text, hints, exit := client.Explain(err)
		if !strings.Contains(text, "has revoked the key") || len(hints) == 0 || !strings.Contains(hints[0].String(), "form key new") || exit != api.ExitNotAllowed {
			t.Errorf("a revoked key gets %q, with the hints %q and the exit code %d", text, hints, exit)
		}
	}
	if client.Code(ofRights) != codes.NotDevice {
		t.Errorf("the code is %s", client.Code(ofRights))
	}
}

func TestAnUnlistedKeyIsNotToldThatTheNodesAreSilent(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	i := n.AddInstance("web")
	if survey, err := rollback.Disks(t.Context(), n.DialAs(clienttest.Key(7)), i); client.ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("got %+v, %v", survey, err)
	}
}

func TestAKeyForAnotherAppIsRefusedInsteadOfSeeingNoDisks(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c, i := n.Dial(), n.AddInstance("web")
	n.AddInstance("other")
	must(t, admin.SetDevice(t.Context(), c, crdt.Device{Key: stmt.KeyOf(clienttest.Key(7)), May: "deploy:other"}))
	if _, err := rollback.Disks(t.Context(), n.DialAs(clienttest.Key(7)), i); client.ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("got %v, want a refusal", err)
	}
}
