package ship

import (
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/store/rootnode"
)

func TestTheWaitForAnImagesPortsUndoesNoRelease(t *testing.T) {
	var root rootnode.Root
	usual := ReadyLimitOf(api.Instance{}, &root)
	root.Run.Labels = []rootnode.EnvVar{{Key: rootnode.ImagePortsLabel + "worker", Value: "9000"}}
	if got := ReadyLimitOf(api.Instance{}, &root); got < usual+3*time.Minute {
		t.Errorf("a worker that may never open its port gets %v, and other apps %v", got, usual)
	}
}
