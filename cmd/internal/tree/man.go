package tree

import (
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"

	"github.com/formthefog/formation/cmd/internal/api"
)

// newMan returns the command that writes a manual page for each command. Package builds run it.
func newMan(root *cobra.Command) *cobra.Command {
	return &cobra.Command{
		Use: "man DIR", Short: "write the manual pages into a folder", Hidden: true,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) != 1 {
				return api.Problemf(api.ExitUsage, "%s needs one folder; %d arguments given", cmd.CommandPath(), len(args))
			}
			return nil
		},
		RunE: func(_ *cobra.Command, args []string) error {
			// A fixed date keeps package builds reproducible.
			date := time.Date(2025, 1, 1, 0, 0, 0, 0, time.UTC)
			root.DisableAutoGenTag = true
			return doc.GenManTree(root, &doc.GenManHeader{Section: "1", Source: "Formation", Manual: "Formation", Date: &date}, args[0])
		},
	}
}
