package main

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/meshjoin"
	"github.com/formthefog/formation/cmd/internal/owner/conn/meshservice"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

// machineJoin is an interface of this machine that is up, or has a service, or both.
type machineJoin struct {
	meshjoin.Join
	service *meshservice.Service // nil: it is not permanent
	status  *meshjoin.Status     // nil: it is down
}

func machineJoins() (all []machineJoin, err error) {
	services, err := thisMachine.Installed()
	if err != nil {
		return nil, err
	}
	for _, s := range services {
		all = append(all, machineJoin{Join: s.Join, service: &s})
	}
	running, err := meshjoin.Running()
	for _, s := range running {
		if i := slices.IndexFunc(all, func(j machineJoin) bool { return j.Interface == s.Interface }); i >= 0 {
			all[i].status = &s
		} else {
			all = append(all, machineJoin{Join: s.Join, status: &s})
		}
	}
	return all, err
}

// ownJoins separates the kit's interfaces from those of other kits. It needs no node and no password.
func (a *app) ownJoins() (own, others []machineJoin, err error) {
	all, err := machineJoins()
	if len(all) == 0 {
		return nil, nil, err
	}
	var device stmt.Key
	if key, err := kit.LoadDevice(a.kitDir().Interface()); err == nil {
		device = stmt.KeyOf(key)
	}
	kitDir, noDir := filepath.Abs(a.kitDir().Config) // it still matches when the device's key has changed
	for _, j := range all {
		if j.Device == device || j.service != nil && j.service.Kit == kitDir {
			own = append(own, j)
		} else {
			others = append(others, j)
		}
	}
	return own, others, errors.Join(err, noDir)
}

// check returns the checks of form doctor for the interface.
func (j machineJoin) check(ctx context.Context) (checks []api.Check) {
	rejoin := joinOptions{Join: j.Join, permanent: j.service != nil}.command().String()
	if j.service != nil {
		checks = append(checks, thisMachine.Check(*j.service, j.status, rejoin))
	}
	if j.status != nil {
		checks = append(checks, j.status.CheckInterface(rejoin), j.status.CheckNames(ctx))
	}
	if j.service != nil && !j.NoDNS {
		checks = append(checks, thisMachine.CheckSSH(ctx, *j.service, rejoin))
	}
	return checks
}

// checkMesh checks the kit's interfaces, and that a kit that should join permanently has done so.
func (a *app) checkMesh(ctx context.Context) (checks []api.Check) {
	own, _, err := a.ownJoins()
	if err != nil {
		return []api.Check{{Name: "mesh-interface", State: checkWarn, Detail: "not checked: " + err.Error()}}
	}
	o := joinOptions{permanent: true}
	if k, err := a.loadKit(); err == nil && k.JoinFormnet && !slices.ContainsFunc(own, func(j machineJoin) bool { return j.service != nil }) {
		c := api.Check{
			Name: "mesh-service", State: checkWarn, Detail: "the kit asks to join the mesh permanently, but no service does that", Fix: o.command().String(),
		}
		if err := o.checkMachine(); err != nil {
			text, hints, _ := a.explainError(err)
			c.Detail, c.Fix = text, hints[0].String()
		}
		c.Fix += "; if you no longer want to join: form kit init --yes --join-formnet=false"
		checks = append(checks, c)
	}
	for _, j := range own {
		checks = append(checks, j.check(ctx)...)
	}
	return checks
}

func (j machineJoin) leave(ctx context.Context) error {
	if j.service != nil {
		if err := thisMachine.Remove(ctx, *j.service); err != nil {
			return err
		}
	}
	if j.status != nil {
		j.Join = j.status.Join
	}
	_, err := meshjoin.Stop(ctx, j.Join)
	return err
}

func newNetLeaveCommand(a *app) *cobra.Command {
	var name string
	c := &cobra.Command{
		Use: "leave", Short: "remove the interface that form net join created", Args: noArgs(),
		Long: `Stops form net join, and waits until its interface is gone. It removes the service, and the
settings for the resolver and for ssh. It needs no node. The device stays registered for the
next time; form key device rm revokes it.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := a.runNetLeave(cmd.Context(), name); err != nil {
				return err
			}
			if os.Geteuid() != 0 {
				return nil // form has answered under sudo
			}
			return a.p.PrintLine(map[string]bool{"left": true}, "left")
		},
	}
	c.Flags().StringVar(&name, "interface", "", "the interface to remove, of any kit (default: this kit's)")
	return c
}

func (a *app) runNetLeave(ctx context.Context, name string) error {
	own, others, err := a.ownJoins()
	switch {
	case err != nil:
		return err
	case name != "":
		own = slices.DeleteFunc(append(own, others...), func(j machineJoin) bool { return j.Interface != name })
	case len(own) == 0 && a.getenv("SUDO_USER") != "" && a.hasNoKitOrKey(): // sudo hides the user's kit
		own, others = others, nil
	}
	switch {
	case len(own) == 0 && name != "":
		return usererr.Errorf(api.ExitNotFound, "form net join has no interface %q on this machine", name).Hint("to see your interfaces: {form doctor}")
	case len(own) == 0:
		for _, j := range others {
			a.p.Note("%s belongs to another kit; to remove it: {form net leave --interface %[1]s}", j.Interface)
		}
		return a.leaveWithoutStatus(ctx)
	case len(own) > 1:
		e := usererr.Errorf(api.ExitUsage, "this machine has joined %d times", len(own))
		for _, j := range own {
			e.Hint("to leave network %s: {form net leave --interface %s}", j.Network.Short(), j.Interface)
		}
		return e
	case os.Geteuid() != 0:
		return a.runAsRoot(ctx, nil, own[0].service != nil, []string{"net", "leave", "--interface", own[0].Interface})
	}
	return own[0].leave(ctx)
}

// leaveWithoutStatus cleans up after an interface that was killed, or ends one that is still starting. Its
// files are named after the network, which only a node can tell.
func (a *app) leaveWithoutStatus(ctx context.Context) error {
	none := usererr.Errorf(api.ExitNotFound, "this machine has not joined").Hint("{form net join}")
	if _, err := os.Stat(a.kitDir().Interface()); err == nil && os.Geteuid() == 0 {
		if err := meshjoin.Clean(); err != nil {
			return err
		}
	}
	c, err := a.connect(ctx)
	if err != nil {
		return err
	}
	d, err := a.loadInterfaceDevice(ctx, c)
	if errors.Is(err, fs.ErrNotExist) {
		return none
	}
	if err != nil {
		return err
	}
	if os.Geteuid() != 0 {
		w, err := a.findRoute()
		if err != nil {
			return err
		}
		return a.runAsRoot(ctx, new(newMeshAgentLaunch(w, d)), false, []string{"net", "leave"})
	}
	stopped, err := meshjoin.Stop(ctx, meshjoin.Join{Network: d.network, Owner: d.owner, Device: stmt.KeyOf(d.key)})
	if err == nil && !stopped {
		return none
	}
	return err
}
