package nodelabel

import (
	"testing"

	"github.com/formthefog/formation/crdt/place"
)

func TestProtocolOfEachVersion(t *testing.T) {
	for version, c := range map[string]struct {
		labels map[string]string
		want   int
	}{
		"acb620b3": {map[string]string{Volumes: VolumesKept}, 0},
		"0381f0be": {map[string]string{Features: "disks,codes,jobs"}, 0},
		"bac285a6": {map[string]string{Features: "disks,cutoffs,jobs"}, 1},
		"later":    {map[string]string{Features: OwnFeatures, place.ProtocolLabel: "3"}, 3},
		"invalid":  {map[string]string{Features: OwnFeatures, place.ProtocolLabel: "x"}, 1},
	} {
		if got := ProtocolOf(c.labels, FeaturesOf(c.labels)); got != c.want {
			t.Errorf("%s has the number %d, want %d", version, got, c.want)
		}
	}
}
