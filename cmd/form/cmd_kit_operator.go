package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"charm.land/huh/v2"
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

type operatorOptions struct {
	conf  config.Config
	out   string
	yes   bool
	force bool

	password string // typed into the wizard
}

func newKitOperatorConfigCommand(a *app) *cobra.Command {
	o := operatorOptions{conf: config.Default(config.HostEnv())}
	c := &cobra.Command{
		Use: "config", Short: "write formd's configuration",
		Long: `Asks for a node's main settings, validates them and writes formd's configuration. Every
configuration key has a flag, and --yes asks nothing. The kit's key becomes the node's
operator key. If there is no kit, the command creates one.

formd encrypts the node's keys with the password in --password-file. Without that flag, the
command asks for a password, and writes it to a file beside the configuration.`,
		Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error { return a.runOperatorConfig(cmd.Context(), o) },
	}
	config.BindFlags(c.Flags(), &o.conf)
	f := c.Flags()
	f.StringVar(&o.out, "out", "", "the file to write (default: where formd looks for it)")
	f.BoolVarP(&o.yes, "yes", "y", false, "ask no questions")
	f.BoolVar(&o.force, "force", false, "replace an existing file")
	return c
}

// formdConfigPath returns the file in which formd looks for its configuration.
func (a *app) formdConfigPath() string {
	if os.Geteuid() == 0 {
		return "/etc/formd/formd.toml"
	}
	d := cmp.Or(a.getenv("XDG_CONFIG_HOME"), filepath.Join(a.getenv("HOME"), ".config"))
	return filepath.Join(d, "formd", "formd.toml")
}

func (a *app) runOperatorConfig(ctx context.Context, o operatorOptions) error {
	a.assumeYes = o.yes
	if !o.yes && !a.isInteractive() {
		return usererr.Errorf(api.ExitUsage, "form kit operator config asks questions, but standard input or standard error is not a terminal").
			Hint("to use your flags and the defaults: {form kit operator config --yes}")
	}
	if o.out == "" {
		o.out = a.formdConfigPath()
	}
	if _, err := os.Lstat(o.out); err == nil && !o.force {
		return usererr.Errorf(api.ExitFailed, "%s exists", o.out).Hint("to replace it, add --force").Hint("to check it: formd config check %s", o.out)
	} else if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if !o.yes {
		if err := a.askOperator(ctx, &o); err != nil {
			return err
		}
	}
	if err := a.defaultOperator(&o); err != nil {
		return err
	}
	if err := o.conf.Validate(); err != nil {
		return usererr.Errorf(api.ExitUsage, "%w", err).Hint("for the valid values: {form kit operator config --help}")
	}
	if err := a.setNodePassword(&o); err != nil {
		return err
	}
	b, err := config.Encode(o.conf)
	if err != nil {
		return err
	}
	head := "# formd's configuration, written by \"form kit operator config\".\n# Every key is a flag of \"formd run\"; docs/formd.toml explains them.\n\n"
	if err := kit.WriteFile(o.out, append([]byte(head), b...)); err != nil {
		return err
	}
	a.p.Note("next: formd run --config %s", o.out)
	v := struct {
		Config   string   `json:"config"`
		Operator []string `json:"operator"`
	}{o.out, o.conf.Operator}
	return a.p.PrintResult(v, func(w io.Writer) {
		cli.Pairs(w, [2]string{"config", o.out}, [2]string{"operator", strings.Join(v.Operator, " ")})
	})
}

// setNodePassword checks the file with the password of the node's keys, or writes the one that was typed.
func (a *app) setNodePassword(o *operatorOptions) (err error) {
	switch file := o.conf.PasswordFile; {
	case file == config.Off:
		return nil
	case file != "":
		if _, err := readPasswordFile(file); err != nil {
			return err
		}
	case o.password != "":
		o.conf.PasswordFile = filepath.Join(filepath.Dir(o.out), "formd.password")
		if old, err := readPasswordFile(o.conf.PasswordFile); err == nil && old != o.password {
			return usererr.Errorf(api.ExitFailed, "%s has another password, which the node's keys may need", o.conf.PasswordFile).
				Hint("to keep it: {form kit operator config --force --password-file %s}", o.conf.PasswordFile).Hint("to change the password of the keys: formd key encrypt")
		}
		if err := kit.WriteFile(o.conf.PasswordFile, []byte(o.password+"\n")); err != nil {
			return err
		}
	case a.getenv("PASSWORD") != "":
		a.p.Note("if PASSWORD is also set when formd starts, it encrypts the node's keys, and every later start needs it; a service needs --password-file instead")
		return nil
	default:
		return nil
	}
	if o.conf.PasswordFile, err = filepath.Abs(o.conf.PasswordFile); err == nil {
		a.p.Note("formd encrypts the node's keys with the password in %s; keep a copy of the password elsewhere", o.conf.PasswordFile)
	}
	return err
}

