package tasks

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/pack/nodebuild"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// A builder is a task on one node, with a volume for its cache. Between builds it is stopped. Each
// build gives it a new task ID and an empty disk, and so a new VM.
//
// Tasks already have placement, quotas, the exec stream and the clean-up after a killed form. So a node needs no
// build service, and no step runs outside a VM. The instance is reused for its cache, and because deletions take
// room in the shared state.
const (
	builderSource = "builder" // its guestwire.Task.Source
	builderCache  = "/cache"
)

func isBuilder(env, labels map[string]string) bool {
	t, ok := appinfo.TaskOf(env, labels)
	return ok && t.Source == builderSource
}

// isIdleBuilder reports whether a builder is stopped, or was left behind by a killed form.
func isIdleBuilder(s appspec.Spec, instances []api.Instance) bool {
	t, _ := guestwire.ParseTask(s.Env)
	return s.Phase == appspec.PhaseStopped || slices.ContainsFunc(instances, func(i api.Instance) bool {
		return i.ID == s.ID && i.Generation == s.Generation && isAbandoned(i, time.Since(time.Unix(t.Created, 0)))
	})
}

// NewPacker is [packs.NewPacker] with the swarm's nodes as builders. Package ship cannot use it, because a builder
// is a task, and tasks use ship.
func NewPacker(c *client.Client, s *store.Store) *packer.Packer {
	p := packs.NewPacker(c, s)
	p.Nodes = Builders{c}
	return p
}

// Builders are the nodes of a swarm as [packer.Nodes].
type Builders struct{ Client *client.Client }

// StartBuilder starts a VM for the builds of a site, on a node that the owner trusts. It runs the given
// base, which must be in the store.
func (bs Builders) StartBuilder(ctx context.Context, site packer.Site, base cid.Cid) (m *nodebuild.Machine, err error) {
	c := bs.Client
	if limited, err := c.HasLimitedKey(); err != nil {
		return nil, err
	} else if limited {
		return nil, usererr.Errorf(api.ExitNotAllowed, "a build on a node starts an instance, which only the owner's own key may do").
			Hint("use this key on a Linux machine that can build, or ship the CID of a pack that the owner has built")
	}
	if err := stopOrphans(ctx, c); err != nil {
		return nil, err
	}
	err = c.WithStore(ctx, func(s *store.Store) (err error) {
		for range taskReuseTries {
			if m, err = attemptBuilder(ctx, c, s, site, base); !errors.Is(err, errTaskContested) {
				break
			}
		}
		return err
	})
	return m, err
}

func attemptBuilder(ctx context.Context, c *client.Client, s *store.Store, site packer.Site, base cid.Cid) (_ *nodebuild.Machine, err error) {
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return nil, err
	}
	var target appspec.Spec
	for _, spec := range au.Instances() {
		if spec.Name != site.Instance {
			continue
		}
		target = spec
		if spec.IsConfidential() && !site.OnNode {
			return nil, packer.RefuseConfidential(spec.Name)
		}
	}
	nodes, err := listBuildHosts(ctx, c, site, target)
	if err != nil {
		return nil, err
	}
	system, err := s.Base(ctx, base)
	if err != nil {
		return nil, err
	}
	where, err := placeBuilder(ctx, c, au, nodes, system.PackArch())
	if err != nil {
		return nil, err
	}
	t, err := signBuilder(ctx, c, s, au, where, base)
	if err != nil {
		return nil, err
	}
	unlock := lockBuilder(c, t.ID)
	release := func() { unlock(releaseBuilder(ctx, c, t)) }
	defer func() {
		if err != nil { // a submission that returns an error may still have arrived
			release()
		}
	}()
	if _, err := c.API().Submit(ctx, t.statements); err != nil {
		if t.reused && ctx.Err() == nil {
			err = errors.Join(errTaskContested, err)
		}
		return nil, err
	}
	node := c.NodeName(ctx, where.node.Key)
	progress.Note(ctx, KindTask, "building on %s, in the VM %s", node, t.spec.Name)
	if !t.reused && len(where.busy) > 0 {
		progress.Note(ctx, KindTask, "its cache is empty, because other builds use %s", strings.Join(where.busy, " and "))
	}
	if !t.reused {
		progress.Note(ctx, KindTask, "a builder's first build can take minutes: its VM starts, and gets form's program and squashfs-tools")
	}
	i, err := awaitTask(ctx, c, t)
	if errors.Is(err, errTaskNotStarted) {
		return nil, usererr.Errorf(api.ExitFailed, "the builder did not start on %s: %s", node, i.Reason).
			Hint("a build counts against your quota, and needs room on its node: {form node ls}").
			Hint("to start again with an empty cache: {form rm %s}", t.spec.Name)
	} else if err != nil {
		return nil, err
	}
	run := func(ctx context.Context, argv []string, stdin io.Reader, stdout, stderr io.Writer) error {
		cmd := guests.Command{Argv: argv, Task: t.ID, IO: guestwire.ExecIO{Stdin: stdin, Stdout: stdout, Stderr: stderr}}
		exit, err := guests.TryCommand(ctx, c, i, client.Ref{Slot: -1}, cmd)
		if err == nil && exit != 0 {
			err = fmt.Errorf("exit code %d in %s", exit, t.spec.Name)
		}
		return err
	}
	return &nodebuild.Machine{Dir: builderCache, ThrowAway: true, Run: run, Release: release}, nil
}

