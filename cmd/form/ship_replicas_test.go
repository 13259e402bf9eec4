package main

import (
	"testing"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/store"
	settings "github.com/formthefog/formation/store/run"
)

func TestVolumeDefaultsToOneReplica(t *testing.T) {
	for _, c := range []struct{ volumes, formfile, flag, running, want int }{
		{want: 2},
		{volumes: 1, want: 1},
		{volumes: 1, formfile: 3, want: 3},
		{volumes: 1, flag: 2, want: 2},
		{volumes: 1, running: 2, want: 2}, // an update removes no replica
	} {
		var root store.Root
		root.Run.Replicas, root.Run.Volumes = c.formfile, make([]settings.Volume, c.volumes)
		spec := crdt.Spec{Replicas: c.running}
		shipOverrides{replicas: c.flag}.apply(&spec, cid.MustParse(somePack), &root, c.running > 0)
		if spec.Replicas != c.want {
			t.Errorf("%+v: %d replicas", c, spec.Replicas)
		}
	}
}
