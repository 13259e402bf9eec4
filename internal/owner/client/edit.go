package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/owner/grant"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/jobspec"
	"github.com/formthefog/formation/internal/protocol/release"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/store"
)

// edit is what a verb does to an instance. The verb says which release it builds on, and signEdit works out what that
// means while the latest release is on trial or undone. By default the edit applies to the latest release, and the
// one that serves stays the fallback.
type edit struct {
	verb string // names the release in its record; "" means verbUpdate
	// check sees the instance before anything is signed, and may refuse the edit. It and change may be nil.
	check  func(*appState) error
	change func(*crdt.Spec)
	// secrets are set or removed. returnsSecrets, if not nil, lists all secrets afterwards instead.
	secrets        []Secret
	returnsSecrets func() []crdt.Secret

	// givesUp builds on the release that serves, with its secrets, and so ends an undone one. With isConfirmed, the
	// owner has asked for just that. It then also ends a release on trial, and a confidential one.
	givesUp, isConfirmed bool
	restarts             bool // reboots the VMs of the release that serves
	// trial makes the result a release that the nodes undo unless it is ready within this time; 0 means that they do not.
	trial *time.Duration
	// isPlanned means that change comes from a ShipPlan, which has chosen grant and fallback, and checked the quota.
	isPlanned bool
}

// The verbs in records.
const (
	verbShip     = "ship"
	verbUpdate   = "update"
	verbCommit   = "commit"
	verbRollback = "rollback"
	verbRestore  = "restore"
)

// errRaced means that the node has refused a change, because another one came first.
var errRaced = fmt.Errorf("%w", ErrStalePlan)

// RetryRaces calls change again while it fails because SubmitOn has lost a race. In each race, one command gets through.
func RetryRaces(change func() error) error {
	const maxRaces = 64
	for races := 0; ; races++ {
		if err := change(); !errors.Is(err, errRaced) || races == maxRaces {
			return err
		}
	}
}

// SubmitOn submits statements, unless the node has another spec or other secrets than those that they build on.
func SubmitOn(ctx context.Context, c *Client, before crdt.Spec, secrets []crdt.Secret, raws [][]byte) error {
	isStale, err := c.API().SubmitOn(ctx, before.ID, api.Revision(before, secrets), raws)
	if isStale {
		return usererr.Errorf(api.ExitFailed, "%s was not changed: %w", before.Name, errRaced).Hint("run the command again")
	}
	return err
}

// signNext applies an edit to one of the caller's instances. If another command comes first, it applies the edit to
// the result of that one, so it may call the edit's functions several times.
func (c *Client) signNext(ctx context.Context, i api.Instance, e edit) error {
	if err := c.RequireOwner(i); err != nil {
		return err
	}
	return RetryRaces(func() error {
		au, err := c.LoadAuthorFor(ctx, i.ID)
		if err != nil {
			return err
		}
		st, err := c.readState(ctx, au, i)
		if err != nil {
			return err
		}
		_, isSigned, err := c.signEdit(ctx, st, e)
		if isSigned {
			err = c.learnSigned(ctx, au, i.ID)
			c.noteNewPack(ctx, st.spec)
		}
		return err
	})
}

// checkNext refuses an edit whose release signNext could not build on. It changes nothing.
func (c *Client) checkNext(ctx context.Context, i api.Instance, e edit) error {
	st, err := c.loadState(ctx, i)
	if err == nil && e.endsLatest(st) {
		err = c.checkGiveUp(ctx, st, e)
	}
	return err
}

func (e edit) endsLatest(st *appState) bool {
	return e.givesUp && (st.serving.undone || e.isConfirmed && st.serving.isFallback)
}

