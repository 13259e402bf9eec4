package app

import (
	"cmp"
	"context"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/move"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/pages/planned"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// waitLimit is the --timeout of the commands that wait. A page has no Ctrl-C.
const waitLimit = 10 * time.Minute

// startWith runs Start or Restart, and waits until the app is ready.
func startWith(
	verb func(context.Context, *client.Client, api.Instance) error,
) func(context.Context, *client.Client, api.Instance, Request) (route.None, error) {
	return func(ctx context.Context, c *client.Client, i api.Instance, _ Request) (route.None, error) {
		ctx, cancel := context.WithTimeout(ctx, waitLimit)
		defer cancel()
		return finish(ctx, c, i, await.Finish{Wait: true, Starts: true}, verb(ctx, c, i))
	}
}

// finish completes a change, unless signing it has failed with err.
func finish(ctx context.Context, c *client.Client, i api.Instance, f await.Finish, err error) (route.None, error) {
	if err == nil {
		_, err = await.FinishChange(ctx, c, i, f)
	}
	return route.None{}, err
}

func stop(ctx context.Context, c *client.Client, i api.Instance, _ Request) (route.None, error) {
	return finish(ctx, c, i, await.Finish{}, lifecycle.Stop(ctx, c, i))
}

// ScaleRequest sets the number of replicas.
type ScaleRequest struct {
	Request
	Replicas     int  `json:"replicas"`
	SeparateData bool `json:"separate_data"`
}

func (r ScaleRequest) check(i api.Instance) error {
	if r.Replicas < 1 || r.Replicas > appspec.MaxReplicas {
		return usererr.Errorf(api.ExitUsage, "%d is not a number of replicas between 1 and %d", r.Replicas, appspec.MaxReplicas).
			Hint("to run no replicas: {form stop %s}", i.Name)
	}
	return nil
}

func planScale(ctx context.Context, c *client.Client, i api.Instance, r ScaleRequest) error {
	if err := r.check(i); err != nil {
		return err
	}
	client.NoteWholeVM(ctx, i)
	return lifecycle.PlanScale(ctx, c, i, r.Replicas, r.SeparateData)
}

func scale(ctx context.Context, c *client.Client, i api.Instance, r ScaleRequest) (route.None, error) {
	if err := r.check(i); err != nil {
		return route.None{}, err
	}
	if r.SeparateData {
		return finish(ctx, c, i, await.Finish{}, lifecycle.ScaleWithSeparateData(ctx, c, i, r.Replicas))
	}
	return finish(ctx, c, i, await.Finish{}, lifecycle.Scale(ctx, c, i, r.Replicas))
}

// ExtendRequest is form update --lifetime.
type ExtendRequest struct {
	Request
	Lifetime string `json:"lifetime"`
}

func extend(ctx context.Context, c *client.Client, i api.Instance, r ExtendRequest) (route.None, error) {
	ctx, cancel := context.WithTimeout(ctx, waitLimit)
	defer cancel()
	settings := ship.Settings{KeepSSHKeys: true}
	if err := settings.Fence.Set("lifetime", r.Lifetime); err != nil {
		return route.None{}, usererr.Errorf(api.ExitUsage, "the lifetime %.40q: %w", r.Lifetime, err)
	}
	if err := client.RefuseFurtherService(i, "its settings"); err != nil {
		return route.None{}, err
	}
	if err := ship.Update(ctx, c, i, settings); err != nil {
		return route.None{}, err
	}
	return route.None{}, await.Change(ctx, c, i, false)
}

func planDelete(ctx context.Context, c *client.Client, i api.Instance, _ Request) error {
	return lifecycle.PlanDelete(ctx, c, i)
}

func deleteApp(ctx context.Context, c *client.Client, i api.Instance, _ Request) (none route.None, err error) {
	if err = cmp.Or(c.RequireOwner(i), client.RequireWholeVMs([]api.Instance{i})); err == nil {
		_, err = lifecycle.Delete(ctx, c, i)
	}
	return none, err
}

// MoveRequest moves a replica.
type MoveRequest struct {
	Request
	Slot uint16 `json:"slot"`
	To   string `json:"to"` // "" lets the swarm choose
}

func planMove(ctx context.Context, c *client.Client, i api.Instance, r MoveRequest) error {
	client.NoteWholeVM(ctx, i)
	return move.Plan(ctx, c, move.Request{Instance: i, Replica: replicaOf(i, &r.Slot), To: r.To})
}

func moveReplica(ctx context.Context, c *client.Client, i api.Instance, r MoveRequest) (route.None, error) {
	ctx, cancel := context.WithTimeout(ctx, waitLimit)
	defer cancel()
	client.NoteWholeVM(ctx, i)
	_, err := move.Run(ctx, c, move.Request{Instance: i, Replica: replicaOf(i, &r.Slot), To: r.To, Wait: true})
	return route.None{}, err
}

// TakeoverRequest asks for the plan of a takeover.
type TakeoverRequest struct {
	Request
	Slot       uint16 `json:"slot"`
	AcceptLoss bool   `json:"accept_loss"`
}

func (r TakeoverRequest) plan(ctx context.Context, c *client.Client, i api.Instance) (*move.TakeoverPlan, error) {
	return move.PlanTakeover(ctx, c, move.TakeoverRequest{Instance: i, Replica: replicaOf(i, &r.Slot), AcceptLoss: r.AcceptLoss})
}

// TakeoverPlan is the plan of a takeover in words, with the nodes that the user confirms.
type TakeoverPlan struct {
	Plan      planned.Plan `json:"plan"`
	From      stmt.Key     `json:"from"`
	To        stmt.Key     `json:"to"`
	Automatic bool         `json:"automatic"`
}

func planTakeover(ctx context.Context, c *client.Client, i api.Instance, r TakeoverRequest) (shown TakeoverPlan, err error) {
	shown.Plan, err = planned.Collect(ctx, func(ctx context.Context) error {
		p, err := r.plan(ctx, c, i)
		if err == nil {
			shown.From, shown.To, shown.Automatic = p.From, p.To, p.Automatic
		}
		return err
	})
	return shown, err
}

// TakeoverOrder carries out a takeover if its plan still has the nodes that the user has seen.
type TakeoverOrder struct {
	TakeoverRequest
	From stmt.Key `json:"from"`
	To   stmt.Key `json:"to"`
}

func takeOver(ctx context.Context, c *client.Client, i api.Instance, r TakeoverOrder) (none route.None, _ error) {
	ctx, cancel := context.WithTimeout(ctx, waitLimit)
	defer cancel()
	p, err := r.plan(ctx, c, i)
	if err != nil {
		return none, err
	}
	if !p.Automatic && (p.From != r.From || p.To != r.To) {
		return none, usererr.Errorf(api.ExitFailed, "the plan for %s/%d has changed; nothing was taken over", i.Name, r.Slot).
			Hint("read the new plan, and confirm it")
	}
	_, err = move.Takeover(ctx, c, p)
	return none, err
}
