package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/tools"
)

// States of a check.
const (
	checkOK   = "ok"
	checkWarn = "warn"
	checkFail = "fail"
)

func newDoctorCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "doctor", Short: "check the kit and the node, and suggest fixes",
		Long: `Checks the kit on this machine, then asks the node to check itself. It exits 1 if a check
fails; warnings do not count. On a node without a kit it checks only the node, which suits
monitoring. With --quiet it prints only failures and warnings, so cron sends no mail while
all is well.`,
		Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error { return a.runDoctor(cmd.Context()) },
	}
}

func (a *app) runDoctor(ctx context.Context) error {
	checks := []api.Check{a.checkKit(), a.checkKey(), checkSSH(), a.checkBuild()}
	dctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	node, local, err := a.checkNode(dctx)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if local && a.hasNoKitOrKey() {
		checks = []api.Check{{Name: "kit", State: checkOK, Detail: "no kit, so only the node is checked; to ship from this machine: form kit init"}}
	}
	checks = append(checks, node...)
	if err != nil {
		text, hints, _ := a.explainError(err)
		c := api.Check{Name: "swarm", State: checkFail, Detail: text}
		if len(hints) > 0 {
			c.Fix = hints[0].String()
		}
		checks = append(checks, c)
	}
	checks = append(checks, a.checkMesh(ctx)...)
	err = a.p.PrintResult(checks, func(w io.Writer) {
		for _, c := range checks {
			if c.State == checkOK && a.p.Quiet {
				continue
			}
			fmt.Fprintf(w, "%-5s %-14s %s\n", c.State, c.Name, c.Detail)
			if c.Fix != "" && c.State != checkOK {
				fmt.Fprintf(w, "%-5s %-14s fix: %s\n", "", "", advice.FromSentence(c.Fix).Render(a.p.KitFor, a.p.Flags...))
			}
		}
	})
	if err != nil {
		return err
	}
	failed := lists.Filter(checks, func(c api.Check) bool { return c.State == checkFail })
	if len(failed) > 0 {
		return usererr.Errorf(api.ExitFailed, "%s failed", phrase.Count(len(failed), "check")).Hint("apply the fixes above, starting with the first")
	}
	return nil
}

func (a *app) checkKit() api.Check {
	c := api.Check{Name: "kit", State: checkOK, Detail: a.kitDir().File()}
	k, err := kit.Load(a.kitDir())
	switch {
	case errors.Is(err, kit.ErrNoKit):
		c.State, c.Detail, c.Fix = checkWarn, "no kit yet", "form kit init"
	case err != nil:
		c.State, c.Detail, c.Fix = checkFail, err.Error(), "correct the file, or replace it: form kit init --force"
	default:
		if _, err := a.findTicket(k); err != nil {
			c.State, c.Detail, c.Fix = checkFail, err.Error(), "get a new ticket, and pass it to form kit init --ticket"
		}
	}
	return c
}

func (a *app) hasNoKitOrKey() bool { return a.hasNoKit() && a.hasNoKey() }

func (a *app) hasNoKit() bool {
	_, err := kit.Load(a.kitDir())
	return errors.Is(err, kit.ErrNoKit)
}

// hasNoKey reports whether FORM_KEY_FILE is unset and the kit has no key file.
func (a *app) hasNoKey() bool {
	path, _, err := a.keyPath()
	if err != nil || a.getenv("FORM_KEY_FILE") != "" {
		return false
	}
	_, err = os.Stat(path)
	return errors.Is(err, fs.ErrNotExist)
}

// checkKey tries to open the key. It never asks for the password.
func (a *app) checkKey() api.Check {
	c := api.Check{Name: "key", State: checkOK}
	path, k, err := a.keyPath()
	if err != nil {
		return api.Check{Name: "key", State: checkWarn, Detail: "not checked: the kit cannot be read"}
	}
	if a.hasNoKey() {
		c.Detail = "skipped: this machine has no key"
		return c
	}
	key, err := keystore.Load(path, func() ([]byte, error) {
		p, err := a.givenPassword(k.PasswordPath(a.kitDir()))
		if err == nil && p == "" {
			err = errNoPassword
		}
		return []byte(p), a.explainMissingPassword(path, err)
	})
	switch {
	case err == nil:
		a.openedKey = key
		owner, err := a.ownerKey()
		if err != nil {
			return api.Check{Name: "key", State: checkFail, Detail: err.Error()}
		}
		c.Detail = owner.String()
	case errors.Is(err, errNoPassword):
		c.Detail = path + " is encrypted; not opened, because no password was given"
	default:
		text, hints, _ := a.explainError(err)
		c.State, c.Detail, c.Fix = checkFail, text, "form kit init"
		if len(hints) > 0 {
			c.Fix = hints[0].String()
		}
	}
	return c
}