// defaultOperator uses the kit's key as the operator if none is set. It creates the kit if needed.
func (a *app) defaultOperator(o *operatorOptions) error {
	if len(o.conf.Operator) > 0 {
		return nil
	}
	_, c, err := a.keyPath()
	if err != nil {
		return err
	}
	owner, err := a.ownerKey()
	if e, ok := errors.AsType[*usererr.Error](err); ok && e.Code == api.ExitNotFound && a.getenv("FORM_KEY_FILE") == "" {
		words, key, kerr := generateKey(24)
		if kerr != nil {
			return kerr
		}
		if err := a.storeKey(c.KeyPath(a.kitDir()), key, keyProtection{lacksFlags: true}, &c); err != nil {
			return err
		}
		a.showRecoveryWords(words)
		owner, err = a.ownerKey()
	}
	if err != nil {
		return fmt.Errorf("operator's key: %w", err)
	}
	o.conf.Operator = []string{owner.String()}
	return nil
}

func (a *app) askOperator(ctx context.Context, o *operatorOptions) error {
	accept := "default"
	listen := strings.Join(o.conf.Listen, " ")
	labels := strings.Join(o.conf.Label, " ")
	memory, disk := o.conf.Memory.String(), o.conf.Disk.String()
	size := func(what string) func(string) error {
		return func(s string) error {
			var v config.Size
			if err := v.Set(s); err != nil {
				return fmt.Errorf("%s: %w", what, err)
			}
			return nil
		}
	}
	err := a.runWizard(ctx, huh.NewForm(
		huh.NewGroup(
			huh.NewInput().Title("Data folder of this node").Value(&o.conf.Data),
			huh.NewInput().Title("Ticket of the swarm to join").Description("Or the domain of a public network. Leave empty to found your own private network.").
				Value(&o.conf.Join).Validate(checkTicket),
			huh.NewInput().Title("Addresses to listen on").
				Description("Multiaddrs, separated by spaces. Leave empty for TCP and QUIC on port 51820, or the next free port.").Value(&listen),
		),
		huh.NewGroup(
			huh.NewSelect[string]().Title("Whose instances may run here?").Options(
				huh.NewOption("yours, and every member's after joining a swarm", "default"), huh.NewOption("only yours", "operator"),
				huh.NewOption("every member's", "members"), huh.NewOption("anyone's", "any")).Value(&accept),
			huh.NewInput().Title("Memory to offer").Description("0 offers what the machine can spare.").Value(&memory).Validate(size("memory")),
			huh.NewInput().Title("Disk to offer").Description("0 offers what the disk can spare.").Value(&disk).Validate(size("disk")),
			huh.NewInput().Title("Region").Description("Instances can ask for a region. Optional.").Value(&o.conf.Region),
			huh.NewInput().Title("Labels").Description("K=V, separated by spaces. Optional.").Value(&labels),
		),
		huh.NewGroup(
			huh.NewInput().Title("Password for the node's keys").EchoMode(huh.EchoModePassword).Value(&o.password).
				Description("It protects copies of the data folder, and is stored beside the configuration. Leave empty for plain keys."),
		).WithHide(o.conf.PasswordFile != ""),
	))
	if err != nil {
		return err
	}
	if accept != "default" {
		o.conf.Accept = []string{accept}
	}
	o.conf.Listen, o.conf.Label = strings.Fields(listen), slices.Clip(strings.Fields(labels))
	return errors.Join(o.conf.Memory.Set(memory), o.conf.Disk.Set(disk))
}
