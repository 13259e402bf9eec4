package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
)

// AwaitReady is WaitReady for an instance that the caller has not changed itself. It also fails if
// the instance is stopped, or gets stopped.
func (c *Client) AwaitReady(ctx context.Context, i api.Instance, all bool) error {
	checkRuns := func(_ *Waiting, i api.Instance) (bool, error) {
		if i.Desired.Phase == string(crdt.PhaseStopped) {
			return true, usererr.Errorf(api.ExitFailed, "%s is stopped", i.Name).Hint("form manage start %s --wait", i.Name)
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
		now, _ := c.Wait(waiting, i.ID, checkRuns) // WaitReady reports a failed request
		if now.Desired.Phase == string(crdt.PhaseStopped) {
			cancel()
		}
		last <- now
	}()
	err := c.WaitReady(waiting, i.ID, Ready{Pack: i.Pack, All: all})
	cancel()
	if stopped, why := checkRuns(nil, <-last); stopped {
		return why
	}
	if err != nil {
		return err
	}
	return c.AwaitService(ctx, i)
}

// AwaitStopped waits until the owner has stopped an instance, and no live node runs a VM of it.
func (c *Client) AwaitStopped(ctx context.Context, i api.Instance) error {
	step := progress.Start(ctx, KindWait, "waiting until "+i.Name+" has stopped")
	defer step.Done()
	service := i.Service
	_, err := c.Wait(ctx, i.ID, func(_ *Waiting, i api.Instance) (bool, error) {
		return hasStoppedAlone(i, service) || i.Desired.Phase == string(crdt.PhaseStopped) && !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
			return r.Live != "dead" && ReplicaRank(r) < NotRunning
		}), nil
	})
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return usererr.Errorf(api.ExitTimeout, "timed out: %s has not stopped", i.Name).Hint("to check each replica: form manage inspect %s", i.Name)
	}
	return err
}

// secretRetry is the time between two checks of a guest's secret.
const secretRetry = 500 * time.Millisecond

// AwaitSecret waits until every replica on a live node has a secret's new value in its file. The
// state does not show that, so each guest compares the file with the value.
func (c *Client) AwaitSecret(ctx context.Context, id, name string, value []byte) error {
	if c.knownGrant(id) != nil && ExitCode(c.RefuseLocked(ctx, id)) == api.ExitNotAllowed {
		progress.Warn(ctx, KindSecrets, "a locked guest gets %s within seconds, but cannot confirm it, so form does not wait", name)
		return nil
	}
	step := progress.Start(ctx, KindSecrets, "waiting until the replicas have "+name)
	defer step.Done()
	type place struct {
		node stmt.Key
		slot int
	}
	has := map[place]bool{}
	var missing error
	i, err := c.Wait(ctx, id, func(w *Waiting, i api.Instance) (bool, error) {
		if _, err := c.ResyncSecrets(ctx, i); err != nil {
			return false, err
		}
		var problem error
		if i.Desired.Phase == string(crdt.PhaseStopped) || i.Desired.Replicas == 0 {
			progress.Warn(ctx, KindSecrets, "%s is stopped, so there is nothing to wait for", i.Name)
			return true, nil
		}
		holders := slices.DeleteFunc(slices.Clone(i.Replicas), func(r api.Replica) bool {
			return r.Live == "dead" || r.Phase == string(crdt.ClaimFailed) || r.Phase == string(crdt.ClaimStopped)
		})
		if len(holders) == 0 {
			problem = fmt.Errorf("no node runs %s", i.Name)
		}
		for _, r := range holders {
			if has[place{r.Node, r.Slot}] {
				continue
			}
			code, err := c.compareSecret(ctx, i, r, name, value)
			switch has[place{r.Node, r.Slot}] = err == nil && code == 0; {
			case ExitCode(err) == api.ExitNotAllowed || ctx.Err() != nil:
				return false, errors.Join(err, ctx.Err())
			case err != nil:
				problem = fmt.Errorf("%s/%d cannot be asked: %v", i.Name, r.Slot, err)
			case code != 0:
				problem = fmt.Errorf("%s/%d does not have the new value yet", i.Name, r.Slot)
			}
		}
		if missing = problem; problem == nil {
			return true, nil
		}
		if w.Passed(time.Now(), secretRetry); w.HasFailed(i) {
			return false, usererr.Errorf(api.ExitFailed, "%v: %s", problem, StatusText(i)).Hint("to see why: form manage explain %s", i.Name)
		}
		step.Title(problem.Error())
		return false, nil
	})
	if err != nil && missing != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return usererr.Errorf(api.ExitTimeout, "timed out: %v", missing).Hint("to check each replica: form manage inspect %s", i.Name)
	}
	return err
}

// compareSecret returns the exit code of cmp. A paused guest does not answer, so it gives up early.
func (c *Client) compareSecret(ctx context.Context, i api.Instance, r api.Replica, name string, value []byte) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	stdio := guest.ExecIO{Stdin: bytes.NewReader(value), Stdout: io.Discard, Stderr: io.Discard}
	return c.runMaintenance(ctx, i, r, []string{"/usr/bin/cmp", "-s", "-", path.Join(guest.SecretsDir, name)}, stdio)
}
