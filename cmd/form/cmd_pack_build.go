package main

import (
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/store"
)

func newPackBuildCommand(a *app) *cobra.Command {
	var o packer.Request
	var secrets []string
	var on hostsFlag
	c := &cobra.Command{
		Use: "build [DIR|IMAGE|FILE.tar|-]", Short: "build a pack from a Formfile, a Dockerfile or an image",
		Long: `Runs the Formfile in DIR (default .), or else its Dockerfile, in a sandbox, and prints the
pack's CID as the last line. Unchanged steps come from the cache.

A container image becomes a pack unchanged. It can come from a registry, a file that
docker save wrote, an OCI layout, or standard input (-).

If this machine cannot build, as on macOS, the steps run in a VM on a node that you trust.`,
		Example: `  form pack build
  form pack build -f Dockerfile.prod --build-arg VERSION=1.2 --build-secret id=npm,src=.npmrc
  form pack build postgres:16 --memory 1G
  form pack build --on berlin`,
		Args: argsBetween(0, 1, "at most one DIR or IMAGE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			o.BuildSecrets = append(o.BuildSecrets, secrets...)
			o.Site.Hosts, o.Site.OnNode = on, len(on) > 0
			r, err := a.completeRequest(o, argOr(args, 0, "."))
			if err != nil {
				return err
			}
			return a.withStore(cmd.Context(), func(s *store.Store) error {
				id, err := offeringBase(cmd.Context(), a, s, r, a.packer(s).Build)
				if err == nil {
					err = ship.NoteSource(a.kitDir().Store(), id, r)
				}
				if err != nil {
					return err
				}
				return a.answerCID(id)
			})
		},
	}
	addBuildFlags(c.Flags(), &o)
	c.Flags().StringVar(&o.Name, "name", "", "name of the pack (default: the Formfile's NAME, else that of the image or the folder)")
	c.Flags().StringArrayVar(&secrets, "secret", nil, "the same as --build-secret")
	c.Flags().Lookup("secret").Hidden = true
	c.Flags().Var(&on, "on", "build in a VM on one of these nodes, which sees the source and can change the result")
	return c
}