// signEdit signs the spec, the secrets and the record that follow from an edit, and submits them in one request. If
// st.inst has no ID, it creates the instance. isSigned is false with an error, and if nothing changes.
func (c *Client) signEdit(ctx context.Context, st *appState, e edit) (id string, isSigned bool, err error) {
	if e.check != nil {
		if err := e.check(st); err != nil {
			return "", false, err
		}
	}
	returnsOnlyFiles := (e.verb == verbRollback || e.verb == verbRestore) && e.returnsSecrets == nil
	if e.endsLatest(st) {
		if e, err = c.buildOnServing(ctx, st, e); err != nil {
			return "", false, err
		}
	}
	if len(st.spec.Delegates) > 0 { // the edit may remove one, and with it that key's records
		if err := c.loadHistory(ctx, st); err != nil {
			return "", false, err
		}
	}
	after, raws, err := c.signEditedSpec(ctx, st, e)
	if err != nil {
		return "", false, err
	}
	secrets, err := c.signEditedSecrets(ctx, st, after, e)
	if err != nil {
		return "", false, ExplainSignError("sign the secrets of "+after.Name, after.Name, err)
	}
	if raws = append(raws, secrets...); len(raws) == 0 {
		return after.ID, false, nil
	}
	if !e.isPlanned {
		if err := c.checkDiskQuota(ctx, st.spec, after); err != nil {
			return "", false, err
		}
	}
	records, err := c.recordRelease(ctx, st, after, e)
	if err != nil {
		return "", false, fmt.Errorf("record the release of %s: %w", after.Name, err)
	}
	if st.spec.ID != "" {
		c.ExpectStop(after.ID)
	}
	if err := c.submitWithRecords(ctx, st, raws, records); err != nil {
		return "", false, err
	}
	if e.endsLatest(st) {
		progress.Note(ctx, KindShip, "%s gives up its latest release, and the changes that it made to variables and secrets", after.Name)
	}
	if returnsOnlyFiles && after.Pack != st.serving.spec.Pack {
		c.warnLaterSettings(ctx, st, after)
	}
	return after.ID, true, nil
}

func (c *Client) signEditedSpec(ctx context.Context, st *appState, e edit) (after crdt.Spec, raws [][]byte, err error) {
	id, before := st.inst.ID, st.spec
	mutate := func(s *crdt.Spec) {
		if e.change != nil {
			e.change(s)
		}
		if !e.isPlanned {
			st.chooseFallback(ctx, s, e)
			c.keepFormerDomains(&before, s)
			grant.Follow(before, s)
			jobspec.ForgetPause(&before, s)
		}
		after = *s
	}
	if id != "" {
		raws, err = st.author.Set(id, mutate)
	} else {
		mutate(&crdt.Spec{})
		if id, raws, err = st.author.Create(after); errors.Is(err, crdt.ErrNotOwner) {
			err = fmt.Errorf("%w: %w", ErrMayNotCreate, err)
		}
	}
	switch name := cmp.Or(st.inst.Name, after.Name); {
	case err == nil:
		after, _ = FindSpec(st.author, id)
	case e.isPlanned:
		err = ExplainSignError("sign "+name, name, err)
	case errors.Is(err, crdt.ErrNotOwner) && after.Grant.String() != before.Grant.String():
		err = grantKeyError(name, "a change of its grant or of its disks")
	default:
		err = ExplainSignError("sign the change of "+name, name, err)
	}
	return after, raws, err
}

// chooseFallback completes an edited spec. While the previous release serves, it stays the fallback: a restart must
// not replace it by the release that failed.
func (st *appState) chooseFallback(ctx context.Context, s *crdt.Spec, e edit) {
	serving := st.serving
	staysUndone := serving.undone && s.HasFallback()
	if e.restarts && staysUndone && !s.IsConfidential() {
		s.RestartBoth()
	} else if e.restarts {
		s.Restart, staysUndone = st.spec.Restart+1, false
	}
	switch {
	case e.trial != nil:
		serving.works = serving.works && *e.trial > 0
		warnUnguarded(ctx, s.Name, serving.guard(s, nil, *e.trial))
	case s.ReleaseID() != st.spec.ReleaseID() && s.Fallback.From != 0 && !staysUndone:
		serving.works = serving.isFallback
		warnUnguarded(ctx, s.Name, serving.guard(s, nil, s.Fallback.Within()))
	}
}

// checkGiveUp fails if the release that serves cannot become the instance's own.
func (c *Client) checkGiveUp(ctx context.Context, st *appState, e edit) error {
	if err := requireTrustedServing(st); err != nil && !e.isConfirmed {
		return err
	}
	if err := c.loadHistory(ctx, st); err != nil {
		return err
	}
	return c.checkReturningSecrets(st, st.formerSecrets)
}

