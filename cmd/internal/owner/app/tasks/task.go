// Package tasks runs a command or a build in a throw-away VM.
//
// A task gets none of its instance's volumes. A build runs only on a node that the owner trusts.
package tasks

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/app/keyholder"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// KindTask marks the events about a task's VM.
const KindTask progress.Kind = "task"

// Request is a command to run once, in a new VM with an instance's settings and secrets.
type Request struct {
	Instance     api.Instance
	Command      guests.Command
	Pack         *packer.Request // nil means the instance's pack
	Memory, Disk uint64          // bytes; 0 means the pack's
	On           client.Hosts    // nil means the instance's
	MaxDeletions int             // 0 means MaxDeletions
}

// taskRequest is a Request with the pack that it has led to.
type taskRequest struct {
	Request
	pack  cid.Cid
	root  *rootnode.Root      // nil means the instance's own pack
	prove func(*appspec.Spec) // with root; see ship.ProvePack
	hosts hosting.Choice
}

// Run starts a VM, runs a command there at most once, and removes the VM, also if ctx ends. It
// returns the command's exit code.
func Run(ctx context.Context, c *client.Client, request Request) (exit int, err error) {
	request.Instance = guests.ChooseService(request.Instance)
	r, i := taskRequest{Request: request}, request.Instance
	r.MaxDeletions = cmp.Or(r.MaxDeletions, MaxDeletions)
	if len(r.Command.Argv) == 0 {
		return 0, guests.NoCommandError()
	}
	if err := c.RequireOwner(i); err != nil {
		return 0, err
	}
	if task, ok := guestwire.ParseTask(i.Spec.Env); ok {
		return 0, usererr.Errorf(api.ExitUsage, "%s is a task, not an app's instance", i.Name).Hint("name the instance that it belongs to: %s", task.Source)
	}
	if r.Pack == nil {
		if err := c.RefuseLocked(ctx, i.ID); err != nil {
			return 0, err
		}
	}
	if !c.RunsLocked(c.KnownSpec(i.ID), i.Replicas) { // its hint needs exec
		noteNoVolumes(ctx, c, request)
	}
	if r.hosts, err = chooseTaskHosts(ctx, c, request); err != nil {
		return 0, err
	}
	if r.Pack != nil {
		if err := c.WithStore(ctx, func(s *store.Store) error { return pushTaskPack(ctx, c, s, &r) }); err != nil {
			return 0, err
		}
	}
	if err := sweepTasks(ctx, c, i.Owner, r.MaxDeletions); err != nil && ctx.Err() == nil {
		progress.Warn(ctx, KindTask, "earlier tasks could not be removed: %v", err)
	}
	for range taskReuseTries {
		if exit, err := attemptTask(ctx, c, r, true); !errors.Is(err, errTaskContested) {
			return exit, err
		}
	}
	return attemptTask(ctx, c, r, false)
}

// noteNoVolumes says that a task does not see its instance's volumes. Otherwise a migration would
// seem to succeed on a folder that is thrown away.
func noteNoVolumes(ctx context.Context, c *client.Client, r Request) {
	i := r.Instance
	if i.Spec.Labels[nodelabel.Volumes] != nodelabel.VolumesKept {
		return
	}
	paths := ""
	err := c.WithStore(ctx, func(s *store.Store) error {
		root, err := guests.ReadService(ctx, c, s, i)
		if root == nil {
			return err
		}
		list := appinfo.MissingFrom(ship.PathsOf(root.Run.Volumes), root.Run.Data.Hidden)
		for _, v := range root.Run.Data.Views {
			list = append(list, v.Path)
		}
		if len(list) > 0 {
			paths = " (" + strings.Join(list, ", ") + ")"
		}
		return err
	})
	if err != nil {
		c.Logger().Debug("cannot name the volumes", "instance", i.ID, "err", err)
	}
	var flags []string
	if r.Command.TTY {
		flags = []string{"-it"}
	}
	progress.Note(ctx, KindTask, "the task does not see the volumes of %s%s, and whatever it writes there is discarded\n"+
		"hint: to work on the real data: {form exec %s %[1]s -- %[4]s}",
		i.Name, paths, flags, r.Command.Argv)
}

// pushTaskPack builds or finds the pack that r names, and makes a node fetch it.
func pushTaskPack(ctx context.Context, c *client.Client, s *store.Store, r *taskRequest) error {
	build := *r.Pack
	build.Name, build.Site.Hosts = r.Instance.Name, r.On
	draft, err := NewPacker(c, s).Draft(ctx, build)
	if err != nil {
		return err
	}
	if r.pack, r.root, err = ship.CompletePack(ctx, c, ship.Request{
		Draft: draft, Overrides: build.Overrides, Name: build.Name, Instance: r.Instance.ID,
	}); err != nil {
		return err
	}
	if client.IsLocked(r.root) {
		return usererr.Errorf(api.ExitNotAllowed, "this pack is locked, and a locked guest runs no task").
			Hint("build one that is not, and pass its CID to --pack: {form pack build --confidential=on}")
	}
	if err := inheritProject(ctx, c, s, r); err != nil {
		return err
	}
	_, spec, err := c.LoadSpec(ctx, r.Instance)
	if err == nil {
		r.prove, err = ship.ProvePack(ctx, s, spec.Owner, r.pack)
	}
	if err != nil {
		return err
	}
	r.hosts.Apply(&spec)
	return packs.PushFor(ctx, c, r.pack, spec)
}

