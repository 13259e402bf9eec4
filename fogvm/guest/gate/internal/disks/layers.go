package disks

import (
	"encoding/hex"
	"slices"

	"github.com/formthefog/formation/fogvm/confidential/verity/veritysize"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store/rootnode"
)

// Layer is a read-only image, as the signed root nodes describe it.
type Layer struct {
	Serial string // under which the agent finds it
	Root   []byte
	Blocks int64
	TreeAt int64 // the first block of its tree on the disk guestwire.TreesSerial
}

// ListLayers returns a guest's layers, the topmost first. The last two are those of the base.
func ListLayers(pack *rootnode.Root, base *rootnode.Base) (layers []Layer) {
	var at int64
	for i, e := range slices.Concat(pack.Layers, []rootnode.Entry{base.Modules, base.Rootfs}) {
		serialOf := guestwire.LayerSerialOf
		if pack.Run.Image != "" && i >= len(pack.Layers) {
			serialOf = guestwire.ToolboxSerialOf
		}
		layers = append(layers, Layer{serialOf(i, hex.EncodeToString(e.Verity)), e.Verity, e.Size / veritysize.Block, at})
		at += veritysize.TreeBlocks(e.Size)
	}
	return layers
}
