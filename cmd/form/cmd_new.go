package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store/formfile"
)

type serverOptions struct {
	memory, disk, home string // sizes, as typed
	cpus               int
	install            []string
	settings           ship.Settings
	confidential       bool
	noBus              bool // without D-Bus, which timedatectl, hostnamectl and reboot use, and without updates
}

func newNewCommand(a *app) *cobra.Command {
	var o serverOptions
	c := &cobra.Command{
		Use: "new [NAME]", Short: "start a plain Debian server to log in to",
		Long: `Starts a server without a Formfile: Debian with systemd and SSH, as one replica. The command
returns when the server is ready. NAME defaults to server, then server-2, and so on.

Log in with form ssh and set the server up by hand. /home and /root are volumes, which no release
touches. form commit turns your changes elsewhere into a pack. form backups create, form checkpoint
and form clone cover the whole server. After poweroff, the server stays off until form start.

The server installs Debian's security updates daily. A new kernel comes with form upgrade.`,
		Example: `  form new
  form new build --memory 2G --cpus 2 --install git,build-essential
  form ssh build`,
		Args: argsBetween(0, 1, "at most one NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.runNew(cmd.Context(), strings.Join(args, ""), o)
		},
	}
	f := c.Flags()
	f.StringVar(&o.memory, "memory", "1G", "size of the memory")
	f.StringVar(&o.disk, "disk", "5G", "size of the disk, for software")
	f.StringVar(&o.home, "home", "5G", "size of /home")
	f.IntVar(&o.cpus, "cpus", 1, "number of virtual CPUs")
	f.StringSliceVar(&o.install, "install", nil, "Debian packages to install, separated by commas (repeatable)")
	(*replicateFlag)(&o.settings.Replicate).addFlag(f, " (default: sync)")
	(*hostsFlag)(&o.settings.On).addFlag(f, " (default: the kit's)")
	f.BoolVar(&o.confidential, "confidential", false, "hide the server from its host")
	addFenceFlags(f, &o.settings.Fence)
	addSleepFlag(f, &o.settings)
	addGrantFlags(f, &o.settings.Grant)
	return c
}

func (a *app) runNew(ctx context.Context, name string, o serverOptions) (err error) {
	if name != "" && !stmt.IsLabel(name) {
		return usererr.Errorf(api.ExitUsage, "%.80q is not a valid instance name", name).Hint("use at most 63 lower-case letters, digits and hyphens")
	}
	if name, err = a.freeName(ctx, name); err != nil {
		return err
	}
	text, err := o.renderFormfile(name)
	if err != nil {
		return err
	}
	dir := filepath.Join(a.kitDir().Cache, "new")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if dir, err = os.MkdirTemp(dir, ""); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	ship := func() error {
		if err := os.WriteFile(filepath.Join(dir, "Formfile"), []byte(text), 0o600); err != nil {
			return err
		}
		return a.runShip(ctx, dir, packer.Request{Generated: true}, ship.Request{Settings: o.settings}, waitReady)
	}
	// The base alone is a server too, and needs neither Debian's archive nor a build sandbox.
	if err = ship(); packer.IsStepFailure(err) && len(o.install) == 0 {
		a.p.Warn("%s starts without D-Bus, which timedatectl and hostnamectl need, and without security updates: %v\n"+
			"hint: to add both later: {form ssh %[1]s -- %[3]s}",
			name, err, "apt-get update && apt-get install -y dbus unattended-upgrades && systemctl enable --now apt-daily.timer apt-daily-upgrade.timer")
		o.noBus = true
		if text, err = o.renderFormfile(name); err == nil {
			err = ship()
		}
	}
	if err != nil {
		return err
	}
	a.p.Note("log in: {form ssh %s}", name)
	return a.noteServerCopies(ctx, name)
}

func (a *app) noteServerCopies(ctx context.Context, name string) error {
	return a.withWholeInstance(ctx, name, func(_ *client.Client, i api.Instance) error {
		if i.HasCopies() {
			a.p.Note("other nodes keep copies of its files, as far as the network has any; to check: {form status %s}", name)
		} else {
			a.p.Note("its files exist on one node only; to copy them all: {form backups create %s -o %[1]s.backup}", name)
		}
		return nil
	})
}

// freeName returns name, and fails if the caller has such an instance. For an empty name, it
// returns the first unused default name.
func (a *app) freeName(ctx context.Context, name string) (free string, err error) {
	c, err := a.connect(ctx)
	if err != nil {
		return "", err
	}
	for n := 1; ; n++ {
		free := name
		if free == "" {
			free = "server"
			if n > 1 {
				free = fmt.Sprintf("server-%d", n)
			}
		}
		h, err := client.ParseRef(free)
		if err != nil {
			return "", err
		}
		switch i, _, err := c.Find(ctx, h); {
		case err != nil && client.ExitCode(err) == api.ExitNotFound:
			return free, nil
		case err != nil:
			return "", err
		case name != "" && i.Locked:
			return "", usererr.Errorf(api.ExitUsage, "instance %s already exists", name).Hint("choose another name")
		case name != "":
			return "", usererr.Errorf(api.ExitUsage, "instance %s already exists", name).Hint("log in: {form ssh %s}", name).Hint("or choose another name")
		}
	}
}

// enableUpdates leaves out the service that delays a shutdown, which would keep Python in memory. The agent makes
// the timer's own service wait instead.
const enableUpdates = "systemctl enable apt-daily.timer apt-daily-upgrade.timer && systemctl disable unattended-upgrades.service"

// renderFormfile returns the server's Formfile. An error names the flag that caused it.
func (o serverOptions) renderFormfile(name string) (text string, err error) {
	lines := [][2]string{
		{"NAME " + name, ""}, {"FROM " + formfile.Debian13, ""}, {"REPLICAS 1", ""}, {"NOCOPY", ""}, {"INIT systemd", ""}, {"VOLUME /root 1G", ""},
		{fmt.Sprint("VCPU ", o.cpus), "--cpus"}, {"MEM " + phrase.InFormfileSyntax(o.memory), "--memory"},
		{"DISK " + phrase.InFormfileSyntax(o.disk), "--disk"}, {"VOLUME /home " + phrase.InFormfileSyntax(o.home), "--home"},
	}
	if o.confidential {
		lines = append(lines, [2]string{"CONFIDENTIAL", "--confidential"})
	}
	if !o.noBus {
		lines = append(lines, [2]string{"INSTALL dbus unattended-upgrades", ""}, [2]string{"RUN " + enableUpdates, ""})
	}
	if len(o.install) > 0 {
		lines = append(lines, [2]string{"INSTALL " + strings.Join(o.install, " "), "--install"})
	}
	for _, l := range lines {
		if strings.ContainsAny(l[0], "\r\n\\") {
			return "", usererr.Errorf(api.ExitUsage, "%s: the value must not contain a line break or a backslash", l[1])
		}
		text += l[0] + "\n"
	}
	_, err = formfile.Parse("Formfile", []byte(text))
	if bad, _ := errors.AsType[formfile.ErrorList](err); len(bad) > 0 {
		e := bad[0]
		wrong := usererr.Errorf(api.ExitUsage, "%s: %s", lines[e.Line-1][1], e.Msg)
		if e.Hint != "" {
			wrong.Hint("%s", e.Hint)
		}
		return "", wrong
	}
	return text, err
}
