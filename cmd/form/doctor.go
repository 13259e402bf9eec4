package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/kit"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/keystore"
	"github.com/formthefog/formation/cmd/internal/tools"
)

// States of a check.
const (
	checkOK   = "ok"
	checkWarn = "warn"
	checkFail = "fail"
)

func newDoctor(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "doctor", Short: "look for what is wrong, and say how to put it right",
		Long: `Checks this machine's kit, and then has the node check itself. It exits 1 when a
check fails; a warning is none. On a machine with a node and without a kit it checks
the node alone, as a monitor wants it. With --quiet it prints only what fails or warns,
so that cron sends no mail while all is well.`,
		Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error { return a.runDoctor(cmd.Context()) },
	}
}

func (a *app) runDoctor(ctx context.Context) error {
	checks := []api.Check{a.checkKit(), a.checkKey(), checkSSH(), checkBuild()}
	dctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	node, local, err := a.checkNode(dctx)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if local && a.bare() {
		checks = []api.Check{{Name: "kit", State: checkOK, Detail: "none here, so the node alone is checked; to ship from here: form kit init"}}
	}
	checks = append(checks, node...)
	if err != nil {
		text, hints, _ := a.explain(err)
		c := api.Check{Name: "swarm", State: checkFail, Detail: text}
		if len(hints) > 0 {
			c.Fix = hints[0]
		}
		checks = append(checks, c)
	}
	err = a.p.Answer(checks, func(w io.Writer) {
		for _, c := range checks {
			if c.State == checkOK && a.p.Quiet {
				continue
			}
			fmt.Fprintf(w, "%-5s %-14s %s\n", c.State, c.Name, c.Detail)
			if c.Fix != "" && c.State != checkOK {
				fmt.Fprintf(w, "%-5s %-14s fix: %s\n", "", "", c.Fix)
			}
		}
	})
	if err != nil {
		return err
	}
	failed := 0
	for _, c := range checks {
		if c.State == checkFail {
			failed++
		}
	}
	if failed > 0 {
		return cli.Errorf(api.ExitFailed, "%s failed", count(failed, "check")).Hint("do what its fix says, the first one first")
	}
	return nil
}

func (a *app) checkKit() api.Check {
	c := api.Check{Name: "kit", State: checkOK, Detail: a.dir().File()}
	k, err := kit.Load(a.dir())
	switch {
	case errors.Is(err, kit.ErrNone):
		c.State, c.Detail, c.Fix = checkWarn, "no kit yet", "form kit init"
	case err != nil:
		c.State, c.Detail, c.Fix = checkFail, err.Error(), "correct the file, or form kit init --force"
	default:
		if _, err := a.ticket(k); err != nil {
			c.State, c.Detail, c.Fix = checkFail, err.Error(), "form kit init --ticket form1…"
		}
	}
	return c
}

// bare says whether there is neither a kit here nor a key.
func (a *app) bare() bool {
	_, err := kit.Load(a.dir())
	return errors.Is(err, kit.ErrNone) && a.noKeyHere()
}

// noKeyHere says whether no key was named and there is none at the usual place.
func (a *app) noKeyHere() bool {
	path, _, err := a.keyPath()
	if err != nil || a.getenv("FORM_KEY_FILE") != "" {
		return false
	}
	_, err = os.Stat(path)
	return errors.Is(err, fs.ErrNotExist)
}

