// Package await waits until the nodes have carried out a change, and meanwhile gives them packs, secrets and keys.
//
// A wait that ends early undoes nothing: the nodes go on without the caller.
package await

import (
	"bytes"
	"context"
	"errors"
	"io"
	"path"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/owner/appinfo"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/guests"
	"github.com/formthefog/formation/internal/owner/keyholder"
	"github.com/formthefog/formation/internal/owner/status"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/guestwire"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
)

// Running is Ready for an instance that the caller has not changed itself. It also fails if
// the instance is stopped, or gets stopped.
func Running(ctx context.Context, c *client.Client, i api.Instance, all bool) error {
	checkRuns := func(_ *client.Waiting, i api.Instance) (bool, error) {
		if i.Desired.Phase == string(crdt.PhaseStopped) {
			return true, usererr.Errorf(api.ExitFailed, "%s is stopped", i.Name).Hint("{form start %s --wait}", i.Name)
		}
		return false, nil
	}
	if stopped, err := checkRuns(nil, i); stopped {
		return err
	}
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	last := make(chan api.Instance, 1)
	go func() {
		now, _ := Until(waiting, c, i.ID, checkRuns) // Ready reports a failed request
		if now.Desired.Phase == string(crdt.PhaseStopped) {
			cancel()
		}
		last <- now
	}()
	err := Ready(waiting, c, i.ID, Release{Pack: i.Pack, All: all})
	cancel()
	if stopped, why := checkRuns(nil, <-last); stopped {
		return why
	}
	if err != nil {
		return err
	}
	return Service(ctx, c, i)
}

// Stopped waits until the owner has stopped an instance, and no live node runs a VM of it.
func Stopped(ctx context.Context, c *client.Client, i api.Instance) error {
	step := progress.Start(ctx, client.KindWait, "waiting until "+i.Name+" has stopped")
	defer step.Done()
	service := i.Service
	_, err := Until(ctx, c, i.ID, func(_ *client.Waiting, i api.Instance) (bool, error) {
		return hasStoppedAlone(i, service) || i.Desired.Phase == string(crdt.PhaseStopped) && !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
			return r.Live != "dead" && appinfo.ReplicaRank(r) < appinfo.NotRunning
		}), nil
	})
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return usererr.Errorf(api.ExitTimeout, "timed out: %s has not stopped", i.Name).Hint("to check each replica: {form inspect %s}", i.Name)
	}
	return err
}

// secretRetry is the time between two checks of a guest's secret.
const secretRetry = 500 * time.Millisecond

// compareSecret returns the exit code of cmp. A paused guest does not answer, so it gives up early.
func compareSecret(ctx context.Context, c *client.Client, i api.Instance, r api.Replica, name string, value []byte) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	stdio := guestwire.ExecIO{Stdin: bytes.NewReader(value), Stdout: io.Discard, Stderr: io.Discard}
	return guests.RunMaintenance(ctx, c, i, r, []string{"/usr/bin/cmp", "-s", "-", path.Join(guestwire.SecretsDir, name)}, stdio)
}

// hasStoppedAlone reports whether all replicas of a shared VM run without a service.
func hasStoppedAlone(i api.Instance, service string) bool {
	return slices.Contains(appinfo.ListStoppedServices(i.Spec.Env), service) &&
		!slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Live != "dead" && r.Generation < i.Generation })
}

// Service follows a wait for a VM, which stays ready while some of its services fail. It
// returns once the service that i names is ready too.
func Service(ctx context.Context, c *client.Client, i api.Instance) error {
	if i.Service == "" {
		return nil
	}
	_, err := Until(ctx, c, i.ID, func(w *client.Waiting, now api.Instance) (bool, error) {
		now = guests.WithServiceStatus(appinfo.AsService(now, i.Service), guests.AskServices(ctx, c, now, true))
		if now.Desired.Phase == string(crdt.PhaseStopped) {
			return false, usererr.Errorf(api.ExitFailed, "%s is stopped", i.Name).Hint("{form start %s --wait}", i.Name)
		}
		if now.Status == api.StatusFailure && w.Passed(w.Begun, client.RestartGrace) {
			return false, usererr.Errorf(api.ExitFailed, "%s is not ready: %s", i.Name, now.Reason).Hint("%s", status.NotReadyHint(c, i))
		}
		w.Passed(time.Now(), 2*time.Second) // a service may change without its VM
		return now.Status == api.StatusSuccess, nil
	})
	return err
}

// Goal reports whether a wait is over. An error ends the wait too.
type Goal func(w *client.Waiting, i api.Instance) (done bool, err error)

// Until calls goal with an instance: at once, and again whenever the instance changes. It returns
// the last state that it has read, also with an error.
func Until(ctx context.Context, c *client.Client, id string, goal Goal) (last api.Instance, err error) {
	err = c.Watch(ctx, id, func(w *client.Waiting) (bool, error) {
		i, err := c.API().Instance(ctx, id)
		if err != nil {
			return false, err
		}
		last = i
		if err := keyholder.Serve(ctx, c, w, i); err != nil {
			return false, err
		}
		return goal(w, i)
	})
	return last, err
}
