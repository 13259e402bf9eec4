package await

import (
	"context"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/edit"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
)

// Finish says what follows a signed change of an instance's replicas.
type Finish struct {
	Wait, All bool // wait until a replica is ready, or with All every one
	Starts    bool // the change also starts a stopped instance
}

// FinishChange follows Stop, Start, Restart and Scale. It gives confidential guests their key, and waits or else
// warns about the quota. i is the instance before the change. isReady is true after a successful wait.
func FinishChange(ctx context.Context, c *client.Client, i api.Instance, f Finish) (isReady bool, err error) {
	if _, err := SpreadKey(ctx, c, i.ID, DefaultHold); err != nil {
		return false, err
	}
	switch {
	case !f.Wait:
		edit.WarnQuota(ctx, c, i.ID)
	case !f.Starts && i.Desired.Phase == string(crdt.PhaseStopped):
		progress.Warn(ctx, client.KindWait, "%s is stopped, so there is nothing to wait for\nhint: {form start %[1]s --wait}", i.Name)
	default:
		if err = Ready(ctx, c, i.ID, Release{Pack: i.Pack, All: f.All, AnyRelease: true}); err == nil {
			err = Service(ctx, c, i)
		}
		return err == nil, err
	}
	return false, nil
}

// Change waits until an instance whose pack stays is ready again, and also the service that i names.
func Change(ctx context.Context, c *client.Client, i api.Instance, all bool) error {
	if err := Ready(ctx, c, i.ID, Release{Pack: i.Pack, All: all}); err != nil {
		return err
	}
	return Service(ctx, c, i)
}
