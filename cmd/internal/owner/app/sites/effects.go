package sites

import (
	"cmp"
	"context"

	"github.com/formthefog/formation/cmd/internal/owner/app/owndomain"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

// PlanRemove tells which instances Remove would take an address from. It changes nothing.
func PlanRemove(ctx context.Context, c *client.Client, address, instance string) error {
	all, err := List(ctx, c)
	for _, d := range all {
		if d.Address() == address && cmp.Or(instance, d.Instance) == d.Instance {
			progress.Note(ctx, owndomain.Kind, "visitors of %s will no longer reach %s; your DNS records stay as they are", address, d.Name)
		}
	}
	return err
}
