package store

import (
	"errors"
	"reflect"
	"testing"

	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

func TestPacksWithServices(t *testing.T) {
	for name, spoil := range map[string]func(r *rootnode.Root, worker *rootnode.Service){
		"":                    func(*rootnode.Root, *rootnode.Service) {},
		"a lower version":     func(r *rootnode.Root, _ *rootnode.Service) { r.Version = rootnode.ImageVersion },
		"a name with a path":  func(_ *rootnode.Root, s *rootnode.Service) { s.Name = "../disk" },
		"one name twice":      func(_ *rootnode.Root, s *rootnode.Service) { s.Name = "web" },
		"a missing layer":     func(_ *rootnode.Root, s *rootnode.Service) { s.Layers = []int{1} },
		"one layer twice":     func(_ *rootnode.Root, s *rootnode.Service) { s.Layers = []int{0, 0} },
		"nested services":     func(_ *rootnode.Root, s *rootnode.Service) { s.Run.Services = []rootnode.Service{{Name: "x"}} },
		"a cycle":             func(_ *rootnode.Root, s *rootnode.Service) { s.DependsOn[0].Service = "worker" },
		"a borrowed network":  func(_ *rootnode.Root, s *rootnode.Service) { s.Network = "worker" },
		"an invalid setting":  func(_ *rootnode.Root, s *rootnode.Service) { s.Run.Workdir = "relative" },
		"a service not image": func(_ *rootnode.Root, s *rootnode.Service) { s.Run.Image = "" },
	} {
		r, image := sampleRoot(t), rootnode.RunConfig{Image: "app"}
		r.Version, r.Run.Image, r.Run.Project = rootnode.ServicesVersion, "services", "shop"
		r.Run.Services = []rootnode.Service{
			{Name: "web", Layers: []int{0}, Run: image},
			{Name: "worker", Layers: []int{0}, Run: image, Network: "web", DependsOn: []run.Dependency{{Service: "web", After: run.AfterReady}}},
		}
		spoil(&r, &r.Run.Services[1])
		got, err := decodeRoot(must2(r.Encode()))
		if name == "" && (err != nil || !reflect.DeepEqual(*got.pack, r)) || name != "" && !errors.Is(err, ErrCorrupt) {
			t.Errorf("%q: %v", name, err)
		}
	}
}
