package deploy

import (
	"context"
	"errors"
	"time"

	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/compose"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
)

const (
	noWaitHint = "if a service becomes ready only after a later step, do not wait for it: {form up -d --no-wait}"
	// noWaitOfferDelay keeps the offer out of a form up that has nothing to wait for.
	noWaitOfferDelay = 3 * time.Second
)

// mayLeave reports whether a request with NoWait has waited enough for a service that is not ready.
// As in docker compose up -d, the conditions of depends_on still hold.
func (d *Plan) mayLeave(s *service, p serviceProgress) bool {
	for _, other := range d.services {
		for _, dep := range other.DependsOn {
			if dep.Service == s.Name && other.Replicas > 0 && (dep.Condition != compose.Started || !p.started) {
				return false
			}
		}
	}
	return d.request.NoWait
}

// offerNoWait names --no-wait after a while, unless stop is called first.
func (d *Plan) offerNoWait(ctx context.Context) (stop func()) {
	if d.request.NoWait {
		return func() {}
	}
	done := make(chan struct{})
	timer := time.AfterFunc(noWaitOfferDelay, func() {
		defer close(done)
		progress.Note(ctx, KindService, "waiting until the services are ready; {form up -d --no-wait} returns without waiting")
	})
	return func() {
		if !timer.Stop() {
			<-done
		}
	}
}

func (d *Plan) explainTimeout(err error) error {
	if d.request.NoWait || !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	e := usererr.Errorf(api.ExitTimeout, "timed out").Hint(client.TimeoutHint).Hint(noWaitHint)
	e.Err = err
	return e
}
