package tasks

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	mathrand "math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
)

// MaxDeletions is the number of deleted instances from which an owner's tasks stop deleting
// theirs. Without compaction, the shared state has room for about 20,000, which one task a
// minute would fill in two weeks. From this number on, a finished task's instance stays idle,
// without replicas or secrets, and a later task reuses it.
const MaxDeletions = 1000

const (
	maxIdleTasks = 16 // per instance
	// taskReuseTries is how often a task competes for an idle instance before it makes a new one.
	taskReuseTries = 5
	// TaskDisk limits a task's default disk size when the instance's size includes volumes.
	TaskDisk = 5 << 30
)

type signedTask struct {
	guestwire.Task
	spec       appspec.Spec
	statements [][]byte
	reused     bool
}

// listIdleTasks lists the instances that wait for another task of source.
func listIdleTasks(au *crdt.Author, source string) (idle []appspec.Spec) {
	for _, s := range au.Instances() {
		if t, ok := appinfo.TaskOf(s.Env, s.Labels); ok && t.Source == source && s.Replicas == 0 {
			idle = append(idle, s)
		}
	}
	return idle
}

// makeTaskSpec derives a task's instance from its source. The task may run only where the source
// may, because it has the same secrets.
func makeTaskSpec(source appspec.Spec, t guestwire.Task, r taskRequest) appspec.Spec {
	suffix := "-run-" + t.ID[:6]
	s := appspec.Spec{
		Name: source.Name[:min(len(source.Name), appspec.MaxWord-len(suffix))] + suffix, Replicas: 1, SSHKeys: source.SSHKeys,
		Networks: source.Networks, Region: source.Region, Operators: source.Operators, AnyHost: source.AnyHost,
		PackProofs: source.PackProofs, Grant: grant.Conditions(source.Grant),
		Settings: source.Settings, Phase: appspec.PhaseRunning,
	}
	s.Expose, s.Partition = nil, "" // it serves nobody
	s.Env = client.Edits{Set: map[string]string{guestwire.TaskVariable: t.String()}, Drop: appinfo.VolumesVariables}.ApplyTo(source.Env)
	if r.Instance.Service != "" { // the node runs only that service of the pack
		s.Name = r.Instance.Name[:min(len(r.Instance.Name), appspec.MaxWord-len(suffix))] + suffix
		s.Env = client.Edits{Set: map[string]string{appinfo.ServiceVariable: r.Instance.Service}, Drop: []string{names.ServicesVariable}}.ApplyTo(s.Env)
	}
	s.Labels = client.Edits{
		Set: map[string]string{nodelabel.Tasks: nodelabel.TasksRun}, Drop: []string{nodelabel.Volumes, nodelabel.Copies},
	}.ApplyTo(source.Labels)
	s.SetFence(source.Fence.Network())
	r.hosts.Apply(&s)
	if r.root != nil {
		s.SetFence(s.Fence.Narrow(r.root.Run.Fence.At(0).Network()))
		r.prove(&s)
		delete(s.Labels, place.ArchLabel)
		if r.root.Arch != "" {
			s.Labels[place.ArchLabel] = r.root.Arch
		}
		s.Pack, s.VCPU, s.DiskBytes = r.pack.String(), r.root.Run.VCPU, r.root.Run.DiskBytes
		s.SetMemory(r.root.Run.MemoryBytes, r.root.Run.BorrowedBytes)
	} else if source.Labels[nodelabel.Volumes] != "" {
		s.DiskBytes = min(s.DiskBytes, TaskDisk)
	}
	s.DiskBytes = cmp.Or(r.Disk, s.DiskBytes)
	if r.Memory > 0 {
		s.SetMemory(r.Memory, 0)
	}
	s.NameDisk(t.ID)
	return s
}

