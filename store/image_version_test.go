package store

import (
	"errors"
	"testing"

	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

func TestOnlyImagePacksGetVersionTwo(t *testing.T) {
	s := openStore(t, t.TempDir())
	base := smallBase(t, s)
	for image, want := range map[string]int{"": 1, "node:22": 2} {
		id, err := s.PutPack(t.Context(), rootnode.Root{Name: "web", Base: base, Run: rootnode.RunConfig{Settings: run.Settings{Image: image}}}, testKey("author"))
		check(t, err)
		if root, err := s.Pack(t.Context(), id); err != nil || root.Version != want || root.Run.Image != image {
			t.Errorf("image %q: %+v, %v", image, root, err)
		}
	}
}

func TestVersionAndVariablesMustFitTheKindOfPack(t *testing.T) {
	for _, c := range []struct {
		version         int
		image, variable string
		ok              bool
	}{
		{1, "", "A", true}, {2, "node", "A", true}, {1, "node", "A", false}, {2, "", "A", false}, {3, "node", "A", false},
		{2, "node", "discovery.type", true}, {1, "", "discovery.type", false},
		{2, "node", "a=b", false}, {2, "node", "a\nb", false}, {2, "node", "", false},
	} {
		r := sampleRoot(t)
		r.Version, r.Run.Image, r.Run.Env = c.version, c.image, []rootnode.EnvVar{{Key: c.variable}}
		_, err := decodeRoot(must2(r.Encode()))
		if c.ok && err != nil || !c.ok && !errors.Is(err, ErrCorrupt) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
