package main

import (
	"context"
	"errors"
	"os"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

func newUpdateCommand(a *app) *cobra.Command {
	o := shipOptions{update: true}
	c := &cobra.Command{
		Use: "update INSTANCE [CID|DIR|IMAGE]", Short: "change an instance's pack or settings, or recreate it",
		Long: `With a CID, a folder or a container image, ships that pack in place of the current one, as
form ship does. The replicas keep the files that they have written.

With only flags, changes those settings and keeps the disks.

With --on, the replicas and their data move to the new hosts, and the command waits for that.

With --recreate, starts the replicas from their current pack with empty disks. For a week,
form disk restore can bring the old disks back.

The instance always keeps its ID. The command waits until the change is rolled out, unless you
add --no-wait.`,
		Example: `  form update web --env MODE=live --memory 1G
  form update web nginx:1.28`,
		Args: func(cmd *cobra.Command, args []string) error {
			if err := refuseBareVariables(cmd, args); err != nil {
				return err
			}
			return argsBetween(1, 2, "an INSTANCE and at most one CID, DIR or IMAGE")(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			o.given = cmd.Flags().Changed
			return a.runUpdate(cmd.Context(), args[0], args[1:], o)
		},
	}
	o.addFlags(c.Flags())
	c.Flags().BoolVar(&o.recreates, "recreate", false, "start the replicas anew with empty disks; volumes stay")
	c.Flags().BoolVar(&o.sealsVariables, "seal-variables", false, "seal the variables and jobs that are stored in plain text; variables restart the replicas")
	c.SetUsageFunc(printShipUsage)
	return c
}

// runUpdate ships a pack to an instance, if one is named. Otherwise it applies the flags.
func (a *app) runUpdate(ctx context.Context, instance string, pack []string, o shipOptions) error {
	inPlace, inPack := len(pack) == 0, len(o.build.Overrides) > 0 // such settings are stored in the pack
	for _, f := range []string{
		"file", "no-cache", "hold", "keep-disk", "new-disk", "drop-commits", "pull", "target", "build-arg", "build-secret", "platform", "reset",
	} {
		if inPlace && o.given(f) && (f != "new-disk" || !inPack) {
			return usererr.Errorf(api.ExitUsage, "--%s applies only when you name a pack to ship", f).
				Hint("to ship the current folder: {form update %s .}", instance)
		}
	}
	r, err := a.readShipRequest(o)
	if err != nil {
		return err
	}
	r.SealVariables = o.sealsVariables
	changesRelease := r.SealVariables || o.hasGivenAny((*shipOptions).addReleaseFlags)
	inSpec := changesRelease || !r.Grant.IsZero() || o.hasGivenAny((*shipOptions).addPolicyFlags)
	switch isChange := !inPlace || inPack || inSpec || o.given("domain"); {
	case isChange && o.given("recreate"):
		return usererr.Errorf(api.ExitUsage, "--recreate takes no pack and no setting").Hint("to give a new pack empty disks, use --new-disk")
	case !isChange && !o.recreates:
		return usererr.Errorf(api.ExitUsage, "name a pack or a setting for %s; nothing was changed", instance).
			Hint("to ship the current folder: {form update %s .}", instance).Hint("to start anew with empty disks: {form update %s --recreate}", instance)
	}
	r.InPlace, r.KeepSSHKeys = inPlace, inPlace && !o.given("ssh-key")
	return a.withWholeInstance(ctx, instance, func(c *client.Client, i api.Instance) error {
		if err := client.RefuseFurtherService(i, "its settings"); err != nil {
			return err
		}
		if err := c.RequireOwner(i); err != nil {
			return err
		}
		done := "updating"
		switch {
		case !inPlace || inPack:
			r.Instance, r.Name = i.ID, i.Name
			return a.runShip(ctx, argOr(pack, 0, i.Pack), o.buildRequest(), r, o.wait)
		case inSpec:
			if err = a.ensureDomains(ctx, c, i, r.Domains); err == nil {
				err = ship.UpdateAs(ctx, c, i, r)
			}
		case o.given("domain"):
			err = a.ensureDomains(ctx, c, i, r.Domains)
		default:
			done, err = "recreating", ship.Recreate(ctx, c, i)
		}
		if err == nil {
			_, err = await.SpreadKey(ctx, c, i.ID, await.DefaultHold)
		}
		if err != nil {
			return err
		}
		i = c.WithVerifiedFields(i)
		switch {
		case o.wait == "":
		case appinfo.WhyUndone(i) == "" || changesRelease || o.recreates:
			return a.waitAndAnswer(ctx, c, i, done, o.wait)
		default: // the change holds for the previous release, and did not cause the undo
			_, err = await.FinishChange(ctx, c, i, await.Finish{Wait: true, All: o.wait == waitAll})
		}
		return errors.Join(a.answerChange(i, done), err)
	})
}

var variableWord = regexp.MustCompile(`^([A-Za-z_][A-Za-z0-9_]*)(=.*|-)$`)

// refuseBareVariables refuses FOO=bar or FOO- after an instance's name, and suggests the flag that
// the user probably meant.
func refuseBareVariables(cmd *cobra.Command, args []string) error {
	var flags, words []string
	for _, w := range args[min(1, len(args)):] {
		m := variableWord.FindStringSubmatch(strings.ReplaceAll(w, "\n", " "))
		if _, err := os.Lstat(w); m == nil || err == nil {
			continue
		}
		flag := "--env " + w
		if m[2] != "-" {
			_, value, _ := strings.Cut(w, "=")
			flag = "--env " + m[1] + "=" + phrase.ShellWord(value)
			if f := cmd.Flags().Lookup(m[1]); f != nil {
				flag = "--" + f.Name + "=" + phrase.ShellWord(value)
			}
		}
		flags, words = append(flags, flag), append(words, w)
	}
	if len(words) == 0 {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "%s: neither a CID nor a folder; use --env to change variables", strings.Join(words, " ")).
		Hint("%s %s %s", cmd.CommandPath(), args[0], strings.Join(flags, " "))
}
