package written

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// An own layer is one that a commit has made from this disk. The disk keeps the files of that layer, and its versions
// are the newer ones. So they are judged against the pack without its own layers: a commit and its rollback change
// the class of no file, and are no conflict.

// readOwnLayers returns the IDs that guestwire.NoteOwnLayerCommand has noted.
func readOwnLayers(home string) ([]string, error) {
	text, err := os.ReadFile(filepath.Join(home, guestwire.OwnLayersFile))
	return strings.Fields(string(text)), ignore(err, fs.ErrNotExist)
}

// ListPackFolders returns the layers that the caller of Fit mounts at PackFolder.
func ListPackFolders(home string, pack Pack) (folders []string, err error) {
	own, err := readOwnLayers(home)
	for _, l := range pack.Layers {
		if !slices.Contains(own, l.ID) {
			folders = append(folders, l.Folder)
		}
	}
	return folders, err
}

// fitOwnLayers lets programs see the same files with and without the own layers.
func (p *planner) fitOwnLayers(pack Pack, own []string) {
	var layers []tree
	for _, l := range pack.Layers {
		if !slices.Contains(own, l.ID) {
			continue
		}
		layers = append(layers, tree(l.Folder))
		if !slices.Contains(p.Layers, l.ID) {
			p.check(p.hideDeleted(tree(l.Folder), "/"))
		}
	}
	if slices.ContainsFunc(own, func(id string) bool { return slices.Contains(p.Layers, id) && !slices.Contains(p.next.Layers, id) }) {
		p.check(p.dropIdleWhiteouts(append(layers, p.pack)))
	}
}

// hideDeleted hides the entries of an own layer that programs have deleted or renamed since the commit read them.
func (p *planner) hideDeleted(layer tree, folder string) error {
	return layer.eachIn(folder, func(name string) error {
		committed, err := layer.find(name)
		if committed == nil || committed.isWhiteout() || p.gone[name] || isWithin(name, noisyFolders) {
			return err
		}
		own, err := p.upper.find(name)
		switch {
		case err != nil:
			return err
		case own != nil && own.isTransparent() && committed.IsDir():
			return p.hideDeleted(layer, name)
		case own != nil:
			return nil
		}
		theirs, err := p.pack.findDirectly(name) // deleting that would have left a whiteout
		if theirs == nil && err == nil {
			p.next.Steps = append(p.next.Steps, step{Action: hide, Name: name})
		}
		return err
	})
}

// dropIdleWhiteouts takes away the whiteouts that hide nothing in any of the trees. The overlay would list them in a
// folder that only the disk has.
func (p *planner) dropIdleWhiteouts(below []tree) error {
	return p.upper.eachBelow("/", func(e *entry) error {
		if !e.isWhiteout() {
			return nil
		}
		var errs []error
		isNeeded := slices.ContainsFunc(below, func(t tree) bool {
			hidden, err := t.findDirectly(e.name)
			errs = append(errs, err)
			return hidden != nil || err != nil
		})
		if !isNeeded {
			p.setAside(e.name)
		}
		return errors.Join(errs...)
	})
}
