package main

import (
	"cmp"
	"context"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
)

func newReleasesCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "releases INSTANCE", Short: "list an instance's last ten releases, with author, time and changes",
		Long: `The swarm keeps a signed record of each release, so every machine shows the same list.
CHANGES compares a release with the one below it; --json has all changes in full.
An undone release has never become ready: it failed, or the next one replaced it first.
form rollback returns to a release.`,
		Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: a.onInstance(func(ctx context.Context, c *client.Client, i api.Instance, _ []string) error {
			list, err := edit.ListReleases(ctx, c, i)
			if err != nil {
				return err
			}
			return answerTable(a, list, []string{"RELEASE", "STATE", "TIME", "AUTHOR", "KIND", "PACK", "CHANGES"}, func(r edit.ReleaseRecord) []string {
				author := cmp.Or(r.AuthorName, r.Author.String())
				if r.Author == i.Owner {
					author = "owner"
				} else if r.Author.IsZero() {
					author = "-"
				}
				return []string{strconv.Itoa(r.Number), r.State, phrase.Time(r.Time), author, r.Verb, phrase.ShortCID(r.Pack), release.Summarize(r.Changes)}
			})
		}),
	}
}
