package ship

import (
	"context"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/crdt/appspec"
)

// ProjectOrigin is the folder of a compose project, which all its instances remember.
type ProjectOrigin struct{ origin *origin }

// ReadProjectOrigin describes the folder dir with its compose file. hasOwnName means that the folder does not name the project.
// services describe a project whose folder has only that file.
func ReadProjectOrigin(ctx context.Context, c *client.Client, dir, file string, hasOwnName bool, services []string) (ProjectOrigin, error) {
	o, err := readOrigin(ctx, c, dir, file, hasOwnName, services...)
	return ProjectOrigin{o}, err
}

// Compare tells whether an instance came from this project. from describes its origin, and is "" if that is unknown.
func (o ProjectOrigin) Compare(c *client.Client, s appspec.Spec) (isSame bool, from string, err error) {
	earlier, err := openOrigin(c, s)
	if earlier == nil {
		return false, "", err
	}
	return o.origin.continues(earlier), earlier.describe(o.origin.machine), nil
}
