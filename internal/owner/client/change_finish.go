package client

import (
	"context"

	"github.com/formthefog/formation/crdt"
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
func (c *Client) FinishChange(ctx context.Context, i api.Instance, f Finish) (isReady bool, err error) {
	if _, err := c.SpreadKey(ctx, i.ID, DefaultHold); err != nil {
		return false, err
	}
	switch {
	case !f.Wait:
		c.WarnQuota(ctx, i.ID)
	case !f.Starts && i.Desired.Phase == string(crdt.PhaseStopped):
		progress.Warn(ctx, KindWait, "%s is stopped, so there is nothing to wait for\nhint: form manage start %[1]s --wait", i.Name)
	default:
		if err = c.WaitReady(ctx, i.ID, Ready{Pack: i.Pack, All: f.All, AnyRelease: true}); err == nil {
			err = c.AwaitService(ctx, i)
		}
		return err == nil, err
	}
	return false, nil
}

// AwaitChange waits until an instance whose pack stays is ready again, and also the service that i names.
func (c *Client) AwaitChange(ctx context.Context, i api.Instance, all bool) error {
	if err := c.WaitReady(ctx, i.ID, Ready{Pack: i.Pack, All: all}); err != nil {
		return err
	}
	return c.AwaitService(ctx, i)
}
