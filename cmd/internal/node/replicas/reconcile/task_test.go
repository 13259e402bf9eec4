package reconcile

import (
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/guestconfig"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

func TestTaskStartsNothingAndKeepsNothing(t *testing.T) {
	root := &rootnode.Root{Run: rootnode.RunConfig{Init: guestwire.InitSystemd, Entrypoint: []string{"serve"}, Expose: []rootnode.Port{{Port: 80}},
		Health: &rootnode.Health{}, Settings: run.Settings{User: "app", Project: "shop", Volumes: []run.Volume{{Path: "/data"}}}}}
	s := &appspec.Spec{ID: "id", Env: map[string]string{guestwire.TaskVariable: guestwire.Task{ID: "one", Source: "web"}.String()}}
	g := guestconfig.Of(s, root, 0)
	task := g.Task
	if len(g.Entrypoint)+len(g.Expose)+len(g.Volumes) > 0 || g.Health != nil || g.Init != guestwire.InitAgent ||
		g.User != "app" || g.Project != "shop" || task.ID != "one" || len(task.Folders) != 1 || len(root.Run.Volumes) != 1 {
		t.Errorf("guest %+v, task %+v, pack %+v", g, task, root.Run)
	}
	w, vm := world.World{Instances: []appspec.Spec{*s}}, appspec.VMID(s.ID, 0)
	if isTaskVM(w, vm, s.Owner.String()) {
		t.Error("isTaskVM is true without the task label, so the disks would be discarded")
	}
	w.Instances[0].Labels = map[string]string{nodelabel.Tasks: nodelabel.TasksRun}
	if !isTaskVM(w, vm, s.Owner.String()) || isTaskVM(w, vm, "another") {
		t.Error("isTaskVM must be true for the task's owner and false for another owner")
	}
}
