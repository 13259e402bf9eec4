package edit

import (
	"reflect"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/crdt/appspec"
)

// describeSigned tells how to take back a change that Sign has submitted.
func describeSigned(before, after appspec.Spec, endsLatest bool) client.SignedChange {
	out := client.SignedChange{Name: after.Name, Generation: after.Generation, Stops: after.Phase == appspec.PhaseStopped}
	switch {
	case before.ID == "":
		out.Undo = advice.Textf("{form rm %s}", after.Name)
	case endsLatest || len(after.Restores) > 0 && !reflect.DeepEqual(before.Restores, after.Restores): // no single command does
	case !release.RunsSame(before, after):
		out.Undo = advice.Textf("{form rollback %s}", after.Name)
	case before.Phase != after.Phase && out.Stops:
		out.Undo = advice.Textf("{form start %s}", after.Name)
	case before.Phase != after.Phase:
		out.Undo = advice.Textf("{form stop %s}", after.Name)
	case before.Replicas != after.Replicas:
		out.Undo = advice.Textf("{form scale %s %d}", after.Name, before.Replicas)
	}
	return out
}
