// Package ship creates an instance or gives it a new release, and changes its settings.
//
// [NewPlan] changes nothing in the swarm. [Apply] signs a plan only if the instance has not changed since. Neither
// waits for the app; [Result.Finish] does.
package ship

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ipfs/go-cid"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/owndomain"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/checkout"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// Request says what to run. Only Pack or Draft is required.
type Request struct {
	Intent

	Pack  cid.Cid      // in the store, or else in the swarm
	Draft packer.Draft // used if Pack is undefined
	// Overrides change the pack's settings. An update also keeps those of earlier ships, unless
	// Reset is set. An existing pack without Overrides is shipped unchanged.
	Overrides packer.Overrides
	Reset     bool

	Name     string        // of the instance to create or update; "" means the pack's
	Instance string        // the ID of the instance to update; "" finds it by its name
	Project  ProjectOrigin // for form up, which has compared it with the instance's
	Renames  bool          // Instance gets Name, instead of keeping its own
	New      bool          // fail with edit.ErrNameTaken rather than update an instance
	// BuildsOn is the spec from whose release the request has taken files or variables. If the instance
	// has another release by now, the ship fails with await.ErrOvertaken. It may be nil.
	BuildsOn *appspec.Spec
	// Conditions replace the default grant of a new confidential instance. It may be nil.
	Conditions *appspec.Grant
	// LeastFence narrows the fence, unless Settings.Fence says otherwise.
	LeastFence fence.Fence
	// Predecessors pass their protection on. Without any, a new instance follows the last deleted one of its name.
	Predecessors []Predecessor
	IsNameRandom bool     // so no instance has had it
	asked        *Request // as it was before it inherited anything
	folder       shippedFolder

	Settings
	// Domains are joined by those of the Draft's Formfile.
	Domains owndomain.Edit
	Secrets []edit.Secret
	// AllVariables says that Secrets has all variables that the caller knows of, as from a file. A
	// note names the instance's other variables.
	AllVariables bool
	// EnvFiles are the regular files from which Secrets has variables, by their absolute paths. The instance loses the
	// variables that the owner has deleted from them.
	EnvFiles []checkout.EnvFile
	Nodes    []stmt.Key // if set, only these nodes may run a new instance
	// An update keeps the disks, and fails if the pack changes a file that has data. With KeepDisk the data hides that
	// file, and with NewDisk the replicas get empty disks.
	KeepDisk, NewDisk bool
	DropCommits       bool // an update may lack what was committed; otherwise it keeps that, or fails
	Starts            bool // an update starts a stopped instance
	// The nodes undo an update that does not become ready within ReadyWithin, unless NoRollback is
	// set. 0 means DefaultReadyWithin, or more if the app's last start or its health check needs it.
	NoRollback  bool
	ReadyWithin time.Duration
	InPlace     bool           // an update keeps the instance's number of replicas
	Hold        *time.Duration // for Run; nil means await.DefaultHold
}

// Check finds the mistakes that need neither the pack nor the swarm. NewPlan calls it too.
func (r Request) Check() error {
	switch {
	case r.KeepDisk && r.NewDisk:
		return usererr.Errorf(api.ExitUsage, "--keep-disk and --new-disk cannot be combined")
	case r.ReadyWithin < 0 || r.ReadyWithin > appspec.MaxReadyWithin:
		return usererr.Errorf(api.ExitUsage, "--ready-within: %s is not between 0 and %s", r.ReadyWithin, appspec.MaxReadyWithin).
			Hint("for example: --ready-within 10m")
	case r.Hold != nil && *r.Hold < 0:
		return usererr.Errorf(api.ExitUsage, "--hold: %s is negative", *r.Hold)
	}
	if err := packer.CheckName(r.Name); err != nil {
		return err
	}
	for _, s := range r.Secrets {
		if err := s.Check(); err != nil {
			return err
		}
	}
	return r.Settings.Check(r.Name)
}

