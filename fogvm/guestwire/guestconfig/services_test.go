package guestconfig

import (
	"fmt"
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

func TestServicesArriveInTheGuest(t *testing.T) {
	root := &rootnode.Root{Name: "shop-web", Layers: []rootnode.Entry{{Size: 1}, {Size: 2}}}
	root.Run.Project, root.Run.Services = "shop", []rootnode.Service{
		{Name: "init", Layers: []int{1}, Job: true, Run: rootnode.RunConfig{Entrypoint: []string{"migrate"}}},
		{Name: "web", Layers: []int{0, 1}, Network: "init", DependsOn: []run.Dependency{{Service: "init", After: run.AfterCompletion}}},
	}
	spec := &appspec.Spec{
		Name:   "shop-web",
		Expose: []string{"80/tcp"},
		Env:    map[string]string{names.ServicesVariable: "web:init,web", guestwire.StoppedVariable: "web"},
	}
	var got []string
	for _, s := range guestConfig(spec, root, 0).Services {
		got = append(got, fmt.Sprintln(s.Config.Hostname, s.Layers, s.Job, s.Own, s.Stopped, s.Network, s.DependsOn, s.Config.Entrypoint, s.Config.Expose, s.Config.Env[0].Value))
	}
	if want := "[shop-init [1] true false false  [] [migrate] [] init\n shop-web [0 1] false true true init [{init completed false}] [] [] web\n]"; fmt.Sprint(got) != want {
		t.Errorf("got %q, want %q", fmt.Sprint(got), want)
	}
	root.Run.Labels = []rootnode.EnvVar{{Key: guestwire.ServiceFoldersLabel, Value: "init=../x web=site"}}
	if s := guestConfig(spec, root, 0).Services; s[0].Folder != "" || s[1].Folder != "site" {
		t.Errorf("the folders are %q and %q, want only site", s[0].Folder, s[1].Folder)
	}
	if g := guestConfig(&appspec.Spec{HeldFor: []string{"key"}}, root, 0); len(g.Services) > 0 {
		t.Error("the services of a held instance run")
	}
	task, _ := reduceForTask(&appspec.Spec{Env: map[string]string{guestwire.TaskVariable: guestwire.Task{ID: "a", Source: "b"}.String(), serviceVariable: "init"}}, root)
	if len(task.Run.Services) > 0 || len(task.Layers) != 1 || task.Layers[0].Size != 2 {
		t.Errorf("a task of init has %+v; want only that service's layer", task)
	}
}
