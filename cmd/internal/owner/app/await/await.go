// Package await waits until the nodes have carried out a change, and meanwhile gives them packs, secrets and keys.
//
// A wait that ends early undoes nothing: the nodes go on without the caller.
package await

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/app/keyholder"
	"github.com/formthefog/formation/cmd/internal/owner/app/status"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
)

// Running is Ready for an instance that the caller has not changed itself. It also fails if
// the instance is stopped, or gets stopped.
func Running(ctx context.Context, c *client.Client, i api.Instance, all bool) error {
	checkRuns := func(_ *client.Waiting, i api.Instance) (bool, error) {
		if i.Desired.Phase == string(appspec.PhaseStopped) {
			return true, usererr.Errorf(api.ExitFailed, "%s is stopped", i.Name).Hint("%s", client.StartRemedy(i))
		}
		return false, nil
	}
	if stopped, err := checkRuns(nil, i); stopped {
		return err
	}
	if err := outlastSilentHosts(ctx, c, i); err != nil {
		return err
	}
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	last := make(chan api.Instance, 1)
	go func() {
		now, _ := Until(waiting, c, i.ID, checkRuns) // Ready reports a failed request
		if now.Desired.Phase == string(appspec.PhaseStopped) {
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
		return hasStoppedAlone(i, service) || i.Desired.Phase == string(appspec.PhaseStopped) && !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
			return r.Live != "dead" && appinfo.ReplicaRank(r) < appinfo.NotRunning
		}), nil
	})
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return usererr.Errorf(api.ExitTimeout, "timed out: %s has not stopped", i.Name).Hint("to check each replica: {form inspect %s}", i.Name)
	}
	return err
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
		if now.Desired.Phase == string(appspec.PhaseStopped) {
			return false, usererr.Errorf(api.ExitFailed, "%s is stopped", i.Name).Hint("%s", client.StartRemedy(i))
		}
		if now.Status == api.StatusFailure && w.Passed(w.Begun, client.RestartGrace) {
			return false, usererr.Errorf(api.ExitFailed, "%s is not ready: %s", i.Name, now.Reason).Hint("%s", status.NotReadyHint(c, i))
		}
		w.Passed(time.Now(), 2*time.Second) // a service may change without its VM
		return now.Status == api.StatusSuccess, nil
	})
	return err
}

// Finish says what follows a signed change of an instance's replicas.
type Finish struct {
	Wait, All bool // wait until a replica is ready, or with All every one
	Starts    bool // the change also starts a stopped instance
	IsRelease bool // the wait fails if the nodes undo the change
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
	case !f.Starts && i.Desired.Phase == string(appspec.PhaseStopped):
		warnStopped(ctx, i)
	default:
		if err = Ready(ctx, c, i.ID, Release{Pack: i.Pack, All: f.All, AnyRelease: !f.IsRelease, Patience: patienceFor(i)}); err == nil {
			err = Service(ctx, c, i)
		}
		if err == nil {
			err = awaitRemovedReplicas(ctx, c, i)
		}
		return err == nil, err
	}
	return false, nil
}

// awaitRemovedReplicas waits until no live node runs a replica beyond the wanted number.
func awaitRemovedReplicas(ctx context.Context, c *client.Client, i api.Instance) error {
	_, err := Until(ctx, c, i.ID, func(_ *client.Waiting, i api.Instance) (bool, error) {
		return !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
			return r.Slot >= i.Desired.Replicas && r.Live != "dead" && (r.Ready || r.Phase == string(crdt.ClaimDraining))
		}), nil
	})
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return usererr.Errorf(api.ExitTimeout, "timed out: a removed replica of %s has not stopped", i.Name).Hint("to check each replica: {form inspect %s}", i.Name)
	}
	return err
}

// Change waits until an instance whose pack stays is ready again, and also the service that i names.
func Change(ctx context.Context, c *client.Client, i api.Instance, all bool) error {
	if i.Desired.Phase == string(appspec.PhaseStopped) { // a new lifetime may have started it
		if now, err := c.API().Instance(ctx, i.ID); err != nil {
			return err
		} else if now.Desired.Phase == i.Desired.Phase {
			warnStopped(ctx, now)
			return nil
		}
	}
	if err := Ready(ctx, c, i.ID, Release{Pack: i.Pack, All: all, Patience: patienceFor(i)}); err != nil {
		if now, unread := c.API().Instance(ctx, i.ID); unread == nil && now.Expired && !errors.As(err, new(ReleaseFailure)) { // as its owner has asked
			warnStopped(ctx, now)
			return nil
		}
		return err
	}
	return Service(ctx, c, i)
}

// Status waits until none of the instances in list, from status.FindByRefOrPack, is pending. It
// returns their latest states.
func Status(ctx context.Context, c *client.Client, arg string, list []api.Instance) ([]api.Instance, error) {
	report := NewReporter(ctx, c, "waiting")
	defer report.Done()
	only := list[0].ID
	if _, err := cid.Decode(arg); err == nil {
		only = ""
	}
	err := c.Watch(ctx, only, func(w *client.Waiting) (bool, error) {
		var err error
		if list, err = status.FindByRefOrPack(ctx, c, arg); err != nil {
			return false, err
		}
		decided := true
		for _, i := range list {
			decided = decided && i.Status != api.StatusPending && !w.MayBeMended(i)
			report.reportCheck(ctx, i, decided && len(list) == 1)
		}
		return decided, nil
	})
	return list, err
}

// Goal reports whether a wait is over. An error ends the wait too.
type Goal func(w *client.Waiting, i api.Instance) (done bool, err error)

// Until calls goal with an instance: at once, and again whenever the instance changes. It returns
// the last state that it has read, also with an error. If the connected node falls silent, the wait goes on at another.
func Until(ctx context.Context, c *client.Client, id string, goal Goal) (last api.Instance, err error) {
	err = c.WatchOnAnyNode(ctx, id, func(w *client.Waiting) (bool, error) {
		i, err := c.API().Instance(ctx, id)
		if err != nil {
			return false, err
		}
		last = c.WithDetails(ctx, i)
		if err := keyholder.Serve(ctx, c, w, last); err != nil {
			return false, err
		}
		return goal(w, last)
	})
	return last, err
}

func warnStopped(ctx context.Context, i api.Instance) {
	progress.Warn(ctx, client.KindWait, "%s is stopped, so there is nothing to wait for; the change applies when it starts\nhint: %s",
		i.Name, client.StartRemedy(i))
}
