package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	osuser "os/user"
	"path/filepath"
	"syscall"

	sddaemon "github.com/coreos/go-systemd/v22/daemon"
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/conn/entrynodes"
	"github.com/formthefog/formation/cmd/internal/owner/conn/meshagent"
	"github.com/formthefog/formation/cmd/internal/owner/conn/meshjoin"
	"github.com/formthefog/formation/cmd/internal/owner/conn/meshservice"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

// installService makes j permanent, in place of old. A service that works and is unchanged keeps
// running, with its connections.
func (a *app) installService(ctx context.Context, j meshjoin.Join, old machineJoin, l meshAgentLaunch, nodes []string) error {
	source, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find this program: %w", err)
	}
	secret, err := json.Marshal(l)
	if err != nil {
		return err
	}
	kitDir, err := filepath.Abs(a.kitDir().Config)
	if err != nil {
		return err
	}
	s := meshservice.Service{Join: j, Source: source, Kit: kitDir}
	isNew := old.service == nil || old.Interface != j.Interface
	changed, err := thisMachine.Install(ctx, s, meshservice.Files{
		Program: meshservice.OwnProgram, Secret: secret, Nodes: entrynodes.Encode(nodes), Login: a.sshLogin(),
	})
	if now := old.status; err == nil && !changed && now != nil && now.Program != "" && now.Synced && now.Join == j && now.ResolverProblem == "" {
		if program, err := meshservice.HashProgram(); err != nil || program == now.Program {
			return err
		}
	}
	switch {
	case err != nil:
	case isNew && old.Interface != "":
		err = old.leave(ctx)
	case old.status != nil && old.status.Program == "":
		_, err = meshjoin.Stop(ctx, old.status.Join)
	}
	if err == nil {
		if err = thisMachine.Restart(ctx, s); err != nil && ctx.Err() == nil {
			err = usererr.Errorf(api.ExitFailed, "the service did not start: %w", err).Hint("to see why: sudo journalctl -u %s", s.Unit())
		}
	}
	if err != nil && isNew {
		if undo := thisMachine.Remove(context.WithoutCancel(ctx), s); undo != nil {
			a.p.Warn("cannot remove the unfinished service: %v\nhint: {form net leave --interface %s}", undo, s.Interface)
		}
	}
	return err
}

// sshLogin returns the kit's SSH key and the user who owns it, or nothing if either is unknown.
func (a *app) sshLogin() meshservice.Login {
	path, err := filepath.Abs(a.kitDir().SSHKey())
	info, missing := os.Stat(path)
	if err != nil || missing != nil {
		return meshservice.Login{}
	}
	uid := fmt.Sprint(info.Sys().(*syscall.Stat_t).Uid)
	if u, err := osuser.LookupId(uid); err == nil {
		return meshservice.Login{User: u.Username, Key: path}
	}
	if uid == a.getenv("SUDO_UID") { // without cgo, Go knows only the users in /etc/passwd
		return meshservice.Login{User: a.getenv("SUDO_USER"), Key: path}
	}
	return meshservice.Login{}
}

// newNetServiceCommand returns the command in the units of form net join --permanent. Later versions
// must keep its arguments, because an installed service runs them.
func newNetServiceCommand(a *app) *cobra.Command {
	var onlyCheck, stay bool
	c := &cobra.Command{
		Use: "service INTERFACE", Short: "run the service of form net join --permanent", Hidden: true, Args: argsBetween(1, 1, "one INTERFACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := checkInterface(args[0]); err != nil {
				return err
			}
			s, secret, err := thisMachine.Load(args[0])
			if err != nil {
				return err
			}
			var l meshAgentLaunch
			if err := meshagent.ReadLaunch(bytes.NewReader(secret), &l); err != nil || onlyCheck {
				return err
			}
			if !stay && thisMachine.FollowsSource(cmd.Context(), s) {
				err := syscall.Exec(s.Source, []string{s.Source, "net", "service", s.Interface, "--stay"}, os.Environ())
				a.p.Warn("cannot run %s: %v", s.Source, err)
			}
			program, err := meshservice.HashProgram()
			if err != nil {
				return err
			}
			return a.runInterface(cmd.Context(), l, meshjoin.Config{Join: s.Join, Program: program, Up: func(context.Context) error {
				_, err := sddaemon.SdNotify(true, sddaemon.SdNotifyReady)
				return err
			}}, thisMachine.NodesFile(s.Interface))
		},
	}
	c.Flags().BoolVar(&onlyCheck, "check", false, "only read the service's files")
	c.Flags().BoolVar(&stay, "stay", false, "do not switch to the form that installed the service")
	return c
}

// joinForKit joins permanently for form kit init. The kit is complete even if that fails, so a
// failure is a warning, and form doctor repeats it.
func (a *app) joinForKit(ctx context.Context) error {
	o := joinOptions{permanent: true}
	if own, _, err := a.ownJoins(); err == nil && len(own) == 1 {
		o.Incoming, o.NoDNS = own[0].Incoming, own[0].NoDNS
	}
	quiet := a.p.Quiet
	joiner := *a // standard output has the answer of form kit init
	joiner.stdout, joiner.client = a.stderr, nil
	if quiet {
		joiner.stdout = io.Discard
	}
	joiner.p = cli.NewPrinter(joiner.stdout, a.stderr)
	joiner.p.Quiet = quiet
	err := joiner.runNetJoin(ctx, o)
	a.store = joiner.store
	if joiner.client != nil {
		closeKeepingError(joiner.client, &err)
	}
	if err == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	text, hints, _ := a.explainError(err)
	if _, bySudo := errors.AsType[usererr.ExitStatus](err); bySudo {
		text, hints = "see above", nil
	}
	if _, written := errors.AsType[*usererr.Error](err); !written || len(hints) == 0 {
		hints = append(hints, advice.Textf("to try again: %s", o.command()))
	}
	a.p.Warn("the kit is ready, but this machine has not joined the mesh: %s", advice.WithHints(text, hints...))
	return nil
}