// Plan is what a ship would change. Its fields are for reading.
type Plan struct {
	// Before.ID is "" for a new instance. If the plan gives up an undone release, Before has the one that serves.
	Before, After appspec.Spec
	Serving       appspec.Spec // Before, or the previous release if the nodes have undone Before
	Pack          cid.Cid
	Root          *rootnode.Root
	ReplacesDisk  bool     // replicas that have data start with empty disks; the old ones are set aside
	Secrets       []string // the names of those that are set to a new value or removed
	// LeftVolumes are folders that are no longer volumes. CoveredFolders become volumes, over a kept disk that has
	// data, in an instance that has had volumes. If such a folder was a volume before, its earlier data hides the disk's.
	LeftVolumes, CoveredFolders []string
	// NewEphemeral are the paths whose written files the instance has kept so far, and now gives up.
	NewEphemeral []string
	// Notices are the notes and warnings that the planning emitted.
	Notices []progress.Event

	request   Request
	origin    string // see planOrigin
	edit      *edit.Plan
	had       []crdt.Secret
	leftSlots []int                       // see hosting.FindLeftSlots
	author    atomic.Pointer[crdt.Author] // with the statements that the plan was made from, until Apply

	predecessors     []Source
	inheritedBackups appspec.Backups

	dropsEmptyDisk bool   // see CheckShownPlan
	keptSize       uint64 // see DiskChoice.size
}

// IsNew reports whether the plan creates an instance.
func (p *Plan) IsNew() bool { return p.Before.ID == "" }

// LeavesHosts reports whether the plan must be followed by [FinishLeaving].
func (p *Plan) LeavesHosts() bool { return p.request.On != nil && len(p.After.Leaving) > 0 }

// Shipped describes an applied plan to the wait for its release. A nil plan gives nil.
func (p *Plan) Shipped() *await.Shipped {
	if p == nil {
		return nil
	}
	return &await.Shipped{After: p.After, ReplacesDisk: p.ReplacesDisk, ReadyWithin: p.request.ReadyWithin, StartPeriod: startPeriodOf(p.Root)}
}

// startPeriodOf adds up the times that a pack's programs may take to start.
func startPeriodOf(root *rootnode.Root) time.Duration {
	sum := time.Duration(root.Run.StartPeriod)
	for _, s := range root.Run.Services {
		sum += time.Duration(s.Run.StartPeriod)
	}
	return sum * time.Second
}

// ChangesSpec reports whether the plan changes more than secrets, and than the record of the source.
func (p *Plan) ChangesSpec() bool {
	after := p.After
	after.Origin, after.Build = p.Before.Origin, p.Before.Build
	return fmt.Sprint(p.Before) != fmt.Sprint(after) // in print, an empty map or list equals nil
}

// OnlyNotesOrigin reports whether all that the plan signs is another record of the source.
func (p *Plan) OnlyNotesOrigin() bool {
	return p.After.Origin != p.Before.Origin && !p.ChangesSpec() && len(p.Secrets) == 0
}

// Result is the result of a ship.
type Result struct {
	ID   string // of the instance; "" if nothing was signed
	Plan *Plan  // as it was applied
}

// Finish waits until the release serves: in one replica, or with all in every one. See [await.FinishRelease].
func (r Result) Finish(ctx context.Context, c *client.Client, wait, all bool) error {
	return await.FinishRelease(ctx, c, r.ID, await.Release{Pack: r.Plan.Pack.String(), All: all, Shipped: r.Plan.Shipped()}, wait)
}

// ApplyAndServe is Run for a plan that the user has seen, so it never plans again.
func ApplyAndServe(ctx context.Context, c *client.Client, p *Plan) (done Result, err error) {
	err = c.WithStore(ctx, func(*store.Store) error {
		if done, err = Apply(ctx, c, p); err != nil {
			return err
		}
		return Serve(ctx, c, done)
	})
	return done, err
}