func checkSSH() api.Check {
	path, err := exec.LookPath("ssh")
	if err != nil {
		return api.Check{Name: "ssh", State: checkWarn, Detail: "ssh is not installed; form ssh needs it", Fix: "apt install openssh-client"}
	}
	return api.Check{Name: "ssh", State: checkOK, Detail: path}
}

// buildTools are the programs that form pack build and form base build run.
var buildTools = []tools.Tool{
	{Name: "mksquashfs", Package: "squashfs-tools", Use: "packs layers"},
	{Name: "unsquashfs", Package: "squashfs-tools", Use: "reads layers"},
	{Name: "mmdebstrap", Package: "mmdebstrap", Use: "makes base images"},
}

// idTools map the users of an image when form does not run as root.
var idTools = []tools.Tool{
	{Name: "newuidmap", Package: "uidmap", Use: "builds without root"},
	{Name: "newgidmap", Package: "uidmap", Use: "builds without root"},
}

// checkBuild looks for the programs that building needs. Shipping needs none of them.
func (a *app) checkBuild() api.Check {
	if runtime.GOOS != "linux" || a.getenv(packer.OnNodeVariable) != "" {
		return api.Check{Name: "build", State: checkOK, Detail: "builds run in a VM on a node that you trust"}
	}
	needed := buildTools
	if os.Geteuid() != 0 {
		needed = slices.Concat(buildTools, idTools)
	}
	if missing := tools.Missing(needed); len(missing) > 0 {
		detail, fix := tools.DescribeMissing(missing)
		return api.Check{
			Name: "build", State: checkWarn, Detail: detail + "; needed to build packs or bases on this machine; without them, a node builds packs", Fix: fix,
		}
	}
	return api.Check{Name: "build", State: checkOK, Detail: "the tools for form pack build and form base build are installed"}
}

// checkNode runs the node's checks. local reports whether the node is on this machine.
func (a *app) checkNode(ctx context.Context) (checks []api.Check, local bool, err error) {
	c, err := a.connect(ctx)
	if err != nil {
		return nil, false, err
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return nil, c.IsLocal(), err
	}
	way := "by libp2p"
	if c.IsLocal() {
		way = "by " + self.API
	}
	checks = append(checks, api.Check{
		Name: "swarm", State: checkOK, Detail: fmt.Sprintf("node %s of network %s answers %s", a.nodeName(self.Node.Key), networkName(self.Network), way),
	})
	checks = append(checks, a.checkMembership(ctx, c)...)
	checks = append(checks, a.checkVersions(ctx, c, self.Node)...)
	node, err := c.API().Doctor(ctx)
	return append(checks, node...), c.IsLocal(), err
}

// checkVersions fails if the connected node is too old to talk to, and warns of nodes that hold up new releases.
func (a *app) checkVersions(ctx context.Context, c *client.Client, entry api.Node) []api.Check {
	check := api.Check{Name: "versions", State: checkWarn, Fix: client.UpgradeStep.String()}
	if err := c.RequireFloor(ctx, entry); err != nil {
		check.State, check.Detail = checkFail, err.Error()
		return []api.Check{check}
	}
	owner := c.Config().Route.Owner // known without a password
	if owner.IsZero() && a.openedKey != nil {
		owner = stmt.KeyOf(a.openedKey)
	}
	older, err := hosting.ListOlderNodes(ctx, c, owner)
	if err != nil {
		return []api.Check{{Name: check.Name, State: checkWarn, Detail: "not checked: " + err.Error()}}
	}
	if len(older) == 0 {
		return nil
	}
	check.Detail = "new releases need a newer formd on " + hosting.NameWithVersions(ctx, c, older)
	return []api.Check{check}
}

// checkMembership fails if the network has removed the owner. A node's socket still answers such an
// owner, so no other check notices. It never asks for a password.
func (a *app) checkMembership(ctx context.Context, c *client.Client) []api.Check {
	if a.openedKey == nil {
		if k, err := a.loadKit(); err != nil || k.Owner == "" || a.getenv("FORM_KEY_FILE") != "" {
			return nil // finding the owner would need the key's password
		}
	}
	owner, err := a.ownerKey()
	if err != nil {
		return []api.Check{{Name: "member", State: checkWarn, Detail: "not checked: " + err.Error()}}
	}
	detail, fix, _ := strings.Cut(c.RemovalNotice(ctx, owner).String(), "; ")
	if detail == "" {
		return nil
	}
	return []api.Check{{Name: "member", State: checkFail, Detail: detail, Fix: fix}}
}
