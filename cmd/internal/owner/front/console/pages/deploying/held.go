package deploying

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/codes"
)

// A held plan has the values of secrets, and describes the swarm less well with each minute.
const (
	maxHeldPlans = 16
	planLifetime = 15 * time.Minute
)

// codeStalePlan tells the page that nothing was signed, and that a new plan would help.
const codeStalePlan codes.Code = "stale-plan"

// applier applies one plan, and waits for its result.
type applier func(context.Context, *client.Client) error

type heldPlan struct {
	id, confirm string
	apply       applier
}

// heldPlans are the plans that pages show, oldest first. It is safe for concurrent use.
type heldPlans struct {
	lifetime time.Duration

	mu    sync.Mutex
	plans []heldPlan
}

// add returns the ID of a new plan, for which the oldest may have to go. See Plan.Confirm.
func (h *heldPlans) add(confirm string, apply applier) string {
	id := rand.Text()
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.plans) == maxHeldPlans {
		h.plans = slices.Delete(h.plans, 0, 1)
	}
	h.plans = append(h.plans, heldPlan{id, confirm, apply})
	time.AfterFunc(h.lifetime, func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.plans = slices.DeleteFunc(h.plans, func(p heldPlan) bool { return p.id == id })
	})
	return id
}

// take removes a plan and returns it. After a wrong confirmation, the plan stays.
func (h *heldPlans) take(id, typed string) (applier, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	at := slices.IndexFunc(h.plans, func(p heldPlan) bool { return p.id == id })
	if at < 0 {
		return nil, codeStalePlan.Wrap(usererr.Errorf(api.ExitNotFound, "this plan has expired, or was applied already").Hint("make a new plan"))
	}
	p := h.plans[at]
	if typed != p.confirm {
		return nil, usererr.Errorf(api.ExitUsage, "the plan was not confirmed, so nothing was changed").Hint("type %q to confirm it", p.confirm)
	}
	h.plans = slices.Delete(h.plans, at, at+1)
	return p.apply, nil
}

func markStale(err error) error {
	if errors.Is(err, edit.ErrStalePlan) {
		return codeStalePlan.Wrap(err)
	}
	return err
}