// Run plans and applies a request. It then serves the pack until enough nodes have it, and gives
// the secrets to the nodes that claim the replicas. If that fails, it returns the Result and the
// error. It does not wait for the app; see [Result.Finish].
func Run(ctx context.Context, c *client.Client, r Request) (done Result, err error) {
	err = c.WithStore(ctx, func(*store.Store) error {
		p, err := NewPlan(ctx, c, r)
		if err != nil {
			return err
		}
		if done, err = ApplyOrReplan(ctx, c, p); err != nil {
			return err
		}
		return Serve(ctx, c, done)
	})
	return done, err
}

// Serve is the part of Run that follows Apply.
func Serve(ctx context.Context, c *client.Client, done Result) error {
	r, hold := done.Plan.request, await.DefaultHold
	if r.Hold != nil {
		hold = *r.Hold
	}
	var delivery *await.SecretDelivery
	if edit.CountSecrets(r.Secrets) > 0 {
		delivery = await.NewSecretDelivery(c)
	}
	var spreading errgroup.Group
	serving, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if !done.Plan.IsNew() || len(done.Plan.After.Restores) == 0 { // a restore has no guests yet
		spreading.Go(func() (err error) {
			if _, err = await.SpreadKey(serving, c, done.ID, hold); err != nil {
				cancel(err)
			}
			return err
		})
	}
	err := c.WithStore(ctx, func(*store.Store) error {
		return await.ServeUntilStored(serving, c, done.Plan.Pack, done.ID, delivery, hold)
	})
	if err != nil {
		cancel(err)
	}
	if cmp.Or(spreading.Wait(), err) != nil {
		err = context.Cause(serving)
	}
	if err == nil {
		WarnOfStandbys(ctx, c, done.ID, done.Plan.Before, done.Plan.After)
	}
	if err != nil || !done.Plan.LeavesHosts() {
		return err
	}
	return FinishLeaving(ctx, c, api.Instance{ID: done.ID, Name: done.Plan.After.Name})
}

// NewPlan works out what a request would change. It changes nothing in the swarm.
func NewPlan(ctx context.Context, c *client.Client, r Request) (*Plan, error) {
	if err := r.Check(); err != nil {
		return nil, err
	}
	p, caller := &Plan{request: r}, ctx
	var mu sync.Mutex
	ctx = progress.WithObserver(ctx, func(e progress.Event) {
		if e.Type == progress.TypeNote || e.Type == progress.TypeWarning {
			mu.Lock()
			p.Notices = append(p.Notices, e)
			mu.Unlock()
		}
		progress.Emit(caller, e)
	})
	if err := c.WithStore(ctx, func(s *store.Store) error { return (&planner{c: c, store: s, plan: p}).fillPlan(ctx) }); err != nil {
		return nil, err
	}
	return p, nil
}

// Apply sends a plan's pack to a node, and signs the plan. If the instance has changed since the
// plan was made, it signs nothing, and the error wraps edit.ErrStalePlan. The nodes may still need the
// caller afterwards; see [Serve].
func Apply(ctx context.Context, c *client.Client, p *Plan) (_ Result, err error) {
	planned := p.author.Swap(nil)
	if planned == nil && p.IsNew() {
		if planned, err = c.LoadAuthorFor(ctx); err != nil {
			return Result{}, err
		}
	}
	if err := pushPack(ctx, c, p, planned); err != nil {
		return Result{}, err
	}
	au, err := confirmPlan(ctx, c, p, planned)
	if err != nil {
		return Result{}, err
	}
	if p.IsNew() {
		au.TakeIDs(planned)
	}
	r, name := p.request, p.After.Name
	if err := r.joinSiblings(ctx, c, p.After, au.Instances()); err != nil {
		return Result{}, err
	}
	st, err := edit.ReadState(ctx, c, au, api.Instance{ID: p.Before.ID})
	if err != nil {
		return Result{}, err
	}
	if !p.IsNew() {
		progress.Note(ctx, client.KindShip, "updating %s (%s)", name, p.Before.ID)
	}
	id, isSigned, err := edit.Sign(ctx, c, st, p.edit)
	if errors.Is(err, edit.ErrRaced) {
		return Result{}, p.staleError()
	} else if err != nil {
		return Result{}, err
	}
	if !isSigned || !p.ChangesSpec() && len(p.Secrets) == 0 {
		progress.Note(ctx, client.KindShip, "%s is already up to date", name)
	}
	if slices.Contains(p.Secrets, sitepass.SecretName) && !p.IsNew() {
		progress.Note(ctx, client.KindSecrets, "the site of %s has a new password, which also holds if this release fails", name)
	}
	progress.Note(ctx, client.KindShip, "shipped: %s", id)
	if err = c.LearnSigned(ctx, au, id); err == nil {
		c.LearnLock(ctx, c.KnownSpec(id), p.After.Pack, p.Root)
	}
	if err == nil && !p.IsNew() && (p.After.Fence != p.Before.Fence || r.Fence != fence.Change{}) {
		err = WarnIfHostDown(ctx, AwaitFence(ctx, c, id))
	}
	return Result{ID: id, Plan: p}, err
}