// checkKey tries to open the key, with what is given only.
func (a *app) checkKey() api.Check {
	c := api.Check{Name: "key", State: checkOK}
	path, k, err := a.keyPath()
	if err != nil {
		return api.Check{Name: "key", State: checkWarn, Detail: "not looked at: the kit cannot be read"}
	}
	if a.noKeyHere() {
		c.Detail = "skipped: there is none here"
		return c
	}
	key, err := keystore.Load(path, func() ([]byte, error) {
		p, err := a.givenPassword(k.PasswordPath(a.dir()))
		if err == nil && p == "" {
			err = errNoPassword
		}
		return []byte(p), err
	})
	switch {
	case err == nil:
		a.opened = key
		owner, err := a.owner()
		if err != nil {
			return api.Check{Name: "key", State: checkFail, Detail: err.Error()}
		}
		c.Detail = owner.String()
	case errors.Is(err, errNoPassword):
		c.Detail = path + ", encrypted; its password is not given, so it was not opened"
	default:
		text, hints, _ := a.explain(err)
		c.State, c.Detail, c.Fix = checkFail, text, "form kit init"
		if len(hints) > 0 {
			c.Fix = hints[0]
		}
	}
	return c
}

var errNoPassword = errors.New("no password given")

func checkSSH() api.Check {
	path, err := exec.LookPath("ssh")
	if err != nil {
		return api.Check{Name: "ssh", State: checkWarn, Detail: "there is no ssh here; form ssh needs one", Fix: "apt install openssh-client"}
	}
	return api.Check{Name: "ssh", State: checkOK, Detail: path}
}

// buildTools are what form pack build and form base build run.
var buildTools = []tools.Tool{
	{Name: "mksquashfs", Package: "squashfs-tools", Use: "packs layers"},
	{Name: "unsquashfs", Package: "squashfs-tools", Use: "reads layers"},
	{Name: "mmdebstrap", Package: "mmdebstrap", Use: "makes base images"},
}

// idTools map the users of an image where form does not run as root.
var idTools = []tools.Tool{
	{Name: "newuidmap", Package: "uidmap", Use: "builds without root"},
	{Name: "newgidmap", Package: "uidmap", Use: "builds without root"},
}

// checkBuild looks for the programs that building needs. Shipping needs none of them.
func checkBuild() api.Check {
	needed := buildTools
	if os.Geteuid() != 0 {
		needed = slices.Concat(buildTools, idTools)
	}
	if missing := tools.Missing(needed); len(missing) > 0 {
		detail, fix := tools.Describe(missing)
		return api.Check{Name: "build", State: checkWarn, Detail: detail + "; building packs or bases here needs it", Fix: fix}
	}
	return api.Check{Name: "build", State: checkOK, Detail: "what form pack build and form base build run is installed"}
}

// checkNode asks the node. local says that it is this machine's.
func (a *app) checkNode(ctx context.Context) (checks []api.Check, local bool, err error) {
	c, err := a.connect(ctx, nil)
	if err != nil {
		return nil, false, err
	}
	defer closing(c, &err)
	self, err := c.API().Node(ctx)
	if err != nil {
		return nil, c.Local(), err
	}
	way := "by libp2p"
	if c.Local() {
		way = "by " + self.API
	}
	checks = append(checks, api.Check{Name: "swarm", State: checkOK, Detail: fmt.Sprintf("node %s of network %s answers %s", a.node(self.Node.Key), self.Network.Name, way)})
	checks = append(checks, a.checkMembership(ctx, c)...)
	node, err := c.API().Doctor(ctx)
	return append(checks, node...), c.Local(), err
}

// checkMembership fails for an owner whom the network has removed: the socket of a node still
// answers such an owner. It never asks for a password.
func (a *app) checkMembership(ctx context.Context, c *swarm.Conn) []api.Check {
	if a.opened == nil {
		if k, err := a.kit(); err != nil || k.Owner == "" || a.getenv("FORM_KEY_FILE") != "" {
			return nil // only the locked key knows the owner
		}
	}
	owner, err := a.owner()
	if err != nil {
		return []api.Check{{Name: "member", State: checkWarn, Detail: "not checked: " + err.Error()}}
	}
	detail, fix, _ := strings.Cut(a.takenOut(ctx, c, owner), "; ")
	if detail == "" {
		return nil
	}
	return []api.Check{{Name: "member", State: checkFail, Detail: detail, Fix: fix}}
}
