package sandbox

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/fence"
)

const (
	// startLimit limits the wait for a VM, and is the lifetime of a spare. So a front end that dies leaves no VM running.
	startLimit = 10 * time.Minute
	// roomWait lets the VM of a sandbox that was just killed make room.
	roomWait = 20 * time.Second
)

// change signs what mutate makes of the sandbox's latest state. It may call mutate several times.
func (s *Sandbox) change(ctx context.Context, c *client.Client, mutate func(*Sandbox) error) error {
	var next Sandbox
	err := edit.SignNext(ctx, c, s.instance, edit.Edit{
		Check: func(st *edit.State) (err error) {
			if next, err = openSandbox(c, st.Spec, st.Instance); err != nil || next.hasEnded() && !next.AutoPause {
				return cmp.Or(err, ErrNotFound)
			}
			return mutate(&next)
		},
		Change: func(spec *appspec.Spec) {
			spec.Phase, spec.Paused, spec.Restart, spec.Unknown = next.Phase, next.Paused, next.Restart, next.Unknown
			spec.SetFence(next.Fence)
		},
	})
	if err == nil {
		*s = next
	}
	return err
}

// awaitReady waits for a VM that has the spec that this client signed last. A new sandbox also waits for its first copy.
// makeRoom may be nil, and is called while no node has room for the sandbox.
func (s *Sandbox) awaitReady(ctx context.Context, c *client.Client, makeRoom func()) error {
	generation := c.KnownSpec(s.ID).Generation
	_, err := await.Until(ctx, c, s.ID, func(w *client.Waiting, i api.Instance) (bool, error) {
		runs := func(r api.Replica) bool {
			return r.Ready && !r.Asleep && r.Live != "dead" && r.Generation >= generation
		}
		copies, _ := i.ProtectionOf(0)
		if slices.ContainsFunc(i.Replicas, runs) && (!s.Started.IsZero() || len(copies.Copies) == 0 || copies.InStep > 0) {
			s.instance = i
			return true, nil
		}
		if makeRoom != nil && i.Status == api.StatusFailure && (len(i.Replicas) == 0 || i.HasCode(codes.ChangeRefused)) {
			makeRoom()
		}
		if w.HasFailed(i) && w.Passed(w.Begun, roomWait) || i.Expired || w.Passed(w.Begun, startLimit) {
			failure := usererr.Errorf(api.ExitFailed, "the sandbox %s did not start: %s", s.Name, i.Reason)
			if i.HasCode(codes.NodeSilent) {
				return false, failure.Hint("start that node again, or kill the sandbox and create another")
			} else if i.HasCode(codes.OverQuota) {
				return false, failure.Hint("kill other sandboxes, or ask the network's founder for a larger quota")
			}
			return false, failure.Hint("check the nodes' free capacity with {form node ls}, or kill other sandboxes")
		}
		return false, nil
	})
	return err
}

// SetTimeout lets the sandbox end after this time from now.
func (s *Sandbox) SetTimeout(ctx context.Context, c *client.Client, timeout time.Duration) error {
	return s.change(ctx, c, func(s *Sandbox) error {
		if s.IsPaused() {
			return ErrPaused
		}
		s.setTimeout(timeout)
		return nil
	})
}

// SetEgress returns once the sandbox reaches only what both the list and its Limit allow.
func (s *Sandbox) SetEgress(ctx context.Context, c *client.Client, list fence.Egress) error {
	err := s.change(ctx, c, func(s *Sandbox) error {
		if s.Fence.FromFile || s.Fence.Egress == fence.Any {
			s.setEgress(list)
			return nil
		}
		s.Limit = s.Fence.Egress // the owner has set it with form update
		s.setEgress(list)
		return s.sealRecord(c)
	})
	if err != nil {
		return err
	}
	return ship.AwaitFence(ctx, c, s.ID)
}

// setEgress marks a program's list like that of a file, so that a later flag of the owner stands out.
func (s *Sandbox) setEgress(list fence.Egress) {
	s.Fence.Egress = s.Limit.Intersect(list)
	s.Fence.FromFile = s.Fence.Egress != fence.Any
}

// Pause ends the sandbox's VM and its timeout. The files stay, and with keepMemory the processes too.
func (s *Sandbox) Pause(ctx context.Context, c *client.Client, keepMemory bool) error {
	err := s.change(ctx, c, func(s *Sandbox) error {
		if s.IsPaused() && s.End().IsZero() {
			return ErrPaused
		}
		s.setPaused(keepMemory)
		return nil
	})
	if err != nil {
		return err
	} else if s.Paused {
		return lifecycle.AwaitPaused(ctx, c, s.instance)
	}
	return await.Stopped(ctx, c, s.instance)
}

// setPaused lifts the lifetime in the same change, because its end would drop the saved memory.
func (s *Sandbox) setPaused(keepMemory bool) {
	if s.Paused = keepMemory && !s.Fence.HasExpired(time.Now().Unix()); !s.Paused {
		s.Phase = appspec.PhaseStopped
	}
	s.Fence.Expires = 0
}

func (s *Sandbox) connect(ctx context.Context, c *client.Client, timeout time.Duration, makeRoom func()) error {
	resumes := false
	err := s.change(ctx, c, func(s *Sandbox) error {
		if resumes = s.IsPaused(); resumes {
			if s.Phase == appspec.PhaseStopped || s.hasEnded() && s.DropMemory {
				s.Restart++ // its VM may still run, and must lose its processes
			}
			// A resume that fails must not end in the deletion of the files, so the timeout begins only after it.
			s.Phase, s.Paused, s.Fence.Expires = appspec.PhaseRunning, false, 0
		} else if !s.End().IsZero() && time.Until(s.End()) < timeout {
			s.setTimeout(timeout)
		}
		return nil
	})
	if err == nil {
		err = s.awaitReady(ctx, c, makeRoom)
	}
	if !resumes {
		return err
	}
	ctx, cancel := detach(ctx)
	defer cancel()
	return cmp.Or(err, s.change(ctx, c, func(s *Sandbox) error {
		if err != nil {
			s.setPaused(true)
		} else if !s.IsPaused() {
			s.setTimeout(timeout)
		}
		return nil
	}))
}

// detach returns a context for a step that must follow even if the caller has left.
func detach(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
}

// Kill deletes the sandbox with its files, for good.
func (s Sandbox) Kill(ctx context.Context, c *client.Client) error {
	return s.killIf(ctx, c, func(Sandbox) bool { return true })
}

func (s Sandbox) killIf(ctx context.Context, c *client.Client, isDue func(Sandbox) bool) error {
	release, err := awaitSigningSlot(ctx, c)
	if err != nil {
		return err
	}
	defer release()
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return err
	}
	spec, _ := client.FindSpec(au, s.ID)
	if now, err := openSandbox(c, spec, s.instance); err != nil || !isDue(now) {
		return err
	}
	defer c.ForgetSpec(s.ID)
	return edit.DeleteWith(ctx, c, au, s.ID)
}