// signBuilder signs the builder's pack, sends it to the node, and signs the instance.
func signBuilder(ctx context.Context, c *client.Client, s *store.Store, au *crdt.Author, where builderPlace, base cid.Cid) (t signedTask, err error) {
	pack, err := packs.NewPacker(c, s).Sign(ctx, rootnode.Root{Name: "formation-builder", Base: base, Run: rootnode.RunConfig{
		VCPU: 1, MemoryBytes: minBuilderMemory, DiskBytes: builderDisk, Workdir: "/", Init: guestwire.InitAgent,
		Settings: storerun.Settings{Volumes: []storerun.Volume{{Path: builderCache, Bytes: where.size.Disk}}},
	}})
	if err != nil {
		return t, err
	}
	root, err := s.Pack(ctx, pack)
	if err != nil {
		return t, err
	}
	t.Task = guestwire.Task{ID: strings.ToLower(rand.Text()), Source: builderSource, Created: time.Now().Unix()}
	spec := appspec.Spec{
		Name: "builder-" + t.ID[:6], Replicas: 1,
		Phase:  appspec.PhaseRunning,
		Env:    map[string]string{guestwire.TaskVariable: t.String()},
		Labels: map[string]string{nodelabel.Tasks: nodelabel.TasksRun},
	}
	edit.SetSpecPack(&spec, pack, root)
	spec.VCPU, spec.MemoryBytes = where.size.CPUs, where.size.Memory
	hosting.Choice{Keys: []stmt.Key{where.node.Key}}.Apply(&spec)
	spec.NameDisk(t.ID)
	if err := packs.PushFor(ctx, c, pack, spec); err != nil {
		return t, err
	}
	var id string
	if t.reused = where.idle != nil; t.reused {
		id, spec.Name = where.idle.ID, where.idle.Name
		t.statements, err = au.Set(id, func(s *appspec.Spec) { spec.Delegates = s.Delegates; *s = spec })
	} else {
		id, t.statements, err = au.Create(spec)
		edit.CompactDeletions(ctx, c, au)
	}
	if err != nil {
		return t, client.ExplainSignError("start a builder", spec.Name, err)
	}
	t.spec, _ = client.FindSpec(au, id)
	return t, nil
}

// releaseBuilder stops a builder, unless another build has taken it. It works after ctx has ended.
func releaseBuilder(ctx context.Context, c *client.Client, t signedTask) (stopped bool) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
	defer cancel()
	err := stopBuilder(ctx, c, t)
	if err != nil {
		progress.Warn(ctx, KindTask, "the builder was not stopped: %v\nhint: its node stops it within minutes; to stop it now: {form stop %s}", err, t.spec.Name)
	}
	return err == nil
}

// builderStopWait limits the wait for a node to give the builder's room back.
const builderStopWait = 5 * time.Second

func stopBuilder(ctx context.Context, c *client.Client, t signedTask) error {
	au, err := c.LoadAuthorFor(ctx, t.spec.ID)
	if err != nil {
		return err
	}
	spec, _ := client.FindSpec(au, t.spec.ID)
	if now, ok := appinfo.TaskOf(spec.Env, spec.Labels); !ok || now.ID != t.ID {
		return nil
	}
	raws, err := au.Set(spec.ID, func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped })
	if err == nil && len(raws) > 0 {
		_, err = c.API().Submit(ctx, raws)
	}
	if err != nil {
		return err
	}
	// The pack that was built may need that room next.
	_, err = await.Until(ctx, c, spec.ID, func(w *client.Waiting, i api.Instance) (bool, error) {
		lags := slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Generation <= spec.Generation })
		return !lags || w.Passed(w.Begun, builderStopWait), nil
	})
	return err
}
