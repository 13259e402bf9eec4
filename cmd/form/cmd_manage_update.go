package main

import (
	"context"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
)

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

func (a *app) runUpdate(ctx context.Context, instance, pack string, o shipOptions) error {
	return a.withWholeInstance(ctx, instance, func(c *client.Client, i api.Instance) error {
		if err := c.RequireOwner(i); err != nil {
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
		if o.given(f) && (f != "new-disk" || len(o.build.Overrides) == 0) {
			return usererr.Errorf(api.ExitUsage, "--%s applies only when you name a pack to ship", f).
				Hint("to ship the current folder: form manage update %s .", instance)
		}
	}
	if len(o.build.Overrides) > 0 { // these settings are stored in the pack
		return a.withWholeInstance(ctx, instance, func(_ *client.Client, i api.Instance) error {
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
	return a.withWholeInstance(ctx, instance, func(c *client.Client, i api.Instance) error {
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
		err := c.Change(ctx, i, func(s *crdt.Spec) {
			mutate(s)
			if want.voters.given {
				s.Voters = voters
			}
		})
		if err != nil {
			return err
		}
		if o.wait != "" {
			return a.waitAndAnswer(ctx, c, i, done, waitFlag(o.wait))
		}
		return a.answerChange(i, done)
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
