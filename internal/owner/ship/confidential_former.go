package ship

import (
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/usererr"
)

// refuseFormerlyConfidential fails if this machine has known a confidential instance of this name or compose project,
// also a deleted one. Its owner may have forgotten a flag, and would give the same secrets to any host.
func refuseFormerlyConfidential(c *client.Client, owner stmt.Key, name, project string) error {
	records, err := c.Memory().List(owner)
	if err != nil {
		return err
	}
	for _, r := range records {
		switch {
		case project != "" && (r.Project == project || slices.Contains(r.Names, name)):
			return usererr.Errorf(api.ExitUsage, "%s was confidential, and %s would now give its secrets to its hosts; nothing was changed", r.Names[0], name).
				Hint("add --confidential and --on again").Hint("or choose another project name with -p, for an ordinary project")
		case slices.Contains(r.Names, name):
			return usererr.Errorf(api.ExitUsage, "%s was confidential, and would now give its secrets to its hosts; nothing was changed", name).
				Hint("add --confidential and --on again").Hint("or choose another name with --name, for an ordinary instance")
		}
	}
	return nil
}
