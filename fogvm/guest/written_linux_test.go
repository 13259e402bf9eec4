package guest

import (
	"reflect"
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/guest/written"
	"github.com/formthefog/formation/fogvm/guestwire"
)

func TestALayerKeepsItsIDAtAnyPosition(t *testing.T) {
	before := describePack([]string{layerMount + "/00"}, []string{guestwire.LayerSerialOf(0, "base")})
	serials := []string{guestwire.LayerSerialOf(0, "app"), guestwire.LayerSerialOf(1, "base"), guestwire.ToolboxSerialOf(2, "tools")}
	for _, lowers := range [][]string{{layerMount + "/01", layerMount + "/skeleton"}, {servicesHome + "/.01", servicesHome + "/.skeleton"}} {
		want := written.Pack{Name: strings.Join(serials, "\n"), Layers: []written.Layer{{ID: before.Layers[0].ID, Folder: lowers[0]}, {Folder: lowers[1]}}}
		if got := describePack(lowers, serials); !reflect.DeepEqual(got, want) || got.Layers[0].ID == "" {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	if app := describePack([]string{layerMount + "/00"}, serials); app.Layers[0].ID == before.Layers[0].ID {
		t.Errorf("two layers have the ID %q", app.Layers[0].ID)
	}
}
