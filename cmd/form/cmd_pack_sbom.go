package main

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/internal/packing/sbom"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/store"
)

func newPackSBOMCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "sbom CID|NAME", Short: "list the packages of a pack, as CycloneDX",
		Long: `Prints a software bill of materials in CycloneDX JSON: the kernel, the distribution, and the
Debian or Alpine packages that the layers of a local pack contain. Files from COPY, pip or
npm are not listed.`,
		Args: argsBetween(1, 1, "one CID or NAME"),
		RunE: a.onStore(func(ctx context.Context, s *store.Store, args []string) error {
			id, err := a.resolvePack(ctx, s, args[0])
			if err != nil {
				return err
			}
			bom, err := sbom.Describe(ctx, s, id)
			if errors.Is(err, store.ErrNotFound) || errors.Is(err, store.ErrIncomplete) {
				return usererr.Errorf(api.ExitNotFound, "%w", err).Hint("to fetch a pack: {form pack pull %s}", id)
			} else if err != nil {
				return err
			}
			return sbom.Write(a.stdout, bom)
		}),
	}
}
