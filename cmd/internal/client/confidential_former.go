package client

import (
	"slices"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/usererr"
)

// RefuseFormerlyConfidential fails if this machine has known a confidential instance of this name, also a deleted
// one. A command that creates instances by habit, as form up does after form down, calls it for an ordinary one.
func (c *Client) RefuseFormerlyConfidential(name string) error {
	owner, err := c.Owner()
	if err != nil {
		return err
	}
	records, err := c.memory.List(owner)
	if err != nil {
		return err
	}
	for _, r := range records {
		if slices.Contains(r.Names, name) {
			return usererr.Errorf(api.ExitUsage, "%s was confidential, and would now give its secrets to its hosts; nothing was changed", name).
				Hint("add --confidential and --on again").Hint("or choose another project name with -p, for an ordinary project")
		}
	}
	return nil
}
