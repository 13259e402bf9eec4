package store

import (
	"errors"
	"reflect"
	"testing"

	"github.com/formthefog/formation/store/run"
)

func TestPacksWithServices(t *testing.T) {
	for name, spoil := range map[string]func(r *Root, worker *Service){
		"":                    func(*Root, *Service) {},
		"an older version":    func(r *Root, _ *Service) { r.Version = ImageVersion },
		"a name with a path":  func(_ *Root, s *Service) { s.Name = "../disk" },
		"one name twice":      func(_ *Root, s *Service) { s.Name = "web" },
		"a missing layer":     func(_ *Root, s *Service) { s.Layers = []int{1} },
		"one layer twice":     func(_ *Root, s *Service) { s.Layers = []int{0, 0} },
		"nested services":     func(_ *Root, s *Service) { s.Run.Services = []Service{{Name: "x"}} },
		"a cycle":             func(_ *Root, s *Service) { s.DependsOn[0].Service = "worker" },
		"a borrowed network":  func(_ *Root, s *Service) { s.Network = "worker" },
		"an invalid setting":  func(_ *Root, s *Service) { s.Run.Workdir = "relative" },
		"a service not image": func(_ *Root, s *Service) { s.Run.Image = "" },
	} {
		r, image := sampleRoot(t), RunConfig{Settings: run.Settings{Image: "app"}}
		r.Version, r.Run.Image, r.Run.Project = ServicesVersion, "services", "shop"
		r.Run.Services = []Service{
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
