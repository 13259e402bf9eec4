package main

import (
	"context"
	"errors"
	"os"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

// errHostShutdown ends a formd whose host shuts down. formd then stops its VMs first.
var errHostShutdown = errors.New("its host shuts down")

// exitStayDown is then formd's exit status under systemd. formd.service restarts formd after any other.
const exitStayDown = 99

// shutDown hands the copied replicas over, and then ends formd together with its VMs. If the caller
// gives up before that, formd goes on.
func (d *formd) shutDown(ctx context.Context, r api.ShutdownRequest) (api.Shutdown, error) {
	own, err := os.Stat(d.cfg.Data)
	if err != nil {
		return api.Shutdown{}, err
	}
	if meant, err := os.Stat(r.Data); err != nil || !os.SameFile(own, meant) {
		return api.Shutdown{}, api.Problemf(api.ExitUsage, "the formd at %s uses %s, not %s", d.cfg.API, d.cfg.Data, r.Data).
			WithHint("pass the --data and --api of the same formd")
	}
	if !d.isLeaving.CompareAndSwap(false, true) {
		return api.Shutdown{}, api.Problemf(api.ExitFailed, "formd is already shutting down").WithHint("wait until it has ended")
	}
	out := api.Shutdown{Replicas: []api.Departure{}}
	if r.MoveSeconds > 0 {
		d.log.Info("the host shuts down; handing replicas with copies over")
		moving, cancel := context.WithTimeout(ctx, time.Duration(r.MoveSeconds)*time.Second)
		defer cancel()
		for _, left := range d.rec.Leave(moving) {
			replica := api.Departure{Name: left.Name, Slot: left.Slot}
			if !left.To.IsZero() {
				replica.To = d.state.View().ShowNode(left.To)
			}
			out.Replicas = append(out.Replicas, replica)
		}
	}
	if ctx.Err() != nil {
		d.rec.Stay()
		d.isLeaving.Store(false)
		return out, ctx.Err()
	}
	d.stop(errHostShutdown) // running requests still get their answers
	return out, nil
}

// describeStop names the signal or the error that ends formd, or returns "".
func describeStop(cause, err error) string {
	var s *signalError
	switch {
	case err != nil:
		return err.Error()
	case errors.As(cause, &s):
		return "it received " + s.Error()
	case errors.Is(cause, errHostShutdown):
		return cause.Error()
	}
	return ""
}