// signTask signs an instance for a task, with copies of the source's secrets.
func signTask(ctx context.Context, c *client.Client, r taskRequest, reuse bool) (t signedTask, err error) {
	au, err := c.LoadAuthorFor(ctx, r.Instance.ID)
	if err != nil {
		return t, err
	}
	source, ok := client.FindSpec(au, r.Instance.ID)
	if !ok {
		return t, crdt.ErrNotFound
	}
	if r.root != nil {
		if err := ship.RequireSameKind(c, source, r.root); err != nil {
			return t, err
		}
	}
	serving, err := edit.LoadServing(ctx, c, au, r.Instance)
	if err = cmp.Or(err, serving.RequireSecrets()); err != nil {
		return t, err
	}
	source, secrets := serving.Spec, serving.Secrets
	if r.root == nil && c.RunsLocked(source, nil) { // Run has let it pass, because a replica still runs the release before
		return t, client.LockedError(source.Name)
	}
	copies, err := edit.OpenSecrets(c, secrets)
	if err == nil {
		copies, err = edit.KeepServiceSecrets(ctx, c, r.Instance, copies)
	}
	if err != nil {
		return t, err
	}
	t.Task = guestwire.Task{ID: strings.ToLower(rand.Text()), Source: source.ID, Created: time.Now().Unix(), Secrets: len(copies)}
	if source.Env, err = variables.Open(c, source.ID, source.Env); err != nil {
		return t, err
	}
	spec, id := makeTaskSpec(source, t.Task, r), ""
	if idle := listIdleTasks(au, source.ID); reuse && len(idle) > 0 {
		// At random, so that tasks that start together seldom choose the same one.
		reused := idle[mathrand.N(len(idle))]
		id, t.reused = reused.ID, true
		t.statements, err = replaceSpec(c, au, reused, spec)
	} else if err = variables.SealNew(c, au, &spec); err == nil {
		id, t.statements, err = au.Create(spec)
		edit.CompactDeletions(ctx, c, au)
	}
	if err != nil {
		return t, err
	}
	t.spec, _ = client.FindSpec(au, id)
	if err := variables.Deliver(ctx, c, appspec.Spec{}, t.spec); err != nil {
		return t, err
	}
	if err := c.LearnSigned(ctx, au, id); err != nil {
		return t, err
	}
	if !au.HasRoomForSecrets(id, secrets) {
		return t, usererr.Errorf(api.ExitFailed, "your instances have too many secrets to copy the %d of %s for a task", len(secrets), source.Name).
			Hint("wait for other tasks to end, or delete instances that you do not need: {form ls}")
	}
	raws, err := edit.SignSecrets(ctx, c, au, id, true, copies)
	t.statements = append(t.statements, raws...)
	return t, err
}

// replaceSpec signs the spec of another task for an idle instance.
func replaceSpec(c *client.Client, au *crdt.Author, idle, spec appspec.Spec) ([][]byte, error) {
	sealer, err := variables.NewSealer(c, idle.ID, &idle)
	if err != nil {
		return nil, err
	}
	spec.Env = sealer.Seal(spec.Env, idle.Env, variables.All)
	return au.Set(idle.ID, func(s *appspec.Spec) {
		if spec.Grant != nil && s.Grant != nil {
			spec.Grant.Key = s.Grant.Key
		}
		*s = spec
	})
}

// releaseTask deletes a task's instance or makes it idle, unless another task has reused it.
func releaseTask(ctx context.Context, c *client.Client, instance, task string, maxDeletions int) error {
	au, err := c.LoadAuthorFor(ctx, instance)
	if err != nil {
		return err
	}
	spec, _ := client.FindSpec(au, instance)
	t, ok := appinfo.TaskOf(spec.Env, spec.Labels)
	if !ok || t.ID != task {
		return nil
	}
	var raws [][]byte
	if _, lives := client.FindSpec(au, t.Source); lives && au.NumDeletions() >= maxDeletions && len(listIdleTasks(au, t.Source)) < maxIdleTasks {
		raws, err = signIdleTask(au, instance)
	} else {
		raws, err = au.Delete(instance)
	}
	if err == nil && len(raws) > 0 {
		_, err = c.API().Submit(ctx, raws)
	}
	return err
}

// signIdleTask removes the secrets first, so that the next task finds none of them.
func signIdleTask(au *crdt.Author, instance string) (raws [][]byte, err error) {
	for _, s := range au.Secrets(instance) {
		more, err := au.RemoveSecret(instance, s.Name)
		if err != nil {
			return nil, err
		}
		raws = append(raws, more...)
	}
	more, err := au.Set(instance, func(s *appspec.Spec) { s.Replicas = 0 })
	return append(raws, more...), err
}

// sweepTasks releases the tasks of killed form processes, and the idle tasks of deleted instances.
func sweepTasks(ctx context.Context, c *client.Client, owner stmt.Key, maxDeletions int) error {
	all, err := c.API().Instances(ctx, &owner)
	if err != nil {
		return err
	}
	var errs []error
	for _, i := range all {
		t, ok := appinfo.TaskOf(i.Spec.Env, i.Spec.Labels)
		if !ok || t.Source == builderSource { // the next build takes it over, with its cache
			continue
		}
		idle, orphan := i.Desired.Replicas == 0, !slices.ContainsFunc(all, func(o api.Instance) bool { return o.ID == t.Source })
		if idle && orphan || !idle && isAbandoned(i, time.Since(time.Unix(t.Created, 0))) {
			progress.Note(ctx, KindTask, "removing %s, which an earlier task left behind", i.Name)
			errs = append(errs, releaseTask(ctx, c, i.ID, t.ID, maxDeletions))
		}
	}
	return errors.Join(errs...)
}

// isAbandoned reports whether no form process uses a task any more. The task's guest detects that.
// Age counts only if no guest runs, because a command may take days.
func isAbandoned(i api.Instance, age time.Duration) bool {
	reported := false
	for _, r := range i.Replicas {
		switch {
		case r.Live == "dead" || r.Generation < i.Generation:
		case r.Code == codes.TaskAbandoned:
			reported = true
		case r.Ready || r.ReadyAt != nil && appinfo.ReplicaRank(r) < appinfo.NotRunning:
			return false
		}
	}
	return reported || age > 2*taskStartLimit
}
