package reconcile

import (
	"context"
	"errors"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/variable"
	"github.com/formthefog/formation/fogvm/guestwire/guestconfig"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// Variables has the keys of sealed variables. *variablekeys.Store implements it.
type Variables interface {
	// Want gets the instances that the node runs or stands by for, sorted. It returns a reason for each instance that lacks keys.
	Want(w world.World, served []string) map[string]string
	OpenValue(variable.Sealed) (string, error)
}

// defineOpenedVM is defineVM with the values of sealed variables. A confidential guest opens its own.
func (r *Reconciler) defineOpenedVM(ctx context.Context, s *appspec.Spec, v plan.VM) (vmspec.VM, error) {
	vm, err := defineVM(ctx, r.cfg.Content, &r.roots, s, v)
	if err != nil {
		return vm, err
	}
	return vm, guestconfig.OpenVariables(&vm.Guest, func(value variable.Sealed) (string, error) {
		switch {
		case s.IsConfidential():
			return "", nil
		case r.cfg.Variables == nil:
			return "", errors.New("this node opens no sealed variables")
		}
		return r.cfg.Variables.OpenValue(value)
	})
}
