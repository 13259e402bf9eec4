package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/charmbracelet/huh"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/reconcile/plan"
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
			err = a.waitUntilReady(ctx, c, i.ID, i.Pack, wait == waitAll)
		}
		// The change is signed, even if the wait failed.
		return errors.Join(a.answerChange(i, done), err)
	})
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
		return cli.Errorf(api.ExitUsage, "--wait: %q is neither %q nor %q", string(w), waitReady, waitAll)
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
		return cli.Errorf(api.ExitNotAllowed, "%s: %w", doing, err).Hint("use the owner's key: set --config or FORM_KEY_FILE, and unset FORM_OWNER")
	case errors.Is(err, stmt.ErrAuthority):
		return cli.Errorf(api.ExitNotAllowed, "%s: %w", doing, err).Hint("the owner can make this key a delegate, by adding it to: form manage delegate %s", name)
	}
	return fmt.Errorf("%s: %w", doing, err)
}

// requireOwner fails unless the caller is, or acts for, the instance's owner.
func (a *app) requireOwner(i api.Instance) error {
	me, err := a.ownerKey()
	if err != nil && a.hasNoKitOrKey() {
		return cli.Errorf(api.ExitNotFound, "%s belongs to %s; this command needs that owner's key, and this machine has no key", i.Name, i.Owner).
			Hint("run it on the machine with the owner's kit, or set FORM_KEY_FILE").
			Hint("on a node, these work without a key: form ls, form status %s, form manage explain %s", i.Name, i.Name)
	}
	if err != nil {
		return err
	}
	if i.Owner != me {
		return cli.Errorf(api.ExitNotAllowed, "%s (%s) belongs to %s, and you are %s", i.Name, i.ID, i.Owner, me).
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
	return a.p.Answer(v, func(w io.Writer) { fmt.Fprintln(w, v) })
}

func (a *app) answerChanges(list []change) error {
	return a.p.Answer(list, func(w io.Writer) {
		for _, v := range list {
			fmt.Fprintln(w, v)
		}
	})
}

func newManageStopCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "stop INSTANCE", Short: "stop an instance's VMs and keep their disks", Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeInstance(cmd.Context(), args[0], "stopping", func(s *crdt.Spec) { s.Phase = crdt.PhaseStopped })
		},
	}
}

func newManageStartCommand(a *app) *cobra.Command {
	var wait waitFlag
	c := &cobra.Command{
		Use: "start INSTANCE", Short: "start a stopped instance", Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeAndWait(cmd.Context(), args[0], "starting", wait, func(s *crdt.Spec) { s.Phase = crdt.PhaseRunning })
		},
	}
	wait.addFlag(c.Flags())
	return c
}

func newManageRestartCommand(a *app) *cobra.Command {
	var wait waitFlag
	c := &cobra.Command{
		Use: "restart INSTANCE", Short: "reboot an instance's VMs and keep their disks", Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeAndWait(cmd.Context(), args[0], "restarting", wait, func(s *crdt.Spec) {
				s.Phase = crdt.PhaseRunning
				s.Restart++
			})
		},
	}
	wait.addFlag(c.Flags())
	return c
}

func newManageScaleCommand(a *app) *cobra.Command {
	var wait waitFlag
	c := &cobra.Command{
		Use: "scale INSTANCE N", Short: "change the number of replicas", Args: argsBetween(2, 2, "an INSTANCE and a number"),
		RunE: func(cmd *cobra.Command, args []string) error {
			n, err := strconv.Atoi(args[1])
			if err != nil || n < 1 || n > crdt.MaxReplicas {
				e := cli.Errorf(api.ExitUsage, "%q is not a number of replicas between 1 and %d", args[1], crdt.MaxReplicas)
				if _, swapped := strconv.Atoi(args[0]); swapped == nil && err != nil {
					return e.Hint("the name comes first: %s %s %s", cmd.CommandPath(), args[1], args[0])
				}
				if err == nil && n == 0 {
					return e.Hint("to run no replicas: form manage stop %s", args[0])
				}
				return e.Hint("for example: %s %s 3", cmd.CommandPath(), args[0])
			}
			return a.changeAndWait(cmd.Context(), args[0], fmt.Sprintf("scaling to %d", n), wait, func(s *crdt.Spec) { s.Replicas = n })
		},
	}
	wait.addFlag(c.Flags())
	return c
}

