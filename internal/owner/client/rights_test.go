package client

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
)

func TestARevokedKeyIsToldToMakeANewOne(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c, i, ci := n.dial(), n.addInstance("web"), n.dialAs(testKey(7))
	key := stmt.KeyOf(testKey(7))
	_, err := ci.Rights(t.Context())
	if _, hints, _ := Explain(err); !strings.Contains(strings.Join(hints, " "), "form key device add "+key.String()) {
		t.Errorf("a key that was never added gets %v, with the hints %q", err, hints)
	}
	must(t, c.SetDevice(t.Context(), crdt.Device{Key: key, May: "deploy:web"}))
	_, err = c.RemoveDevice(t.Context(), key)
	must(t, err)

	_, ofRights := ci.Rights(t.Context())
	_, ofDelete := ci.Delete(t.Context(), i)
	for _, err := range []error{ofRights, ofDelete, ci.Restart(t.Context(), i)} {
		text, hints, exit := Explain(err)
		if !strings.Contains(text, "has revoked the key") || len(hints) == 0 || !strings.Contains(hints[0], "form key new") || exit != api.ExitNotAllowed {
			t.Errorf("a revoked key gets %q, with the hints %q and the exit code %d", text, hints, exit)
		}
	}
	if Code(ofRights) != codes.NotDevice {
		t.Errorf("the code is %s", Code(ofRights))
	}
}

func TestAnUnlistedKeyIsNotToldThatTheNodesAreSilent(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	i := n.addInstance("web")
	if survey, err := n.dialAs(testKey(7)).Disks(t.Context(), i); ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("got %+v, %v", survey, err)
	}
}
