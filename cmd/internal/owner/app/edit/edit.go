// Package edit signs a change of an instance: its spec, its secrets and the record of its release.
//
// A verb describes its change as an [Edit], and need not know whether the latest release is on trial or undone. If
// another command comes first, [SignNext] applies the edit to that command's result. The package does not wait for
// the nodes to act; package await does.
package edit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/crdt/variable"
)

// Edit is what a verb does to an instance. The verb says which release it builds on, and Sign works out what that
// means while the latest release is on trial or undone. By default the edit applies to the latest release, and the
// one that serves stays the fallback.
type Edit struct {
	Verb string // names the release in its record; "" means verbUpdate
	// Check sees the instance before anything is signed, and may refuse the edit. It and Change may be nil.
	Check  func(*State) error
	Change func(*appspec.Spec)
	// Secrets are set or removed. ReturnsSecrets, if not nil, lists all secrets afterwards instead.
	Secrets        []Secret
	ReturnsSecrets func() []crdt.Secret

	// GivesUp builds on the release that serves, with its secrets, and so ends an undone one. With isConfirmed, the
	// owner has asked for just that. It then also ends a release on trial, and a confidential one.
	GivesUp, isConfirmed bool
	Restarts             bool // reboots the VMs of the release that serves
	// Trial makes the result a release that the nodes undo unless it is ready within this time; 0 means that they do not.
	Trial *time.Duration
	// AllowsConflicts lets the app's data hide files of a release on Trial.
	AllowsConflicts bool
	// IsPlanned means that Change comes from a ship.Plan, which has chosen grant and fallback, and checked the quota.
	IsPlanned bool
}

// The verbs in records.
const (
	VerbShip     = "ship"
	verbUpdate   = "update"
	VerbCommit   = "commit"
	VerbUpgrade  = "upgrade"
	VerbRollback = "rollback"
	VerbRestore  = "restore"
)

// ErrRaced means that the node has refused a change, because another one came first.
var ErrRaced = fmt.Errorf("%w", ErrStalePlan)

// RetryRaces calls change again while it fails because SubmitOn has lost a race. In each race, one command gets through.
func RetryRaces(change func() error) error {
	const maxRaces = 64
	for races := 0; ; races++ {
		if err := change(); !errors.Is(err, ErrRaced) || races == maxRaces {
			return err
		}
	}
}

// SubmitOn submits statements, unless the node has another spec or other secrets than those that they build on.
func SubmitOn(ctx context.Context, c *client.Client, before appspec.Spec, secrets []crdt.Secret, raws [][]byte) error {
	isStale, err := c.API().SubmitOn(ctx, before.ID, api.Revision(before, secrets), raws)
	if isStale {
		return usererr.Errorf(api.ExitFailed, "%s was not changed: %w", before.Name, ErrRaced).Hint("run the command again")
	}
	if err == nil && before.ID != "" {
		c.NoteSigned(before.ID, client.SignedChange{Name: before.Name, Stops: before.Phase == appspec.PhaseStopped})
	}
	return err
}

// SignNext applies an edit to one of the caller's instances. If another command comes first, it applies the edit to
// the result of that one, so it may call the edit's functions several times.
func SignNext(ctx context.Context, c *client.Client, i api.Instance, e Edit) error {
	if err := c.RequireOwner(i); err != nil {
		return err
	}
	return RetryRaces(func() error {
		au, err := c.LoadAuthorFor(ctx, i.ID)
		if err != nil {
			return err
		}
		st, err := ReadState(ctx, c, au, i)
		if err != nil {
			return err
		}
		_, isSigned, err := Sign(ctx, c, st, e)
		if isSigned {
			err = c.LearnSigned(ctx, au, i.ID)
			c.NoteNewPack(ctx, st.Spec)
		}
		return err
	})
}

// RefuseExpired fails for an instance that no verb can start, because its lifetime has ended.
func RefuseExpired(i api.Instance) error {
	if !i.Expired {
		return nil
	}
	return usererr.Errorf(api.ExitFailed, "the lifetime of %s has ended; nothing was changed", i.Name).
		Hint("to run it for another hour: {form update %s --lifetime 1h}", cmp.Or(i.RunsIn, i.Name)).Hint("or without a limit: --lifetime off")
}