// checkReturningSecrets fails unless the caller can give an instance these secrets.
func (c *Client) checkReturningSecrets(st *appState, secrets []crdt.Secret) error {
	if len(release.ChangedSecrets(st.secrets, secrets)) == 0 {
		return nil
	}
	return cmp.Or(c.requireOwnersKey("return to earlier secrets"), newServing(st.spec, secrets).RequireSecrets())
}

// requireTrustedServing stops an edit that relies on a node's word that a confidential release is undone. Only the
// owner may decide that, because a host can lie about it.
func requireTrustedServing(st *appState) error {
	if !st.serving.undone || !st.spec.IsConfidential() {
		return nil
	}
	return usererr.Errorf(api.ExitFailed, "a node reports that the last release of %s is undone; nothing was changed", st.spec.Name).
		Hint("to go on with the previous release, first run: form manage rollback %s", st.spec.Name)
}

// buildOnServing returns an edit that first makes the release that serves the instance's own. That alone leaves its
// replicas running.
func (c *Client) buildOnServing(ctx context.Context, st *appState, e edit) (edit, error) {
	if err := c.checkGiveUp(ctx, st, e); err != nil {
		return e, err
	}
	previous, change := st.serving.spec, e.change
	var root *store.Root
	err := c.WithStore(ctx, func(s *store.Store) (err error) {
		root, err = c.ReadPackRoot(ctx, s, previous.Pack)
		return err
	})
	if err != nil {
		return e, err
	}
	if previous.IsConfidential() {
		v, err := c.ownerView(ctx, previous.Owner)
		if err != nil {
			return e, err
		}
		_, hasOwnSecrets := v.ReleaseSecrets(&previous)
		e.restarts = e.restarts || !hasOwnSecrets
	}
	e.returnsSecrets = func() []crdt.Secret { return st.formerSecrets }
	domains, err := c.reviveFormerDomains(ctx, st.spec, st.author.Instances())
	if err != nil {
		return e, err
	}
	e.change = func(s *crdt.Spec) {
		*s, _ = s.Previous()
		s.Domains = domains
		if s.Generation = st.spec.Generation; root != nil {
			SetSpecPack(s, cid.MustParse(previous.Pack), root) // for its labels
		}
		s.VCPU, s.MemoryBytes, s.DiskBytes, s.Expose = previous.VCPU, previous.MemoryBytes, previous.DiskBytes, previous.Expose
		if change != nil {
			change(s)
		}
	}
	return e, nil
}

// signEditedSecrets signs the secrets of an edit, and those that the fallback of a confidential instance needs.
func (c *Client) signEditedSecrets(ctx context.Context, st *appState, after crdt.Spec, e edit) (raws [][]byte, err error) {
	list := e.secrets
	if e.returnsSecrets != nil {
		if list, err = c.reopenSecrets(st.secrets, e.returnsSecrets()); err != nil {
			return nil, err
		}
	}
	if raws, err = c.signSecrets(ctx, st.author, after.ID, st.spec.ID == "", list); err != nil {
		return nil, err
	}
	if limited, err := c.hasLimitedKey(); err != nil || limited || !after.IsConfidential() || after.Fallback.From == st.spec.Fallback.From {
		return raws, err
	}
	former, err := signFormerSecrets(ctx, st.author, after, st.secrets)
	return append(former, raws...), err
}

// reopenSecrets returns the changes that turn the current secrets into the wanted ones. It lists unchanged variables
// too, because a list replaces a bundle whole.
func (c *Client) reopenSecrets(current, wanted []crdt.Secret) (list []Secret, err error) {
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

// withOrder returns an edit that also restarts the replicas with other data.
func (e edit) withOrder(order func(*crdt.Spec)) edit {
	change := e.change
	e.restarts, e.change = true, func(s *crdt.Spec) {
		if change != nil {
			change(s)
		}
		order(s)
	}
	return e
}

// withSecrets gives an edit a change that depends on the instance's secrets.
func (e edit) withSecrets(change func(*crdt.Spec, []crdt.Secret)) edit {
	var have []crdt.Secret
	check := e.check
	e.check = func(st *appState) error {
		if have = st.secrets; check == nil {
			return nil
		}
		return check(st)
	}
	e.change = func(s *crdt.Spec) { change(s, have) }
	return e
}