// pushPack sends a plan's pack to a node. The ID that au will give a new instance tells which node will run it.
func pushPack(ctx context.Context, c *client.Client, p *Plan, au *crdt.Author) (err error) {
	next := p.After
	if p.IsNew() {
		if next.ID, err = au.NextID(next); err != nil {
			return err
		}
	}
	return c.WithStore(ctx, func(*store.Store) error { return packs.PushFor(ctx, c, p.Pack, next) })
}

// MaxReplans limits how often ApplyOrReplan follows the changes of others.
const MaxReplans = 5

// ApplyOrReplan is Apply for a caller that has shown the plan to nobody. It plans again if the plan
// is stale.
func ApplyOrReplan(ctx context.Context, c *client.Client, p *Plan) (Result, error) {
	for replans := 0; ; replans++ {
		done, err := Apply(ctx, c, p)
		if !errors.Is(err, edit.ErrStalePlan) || replans == MaxReplans {
			return done, err
		}
		if p, err = NewPlan(ctx, c, *p.request.asked); err != nil {
			return Result{}, err
		}
	}
}

// confirmPlan returns an Author for a plan that is still current. It downloads the owner's
// statements again only if the instance seems to have changed, or if its secrets matter: they have
// no generation. au is the Author that the plan was made from, or nil.
func confirmPlan(ctx context.Context, c *client.Client, p *Plan, au *crdt.Author) (*crdt.Author, error) {
	withSecrets := !p.IsNew() && len(p.request.Secrets) > 0
	if au != nil && !withSecrets {
		if same, err := seemsUnchanged(ctx, c, au, p); same || err != nil {
			return au, err
		}
	}
	au, err := c.LoadAuthorFor(ctx, p.Before.ID)
	if err != nil {
		return nil, err
	}
	now, err := findUpdateTarget(au.Instances(), p.Before.ID, p.After.Name)
	if err != nil {
		return nil, err
	}
	sameSecret := func(x, y crdt.Secret) bool { return x.Name == y.Name && x.Env == y.Env && x.Sum == y.Sum }
	if now.ID != p.Before.ID || now.Generation != p.Before.Generation || withSecrets && !slices.EqualFunc(au.Secrets(now.ID), p.had, sameSecret) {
		return nil, p.staleError()
	}
	return au, nil
}

// seemsUnchanged compares all instances for a new one. Its creation signs a page of their list, which replaces only
// the pages that its Author knows. The nodes keep a limited number of pages.
func seemsUnchanged(ctx context.Context, c *client.Client, au *crdt.Author, p *Plan) (bool, error) {
	mine, err := c.API().Instances(ctx, new(au.Owner()))
	if p.IsNew() {
		isKnown := map[string]bool{}
		for _, s := range au.Instances() {
			isKnown[s.ID] = true
		}
		return !slices.ContainsFunc(mine, func(i api.Instance) bool { return !isKnown[i.ID] || i.Name == p.After.Name }), err
	}
	return slices.ContainsFunc(mine, func(i api.Instance) bool { return i.ID == p.Before.ID && i.Generation == p.Before.Generation }), err
}