// chooseTaskHosts looks up and checks the hosts that a request names, if any.
func chooseTaskHosts(ctx context.Context, c *client.Client, r Request) (hosting.Choice, error) {
	hosts, err := hosting.Resolve(ctx, c, r.On, r.Instance.Spec.Operators, c.KnownGrant(r.Instance.ID))
	if err != nil || len(hosts.Keys) == 0 {
		return hosts, err
	}
	_, spec, err := c.LoadSpec(ctx, r.Instance)
	if err == nil {
		hosts.Apply(&spec)
		spec.DiskBytes = min(spec.DiskBytes, TaskDisk)
		_, err = ship.PlanHostChange(ctx, c, appspec.Spec{}, spec, api.Instance{}, false)
	}
	return hosts, err
}

// taskStartLimit limits the wait for a task's VM, including the transfer of its pack.
const taskStartLimit = 30 * time.Minute

// inheritProject gives the next image of a compose service the names, user and working folder of
// the service. They come from the compose file, so the image alone lacks them.
func inheritProject(ctx context.Context, c *client.Client, s *store.Store, r *taskRequest) error {
	if r.root.Run.Image == "" || r.root.Run.Project != "" {
		return nil
	}
	present, err := guests.ReadService(ctx, c, s, r.Instance)
	if err != nil {
		return err
	}
	if present == nil || present.Run.Project == "" {
		return nil
	}
	next, service := *r.root, present.Run
	next.Run.Project, next.Run.Aliases, next.Run.MemoryBytes = service.Project, service.Aliases, service.MemoryBytes
	next.Run.Hosts, next.Run.Sysctls, next.Run.BorrowedBytes = service.Hosts, service.Sysctls, service.BorrowedBytes
	next.Run.Ulimits, next.Run.Umask, next.Run.Groups = service.Ulimits, service.Umask, service.Groups
	next.Run.User, next.Run.Workdir = cmp.Or(service.User, next.Run.User), cmp.Or(service.Workdir, next.Run.Workdir)
	r.root = &next
	r.pack, err = NewPacker(c, s).Sign(ctx, next)
	return err
}

// errTaskContested means that the command has not started, and may be tried in another instance.
var errTaskContested = errors.New("the task's instance was changed before the command started")

var errTaskNotStarted = errors.New("the task's VM did not start, and the command has not run")

// attemptTask gets an instance for the task, runs the command there and releases the instance.
func attemptTask(ctx context.Context, c *client.Client, r taskRequest, reuse bool) (exit int, err error) {
	t, err := signTask(ctx, c, r, reuse)
	if err != nil {
		return 0, client.ExplainSignError("start a task of "+r.Instance.Name, r.Instance.Name, err)
	}
	// A submission that returns an error may still have arrived.
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
		defer cancel()
		if err := releaseTask(ctx, c, t.spec.ID, t.ID, r.MaxDeletions); err != nil {
			progress.Warn(ctx, KindTask, "the task's VM was not removed: %v\nhint: a later {form run} removes it; to remove it now: {form rm %s}", err, t.spec.Name)
		}
	}()
	if _, err := c.API().Submit(ctx, t.statements); err != nil {
		if t.reused && ctx.Err() == nil {
			return 0, errors.Join(errTaskContested, err)
		}
		return 0, err
	}
	i, err := awaitTask(ctx, c, t)
	if err != nil {
		return 0, err
	}
	r.Command.Task, i.Name = t.ID, r.Instance.Name
	exit, err = guests.TryCommand(ctx, c, i, client.Ref{Slot: -1}, r.Command)
	switch {
	case err == nil || ctx.Err() != nil:
		return exit, err
	case codes.Of(err) == codes.NoProgram:
		return 0, usererr.Errorf(guests.ExitNoProgram, "there is no program %q in the pack", r.Command.Argv[0]).
			Hint("to run a shell command: {form run %s -- sh -c '…'}", i.Name)
	}
	return 0, usererr.Errorf(client.ExitCode(err), "the task of %s did not finish: %w", r.Instance.Name, err).
		Hint("form does not retry it; before you run it again, check whether it did part of its work")
}

// awaitTask waits until a VM is ready for the command. The instance that it returns has only that
// replica, so that the command is never sent to a second one.
func awaitTask(ctx context.Context, c *client.Client, t signedTask) (i api.Instance, err error) {
	step := progress.Start(ctx, KindTask, "starting "+t.spec.Name)
	defer step.Done()
	var keeper *await.SecretDelivery
	if t.Secrets > 0 {
		keeper = await.NewSecretDelivery(c)
	}
	var ready api.Replica
	i, err = await.Until(ctx, c, t.spec.ID, func(w *client.Waiting, i api.Instance) (bool, error) {
		if now, _ := guestwire.ParseTask(i.Spec.Env); t.reused && (now.ID != t.ID || i.Generation != t.spec.Generation) {
			return false, errTaskContested
		}
		if _, err := keeper.Update(ctx, i); err != nil {
			return false, err
		}
		if err := keyholder.CheckReplicas(c, i); err != nil {
			return false, err
		}
		for _, r := range i.Replicas {
			if r.Ready && r.Generation >= t.spec.Generation && r.Live != "dead" {
				ready = r
				return true, nil
			}
		}
		reason := cmp.Or(i.Reason, "no node has started it")
		if w.HasFailed(i) || w.Passed(w.Begun, taskStartLimit) {
			return false, usererr.Errorf(api.ExitFailed, "%w: %s", errTaskNotStarted, reason).
				Hint("a task needs free capacity on an up-to-date node; check {form node ls}, or ask for less with --memory and --disk")
		}
		step.Title("starting " + t.spec.Name + ": " + reason)
		return false, nil
	})
	i.Replicas = []api.Replica{ready}
	return i, err
}