func newManageUpdateCommand(a *app) *cobra.Command {
	o := shipOptions{update: true}
	c := &cobra.Command{
		Use: "update INSTANCE [CID|DIR|IMAGE]", Short: "change an instance's pack or settings, or recreate it",
		Long: `With a CID, a folder or a container image, ships that pack in place of the current one, as
form ship does. If the files are the same, the replicas keep their disks.

With only flags, changes those settings and keeps the disks.

With neither, recreates the replicas from their current pack with empty disks. For a week,
form manage disk restore can bring the old disks back.

The instance always keeps its ID.`,
		Args: func(cmd *cobra.Command, args []string) error {
			if err := refuseBareVariables(cmd, args); err != nil {
				return err
			}
			return argsBetween(1, 2, "an INSTANCE and at most one CID, DIR or IMAGE")(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			o.given = cmd.Flags().Changed
			if len(args) == 2 {
				return a.runUpdate(cmd.Context(), args[0], args[1], o)
			}
			return a.runUpdateInPlace(cmd.Context(), args[0], o)
		},
	}
	o.addFlags(c.Flags())
	return c
}

// runUpdate ships a pack in place of an instance's current one.
func (a *app) runUpdate(ctx context.Context, instance, pack string, o shipOptions) error {
	return a.withWholeInstance(ctx, instance, func(_ *swarm.Conn, i api.Instance) error {
		if err := a.requireOwner(i); err != nil {
			return err
		}
		o.id, o.name = i.ID, i.Name
		return a.runShip(ctx, pack, o)
	})
}

// runUpdateInPlace keeps an instance's pack and applies the flags. Without flags, it recreates the
// replicas with empty disks.
func (a *app) runUpdateInPlace(ctx context.Context, instance string, o shipOptions) error {
	for _, f := range []string{"file", "no-cache", "hold", "keep-disk", "new-disk", "pull", "target", "build-arg", "build-secret", "reset"} {
		if o.given(f) && (f != "new-disk" || o.overrides.isEmpty()) {
			return cli.Errorf(api.ExitUsage, "--%s applies only when you name a pack to ship", f).
				Hint("to ship the current folder: form manage update %s .", instance)
		}
	}
	if !o.overrides.isEmpty() { // these settings are stored in the pack
		return a.withWholeInstance(ctx, instance, func(_ *swarm.Conn, i api.Instance) error {
			o.inPlace = true
			return a.runUpdate(ctx, i.ID, i.Pack, o)
		})
	}
	want, err := a.readShipOverrides(o)
	if err != nil {
		return err
	}
	done, mutate := "updating", func(s *crdt.Spec) { want.applyFlags(s) }
	switch {
	case o.given("ssh-key"):
		own, err := a.ownSSHKey()
		if err != nil {
			return err
		}
		mutate = func(s *crdt.Spec) {
			want.applyFlags(s)
			s.SSHKeys = want.authorizedKeys(own)
		}
	case !slices.ContainsFunc([]string{"replicas", "env", "label", "region", "voters"}, o.given):
		done, mutate = "recreating", func(s *crdt.Spec) {
			s.Phase = crdt.PhaseRunning
			s.Recreate++
		}
	}
	return a.withWholeInstance(ctx, instance, func(c *swarm.Conn, i api.Instance) error {
		voters := i.Spec.Voters
		if want.voters.given {
			var err error
			if voters, err = a.chooseVoters(ctx, c, want.voters, i.Spec.Partition, i.Name, voters); err != nil {
				return err
			}
		}
		if done == "recreating" {
			if err := a.noteRecreated(ctx, c, i); err != nil {
				return err
			}
		}
		err := a.signChange(ctx, c, i, func(s *crdt.Spec) {
			mutate(s)
			if want.voters.given {
				s.Voters = voters
			}
		})
		if err != nil {
			return err
		}
		if o.wait != "" {
			err = a.waitUntilReady(ctx, c, i.ID, i.Pack, o.wait == waitAll)
		}
		// The change is signed, even if the wait failed.
		return errors.Join(a.answerChange(i, done), err)
	})
}

type deleteOptions struct{ yes bool }

func newManageDeleteCommand(a *app) *cobra.Command {
	var o deleteOptions
	c := &cobra.Command{
		Use: "delete INSTANCE...", Aliases: []string{"rm"}, Short: "delete instances and their disks",
		Args: argsBetween(1, -1, "one INSTANCE or more"),
		RunE: func(cmd *cobra.Command, args []string) error { return a.runDelete(cmd.Context(), args, o) },
	}
	c.Flags().BoolVarP(&o.yes, "yes", "y", false, "do not ask for confirmation")
	return c
}

func (a *app) runDelete(ctx context.Context, args []string, o deleteOptions) (err error) {
	var hosts []instanceRef
	for _, arg := range args {
		h, err := parseWholeRef(arg)
		if err != nil {
			return err
		}
		hosts = append(hosts, h)
	}
	c, err := a.connect(ctx, nil)
	if err != nil {
		return err
	}
	defer closeKeepingError(c, &err)
	list, err := a.findOwnInstances(ctx, c, hosts)
	if err != nil {
		if len(hosts) > 1 {
			a.p.Note("nothing was deleted")
		}
		return err
	}
	if ok, err := a.confirmDelete(ctx, list, o); err != nil || !ok {
		return err
	}
	au, err := a.loadAuthor(ctx, c)
	if err != nil {
		return err
	}
	done := []change{}
	for _, i := range list {
		raws, err := au.Delete(i.ID)
		if err == nil {
			_, err = c.API().Submit(ctx, raws)
		}
		if err != nil {
			err = explainSignError("delete "+i.Name, i.Name, err)
			if len(done) > 0 { // report the deletions that succeeded
				err = errors.Join(a.answerChanges(done), err)
			}
			return err
		}
		done = append(done, change{i.ID, i.Name, "deleted"})
		if i.Spec.Labels[plan.VolumesLabel] == plan.VolumesKept {
			a.p.Note("nodes keep the volumes of %s for seven days: form restore --deleted %s", i.Name, i.Name)
		}
	}
	return a.answerChanges(done)
}

// findOwnInstances resolves hosts to instances of the caller, without duplicates.
func (a *app) findOwnInstances(ctx context.Context, c *swarm.Conn, hosts []instanceRef) ([]api.Instance, error) {
	var list []api.Instance
	for _, h := range hosts {
		i, err := a.findWholeInstance(ctx, c, h)
		if err == nil {
			err = a.requireOwner(i)
		}
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(list, func(o api.Instance) bool { return o.ID == i.ID }) {
			list = append(list, i)
		}
	}
	return list, nil
}

func (a *app) confirmDelete(ctx context.Context, list []api.Instance, o deleteOptions) (bool, error) {
	title := fmt.Sprintf("Delete %s and its disks?", list[0].Name)
	if len(list) > 1 {
		title = fmt.Sprintf("Delete %d instances and their disks?", len(list))
	}
	return a.confirm(ctx, title, "Delete", "Keep", o.yes)
}

// confirm asks the question in title. It returns true without asking if yes is set or there is no
// terminal.
func (a *app) confirm(ctx context.Context, title, do, leave string, yes bool) (bool, error) {
	if yes || !a.isInteractive() {
		return true, nil
	}
	q := huh.NewForm(huh.NewGroup(huh.NewConfirm().Title(title).Affirmative(do).Negative(leave).Value(&yes)))
	if err := a.runWizard(ctx, q); err != nil {
		return false, err
	}
	if !yes {
		a.p.Note("nothing was done")
	}
	return yes, nil
}