// Sign signs the spec, the secrets and the record that follow from an edit, and submits them in one request. If
// st.Instance has no ID, it creates the instance. isSigned is false with an error, and if nothing changes.
func Sign(ctx context.Context, c *client.Client, st *State, e Edit) (id string, isSigned bool, err error) {
	if e.Check != nil {
		if err := e.Check(st); err != nil {
			return "", false, err
		}
	}
	returnsOnlyFiles := (e.Verb == VerbRollback || e.Verb == VerbRestore) && e.ReturnsSecrets == nil
	if e.endsLatest(st) {
		if e, err = buildOnServing(ctx, c, st, e); err != nil {
			return "", false, err
		}
	}
	if len(st.Spec.Delegates) > 0 { // the edit may remove one, and with it that key's records
		if err := LoadHistory(ctx, c, st); err != nil {
			return "", false, err
		}
	}
	if st.Instance.ID == "" {
		defer CompactDeletions(ctx, c, st.Author)
	}
	after, raws, err := signEditedSpec(ctx, c, st, e)
	if err != nil {
		return "", false, err
	}
	secrets, err := signEditedSecrets(ctx, c, st, after, e)
	if err != nil {
		return "", false, client.ExplainSignError("sign the secrets of "+after.Name, after.Name, err)
	}
	if raws = append(raws, secrets...); len(raws) == 0 {
		return after.ID, false, nil
	}
	if err := CheckProtocol(ctx, c, st.Instance, st.Spec, after); err != nil {
		return "", false, err
	}
	if !e.IsPlanned {
		if err := CheckDiskQuota(ctx, c, st.Spec, after); err != nil {
			return "", false, err
		}
	}
	records, err := recordRelease(ctx, c, st, after, e)
	if err != nil {
		return "", false, fmt.Errorf("record the release of %s: %w", after.Name, err)
	}
	if err := variables.Deliver(ctx, c, st.Spec, after); err != nil {
		return "", false, err
	}
	if st.Spec.ID != "" {
		c.ExpectStop(after.ID)
	}
	if err := submitWithRecords(ctx, c, st, raws, records); err != nil {
		return "", false, err
	}
	c.NoteSigned(after.ID, describeSigned(st, after, e))
	if e.endsLatest(st) {
		progress.Note(ctx, client.KindShip, "%s gives up its latest release, and the changes that it made to variables and secrets", after.Name)
	}
	if returnsOnlyFiles && after.Pack != st.Serving.Spec.Pack {
		warnLaterSettings(ctx, c, st, after)
	}
	return after.ID, true, nil
}

func signEditedSpec(ctx context.Context, c *client.Client, st *State, e Edit) (after appspec.Spec, raws [][]byte, err error) {
	id, before := st.Instance.ID, st.Spec
	sealer, err := variables.NewSealer(c, id, &before)
	if err != nil {
		return after, nil, err
	}
	mutate := func(s *appspec.Spec) {
		if e.Change != nil {
			e.Change(s)
		}
		if id != "" && e.Verb != VerbRollback { // an earlier release keeps the plain values that an older form gave it
			s.Env = sealer.Seal(s.Env, before.Env, func(name string) bool { return !st.hasValue(name, s.Env[name]) })
		}
		if id != "" {
			s.Jobs = sealer.SealJobs(s.Jobs, before.Jobs, false)
		}
		if !e.IsPlanned {
			st.chooseFallback(ctx, s, e)
			KeepFormerDomains(c, &before, s)
			grant.Follow(before, s)
			jobspec.ForgetPause(&before, s)
		}
		st.setProtocol(s)
		after = *s
	}
	if id != "" {
		raws, err = st.Author.Set(id, mutate)
	} else {
		mutate(&appspec.Spec{})
		if err = variables.SealNew(c, st.Author, &after); err == nil {
			id, raws, err = st.Author.Create(after)
		}
		if errors.Is(err, crdt.ErrNotOwner) {
			err = fmt.Errorf("%w: %w", ErrMayNotCreate, err)
		}
	}
	switch name := cmp.Or(st.Instance.Name, after.Name); {
	case err == nil:
		after, _ = client.FindSpec(st.Author, id)
	case len(variable.ListSealed(id, after.Env))+len(after.Jobs) > 0 && isTooLarge(err):
		err = usererr.Errorf(api.ExitUsage, "the settings of %s do not fit with its sealed variables and jobs: %w", name, err).Hint(UseEnvFile)
	case e.IsPlanned:
		err = client.ExplainSignError("sign "+name, name, err)
	case errors.Is(err, crdt.ErrNotOwner) && after.Grant.String() != before.Grant.String():
		err = client.GrantKeyError(name, "a change of its grant or of its disks")
	default:
		err = client.ExplainSignError("sign the change of "+name, name, err)
	}
	return after, raws, err
}

// UseEnvFile is the hint for variables that do not fit into a spec.
const UseEnvFile = "put long values into a file for {form ship --env-file}, and remove their variables with {form env unset}"

func isTooLarge(err error) bool {
	return errors.Is(err, stmt.ErrTooLarge) || errors.Is(err, appspec.ErrValueTooLarge)
}

// hasValue reports whether the latest release or its fallback has this text in a variable.
func (st *State) hasValue(name, text string) bool {
	latest, isLatest := st.Spec.Env[name]
	former, isFormer := st.Spec.Fallback.Env[name]
	return isLatest && latest == text || isFormer && former == text
}

