package admin

import (
	"errors"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/fence"
)

func TestAnOwnersFenceCostsNoReplica(t *testing.T) {
	n := clienttest.NewNode(t)
	older := n.Join("older", clienttest.Key(33))
	older.FallBelowFloor()
	onOlder := api.Instance{Replicas: []api.Replica{{Node: older.Key}}}
	c := n.Dial()
	check := func(i api.Instance, f fence.Fence) error {
		return checkOwnersFence(t.Context(), c, []api.Instance{i}, f)
	}
	if err := check(onOlder, fence.Closed); !errors.Is(err, client.ErrOutdated) {
		t.Errorf("with a replica on an older node: %v", err)
	}
	if err := check(api.Instance{Confidential: true}, fence.Closed); client.ExitCode(err) != api.ExitUsage {
		t.Errorf("with a confidential instance: %v", err)
	}
	if err := errors.Join(check(api.Instance{}, fence.Closed), check(onOlder, fence.Fence{})); err != nil {
		t.Errorf("with an older node that loses nothing: %v", err)
	}
}
