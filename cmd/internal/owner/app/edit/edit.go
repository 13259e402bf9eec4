// Package edit signs a change of an instance: its spec, its secrets and the record of its release.
//
// A verb describes its change as an [Edit], and need not know whether the latest release is on trial or undone. Every
// edit takes the same way: [LoadBase], a [Plan], and [Sign]. [SignNext] does all three, and starts again if another
// command comes first. The package does not wait for the nodes to act; package await does.
package edit

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
)

// Edit is what a verb does to an instance. The verb says which release it builds on, and a Plan works out what that
// means while the latest release is on trial or undone.
type Edit struct {
	Verb  string // names the release in its record; "" means verbUpdate
	Basis Basis
	// Check sees the instance before anything is signed, and may refuse the edit. It and Change may be nil.
	Check  func(*State) error
	Change func(*appspec.Spec)
	// Secrets are set or removed. ReturnsSecrets, if not nil, lists all secrets afterwards instead.
	Secrets        []Secret
	ReturnsSecrets *[]crdt.Secret

	Restarts bool   // reboots the VMs of the release that serves
	Trial    *Trial // nil for a change that is no new release, or one that the nodes must not undo
	// KeptDiskBytes is the size of the disk and the volumes that the replicas keep, if the spec may ask for less.
	KeptDiskBytes uint64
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

func racedError(name string) error {
	return usererr.Errorf(api.ExitFailed, "%s was not changed: %w", name, ErrRaced).Hint("run the command again")
}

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
		return racedError(before.Name)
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
		if e.Check != nil {
			if err := e.Check(st); err != nil {
				return err
			}
		}
		base, err := LoadBase(ctx, c, st, e.Basis)
		if err != nil {
			return err
		}
		_, isSigned, err := Sign(ctx, c, st, base.NewPlan(e))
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
