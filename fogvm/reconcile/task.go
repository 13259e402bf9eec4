package reconcile

import (
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/store"
)

// reduceForTask removes the entrypoint, health check, ports and volumes from a pack if the instance
// is a task of form run. For other instances it returns the pack itself and no task.
func reduceForTask(s *crdt.Spec, root *store.Root) (*store.Root, *guest.Task) {
	task, ok := guest.ParseTask(s.Env)
	if !ok {
		return root, nil
	}
	if service := root.Run.FindService(s.Env[serviceVariable]); service != nil {
		root = root.ServiceAlone(service)
	}
	for _, v := range root.Run.Volumes {
		task.Folders = append(task.Folders, v.Path)
	}
	reduced := *root
	run := &reduced.Run
	run.Init, run.Entrypoint, run.Health, run.Expose, run.Volumes = guest.InitAgent, nil, nil, nil, nil
	return &reduced, &task
}

// isTaskVM reports whether a VM belongs to a task of this owner. Its disks are not set aside.
func isTaskVM(specs map[string]*crdt.Spec, vm, owner string) bool {
	instance, _, _ := strings.Cut(vm, "-")
	s := specs[instance]
	if s == nil || s.Owner.String() != owner {
		return false
	}
	// Check the label too: an ordinary instance with a copied variable must not lose its data.
	_, ok := guest.ParseTask(s.Env)
	return ok && s.Labels[plan.TasksLabel] == plan.TasksRun
}
