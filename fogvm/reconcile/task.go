package reconcile

import (
	"strings"

	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/internal/protocol/guestwire"
)

// isTaskVM reports whether a VM belongs to a task of this owner. Its disks are not set aside.
func isTaskVM(w plan.World, vm, owner string) bool {
	instance, _, _ := strings.Cut(vm, "-")
	s := findSpec(w, instance)
	if s == nil || s.Owner.String() != owner {
		return false
	}
	// Check the label too: an ordinary instance with a copied variable must not lose its data.
	_, ok := guestwire.ParseTask(s.Env)
	return ok && s.Labels[plan.TasksLabel] == plan.TasksRun
}
