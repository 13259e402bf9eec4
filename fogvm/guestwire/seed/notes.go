package seed

import (
	"path/filepath"

	"github.com/formthefog/formation/internal/jsonfile"
)

// NotesSuffix follows a run.Seed.Source in the name of the file that has its Notes, as JSON. A seed
// without that file has empty notes.
const NotesSuffix = ".json"

// Notes tell a merge which files are data. Paths are bytes, because a name need not be UTF-8.
type Notes struct {
	// Uploads stay in the volume under a seed that lacks them, until a seed lists them as Removed.
	Uploads [][]byte `json:"uploads,omitempty"`
	Removed [][]byte `json:"removed,omitempty"`
	// Handover changes when the volume may have files of earlier seeds that the owner has not deleted,
	// and that this seed lacks. The first merge with a new value makes those files uploads.
	Handover string `json:"handover,omitempty"`
}

func (g Merger) readNotes(source string) (n Notes, err error) {
	if source == "" {
		return n, nil
	}
	err = jsonfile.ReadIfExists(filepath.Join(g.Root, source+NotesSuffix), &n)
	return n, err
}

// keepUploads marks the uploads among items, and adds those of earlier seeds that must stay.
func (m *merge) keepUploads(items map[string]item, n Notes) {
	for _, name := range n.Uploads {
		if i, ok := items[string(name)]; ok {
			i.Upload = true
			items[string(name)] = i
		}
	}
	removed := map[string]bool{}
	for _, name := range n.Removed {
		removed[string(name)] = true
	}
	handsOver := n.Handover != "" && n.Handover != m.Handover
	if handsOver {
		m.Handover = n.Handover
	}
	for name, e := range m.base {
		if i, ok := items[name]; ok {
			e.Upload = i.Upload
		} else if e.Upload = e.Upload || handsOver; e.Upload && !removed[name] {
			items[name] = item{entry: e}
		}
		m.base[name] = e
	}
}