// chooseFallback completes an edited spec. While the previous release serves, it stays the fallback: a restart must
// not replace it by the release that failed.
func (st *State) chooseFallback(ctx context.Context, s *appspec.Spec, e Edit) {
	serving := st.Serving
	staysUndone := serving.Undone && s.HasFallback()
	if e.Restarts && staysUndone && !s.IsConfidential() {
		s.RestartBoth()
	} else if e.Restarts {
		s.Restart, staysUndone = st.Spec.Restart+1, false
	}
	switch {
	case e.Trial != nil:
		serving.works = serving.works && *e.Trial > 0
		WarnNoFallback(ctx, s.Name, serving.SetFallback(s, st.listReplacedSecrets(e), *e.Trial))
		s.Fallback.AllowsConflicts = e.AllowsConflicts && s.HasFallback()
	case s.ReleaseID() != st.Spec.ReleaseID() && s.Fallback.From != 0 && !staysUndone:
		serving.works = serving.IsFallback
		WarnNoFallback(ctx, s.Name, serving.SetFallback(s, nil, s.Fallback.Within()))
	}
}

// listReplacedSecrets returns the present state of those secrets that an edit returns to other values.
func (st *State) listReplacedSecrets(e Edit) (replaced []appspec.FormerSecret) {
	if e.ReturnsSecrets == nil {
		return nil
	}
	for _, change := range release.ChangedSecrets(st.Secrets, e.ReturnsSecrets()) {
		former := appspec.FormerSecret{Name: change.Was.Name}
		if change.Was.Sum != (stmt.ID{}) {
			former.Env, former.Sum = change.Was.Env, change.Was.Sum[:]
		}
		replaced = append(replaced, former)
	}
	return replaced
}

// signEditedSecrets signs the secrets of an edit, and those that the fallback of a confidential instance needs.
func signEditedSecrets(ctx context.Context, c *client.Client, st *State, after appspec.Spec, e Edit) (raws [][]byte, err error) {
	list := e.Secrets
	if e.ReturnsSecrets != nil {
		if list, err = reopenSecrets(c, st.Secrets, e.ReturnsSecrets()); err != nil {
			return nil, err
		}
	}
	if raws, err = SignSecrets(ctx, c, st.Author, after.ID, st.Spec.ID == "", list); err != nil {
		return nil, err
	}
	if limited, err := c.HasLimitedKey(); err != nil || limited || !after.IsConfidential() || after.Fallback.From == st.Spec.Fallback.From {
		return raws, err
	}
	former, err := signFormerSecrets(ctx, st.Author, after, st.Secrets)
	return append(former, raws...), err
}

// reopenSecrets returns the changes that turn the current secrets into the wanted ones. It lists unchanged variables
// too, because a list replaces a bundle whole.
func reopenSecrets(c *client.Client, current, wanted []crdt.Secret) (list []Secret, err error) {
	changes := release.ChangedSecrets(current, wanted)
	key, err := c.Key()
	if err != nil || len(changes) == 0 {
		return nil, err
	}
	for _, change := range changes {
		if change.Now == (stmt.ID{}) {
			list = append(list, Secret{Name: change.Was.Name, Env: change.Was.Env, Remove: true})
		}
	}
	for _, s := range wanted {
		frame, err := seal.Open(key, s.Box, s.Sum)
		if err != nil {
			return nil, fmt.Errorf("secret %s: %w", s.Name, err)
		}
		list = append(list, Secret{Name: s.Name, Env: s.Env, Value: frame.Value(), frame: frame})
	}
	return list, nil
}

// WithOrder returns an edit that also restarts the replicas with other data.
func (e Edit) WithOrder(order func(*appspec.Spec)) Edit {
	change := e.Change
	e.Restarts, e.Change = true, func(s *appspec.Spec) {
		if change != nil {
			change(s)
		}
		order(s)
	}
	return e
}

// WithSecrets gives an edit a change that depends on the instance's secrets.
func (e Edit) WithSecrets(change func(*appspec.Spec, []crdt.Secret)) Edit {
	var have []crdt.Secret
	check := e.Check
	e.Check = func(st *State) error {
		have = st.Secrets
		if check == nil {
			return nil
		}
		return check(st)
	}
	e.Change = func(s *appspec.Spec) { change(s, have) }
	return e
}

// Spec signs and submits what mutate changes in the spec of one of the caller's instances.
// It may call mutate several times.
func Spec(ctx context.Context, c *client.Client, i api.Instance, mutate func(*appspec.Spec)) error {
	return SignNext(ctx, c, i, Edit{Change: mutate})
}

// SpecWithSecrets is Spec for a mutate that depends on the instance's secrets.
func SpecWithSecrets(ctx context.Context, c *client.Client, i api.Instance, mutate func(*appspec.Spec, []crdt.Secret)) error {
	return SignNext(ctx, c, i, Edit{}.WithSecrets(mutate))
}

var (
	// ErrStalePlan means that the instance has changed since the plan was made.
	ErrStalePlan = errors.New("another command has changed it in the meantime")
	// ErrNameTaken means that a ship must create an instance, but one of that name exists.
	ErrNameTaken = errors.New("an instance of that name exists already")
)

// ErrMayNotCreate means that a limited key would ship a new instance, which no scope allows.
var ErrMayNotCreate = errors.New("a limited key cannot create an instance")
