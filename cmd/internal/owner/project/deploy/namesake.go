package deploy

import (
	"context"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

// Two projects in folders called app, docker or deploy have one name by chance. So their instances remember the folder.

// refuseNamesake fails if the present instances came from another project of the same name, unless -p names the project.
// It returns the project's origin. action says what -p would do to those instances.
func refuseNamesake(ctx context.Context, c *client.Client, p *compose.Project, present []projectInstance, action string) (ship.ProjectOrigin, error) {
	origin, err := ship.ReadProjectOrigin(ctx, c, p.Folder, p.MainFile(), !p.IsNamedByFolder(), p.Programs)
	if err != nil || p.IsNamedByFlag() {
		return origin, err
	}
	refuse := func(from string) error {
		return usererr.Errorf(api.ExitUsage, "the project %s came from %s, and the folder %s seems to have another one; nothing was changed",
			p.DockerName, from, p.Folder).
			Hint("for a second project, add another name, such as -p %s-2, or set name: in the file", p.DockerName).
			Hint("to %s, add -p %s", action, p.DockerName)
	}
	hasOwn, orphanFrom := false, ""
	for _, i := range present {
		switch isSame, from, err := origin.Compare(c, i.Spec); {
		case err != nil:
			return origin, err
		case isSame:
			hasOwn = true
		case from == "":
		case i.isDeclared(p):
			return origin, refuse(from)
		default:
			orphanFrom = from
		}
	}
	if orphanFrom != "" && !hasOwn { // a new service would get the volumes of that name
		return origin, refuse(orphanFrom)
	}
	return origin, nil
}
