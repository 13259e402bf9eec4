package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// loadAuthor returns an Author that knows the owner's current statements and signs with the
// caller's key.
func (a *app) loadAuthor(ctx context.Context, c *swarm.Conn) (*crdt.Author, error) {
	key, err := a.openKey()
	if err != nil {
		return nil, err
	}
	network, err := c.Network(ctx)
	if err != nil {
		return nil, err
	}
	owner, err := a.ownerKey()
	if err != nil {
		return nil, err
	}
	raws, err := c.API().OwnerStatements(ctx, owner)
	if err != nil {
		return nil, err
	}
	au, err := crdt.NewDelegate(key, owner, network, raws)
	if err != nil {
		return nil, fmt.Errorf("read your existing instances: %w", err)
	}
	return au, nil
}

// changeInstance signs and submits a change to one instance.
func (a *app) changeInstance(ctx context.Context, arg, done string, mutate func(*crdt.Spec)) error {
	return a.changeAndWait(ctx, arg, done, "", mutate)
}

// changeAndWait is changeInstance with --wait.
func (a *app) changeAndWait(ctx context.Context, arg, done string, wait waitFlag, mutate func(*crdt.Spec)) error {
	if err := wait.check(); err != nil {
		return err
	}
	return a.withWholeInstance(ctx, arg, func(c *swarm.Conn, i api.Instance) error {
		stopped := false
		err := a.signChange(ctx, c, i, func(s *crdt.Spec) {
			mutate(s)
			stopped = s.Phase == crdt.PhaseStopped
		})
		if err != nil {
			return err
		}
		switch {
		case wait == "":
			a.warnQuota(ctx, c, i.ID)
		case stopped:
			a.p.Warn("%s is stopped, so there is nothing to wait for\nhint: form manage start %s --wait", i.Name, i.Name)
		default:
			return a.waitAndAnswer(ctx, c, i, done, wait)
		}
		return a.answerChange(i, done)
	})
}

// waitAndAnswer waits for a signed change, and reports the change even if the wait fails. doing
// starts with a regular verb in "-ing". After a successful wait, people read its past tense; the
// value in --json stays the same.
func (a *app) waitAndAnswer(ctx context.Context, c *swarm.Conn, i api.Instance, doing string, wait waitFlag) error {
	err := a.waitUntilReady(ctx, c, i.ID, i.Pack, wait == waitAll)
	if err == nil && !a.p.JSON {
		doing = strings.Replace(doing, "ing", "ed", 1)
	}
	return errors.Join(a.answerChange(i, doing), err)
}

// warnQuota warns if the owner's quota blocks a change. The change is already signed, so a failed
// check is not an error. It matches on a phrase that nodes of every version put in the reason.
func (a *app) warnQuota(ctx context.Context, c *swarm.Conn, instance string) {
	i, err := c.API().Instance(ctx, instance)
	if err != nil {
		a.logger().Debug("cannot read the status after a change", "err", err)
		return
	}
	if strings.Contains(i.Reason, "its owner's quota") {
		a.p.Warn("%s: %s", i.Name, i.Reason)
	}
}

// waitFlag is --wait: "", waitReady or waitAll.
type waitFlag string

func (w *waitFlag) addFlag(f *pflag.FlagSet) {
	f.StringVar((*string)(w), "wait", "", "wait until the instance is ready, at most --timeout; --wait=all waits for every replica")
	f.Lookup("wait").NoOptDefVal = waitReady
}

func (w waitFlag) check() error {
	if w != "" && w != waitReady && w != waitAll {
		return usererr.Errorf(api.ExitUsage, "--wait: %q is neither %q nor %q", string(w), waitReady, waitAll)
	}
	return nil
}

func (a *app) signChange(ctx context.Context, c *swarm.Conn, i api.Instance, mutate func(*crdt.Spec)) error {
	if err := a.requireOwner(i); err != nil {
		return err
	}
	au, err := a.loadAuthor(ctx, c)
	if err != nil {
		return err
	}
	raws, err := au.Set(i.ID, mutate)
	if err != nil {
		return explainSignError("sign the change of "+i.Name, i.Name, err)
	}
	if len(raws) == 0 {
		return nil // nothing changes
	}
	_, err = c.API().Submit(ctx, raws)
	return err
}

// explainSignError adds a hint for a device or delegate whose key may not sign the change.
func explainSignError(doing, name string, err error) error {
	switch {
	case errors.Is(err, crdt.ErrNotOwner):
		return usererr.Errorf(api.ExitNotAllowed, "%s: %w", doing, err).Hint("use the owner's key: set --config or FORM_KEY_FILE, and unset FORM_OWNER")
	case errors.Is(err, stmt.ErrAuthority):
		return usererr.Errorf(api.ExitNotAllowed, "%s: %w", doing, err).Hint("the owner can make this key a delegate, by adding it to: form manage delegate %s", name)
	}
	return fmt.Errorf("%s: %w", doing, err)
}

// requireOwner fails unless the caller is, or acts for, the instance's owner.
func (a *app) requireOwner(i api.Instance) error {
	me, err := a.ownerKey()
	if err != nil && a.hasNoKitOrKey() {
		return usererr.Errorf(api.ExitNotFound, "%s belongs to %s; this command needs that owner's key, and this machine has no key", i.Name, i.Owner).
			Hint("run it on the machine with the owner's kit, or set FORM_KEY_FILE").
			Hint("on a node, these work without a key: form ls, form status %s, form manage explain %s", i.Name, i.Name)
	}
	if err != nil {
		return err
	}
	if i.Owner != me {
		return usererr.Errorf(api.ExitNotAllowed, "%s (%s) belongs to %s, and you are %s", i.Name, i.ID, i.Owner, me).
			Hint("use the owner's key: set --config or FORM_KEY_FILE")
	}
	return nil
}

// change is the output of a command that changes an instance. Scripts may read Done.
type change struct {
	ID   string `json:"id"`
	Name string `json:"name"`
	Done string `json:"done"`
}

func (c change) String() string { return c.Name + ": " + c.Done }

func (a *app) answerChange(i api.Instance, done string) error {
	v := change{i.ID, i.Name, done}
	return a.p.PrintResult(v, func(w io.Writer) { fmt.Fprintln(w, v) })
}

func (a *app) answerChanges(list []change) error {
	return a.p.PrintResult(list, func(w io.Writer) {
		for _, v := range list {
			fmt.Fprintln(w, v)
		}
	})
}

func findSpec(au *crdt.Author, id string) (crdt.Spec, bool) {
	for _, s := range au.Instances() {
		if s.ID == id {
			return s, true
		}
	}
	return crdt.Spec{}, false
}
